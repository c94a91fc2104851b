//! Numbers as C writes them.

/// Writes a number with this many significant digits, like `%.17g` in C.
pub(super) fn format_general(value: f64, digits: usize) -> String {
    if !value.is_finite() {
        let sign = if value.is_sign_negative() { "-" } else { "" };
        return [sign, if value.is_nan() { "nan" } else { "inf" }].concat();
    }
    let scientific = format!("{value:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let decimals = i32::try_from(digits).unwrap_or(i32::MAX) - 1 - exponent;
    if exponent < -4 || decimals < 0 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", shorten(mantissa), exponent.abs());
    }
    let decimals = usize::try_from(decimals).unwrap_or_default();
    shorten(&format!("{value:.decimals$}")).to_owned()
}

/// Removes zeros at the end of a fraction.
fn shorten(number: &str) -> &str {
    if number.contains('.') {
        number.trim_end_matches('0').trim_end_matches('.')
    } else {
        number
    }
}
