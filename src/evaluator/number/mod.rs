//! Numbers as Redis reads and writes them.

pub(crate) mod long_double;

/// Reads an integer: only digits, without leading zeros, perhaps after a `-`.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_strict = match digits {
        [b'0'] => digits.len() == text.len(),
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if !is_strict || text.len() > 20 {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses a floating-point number. Rejects `nan`, and numbers that overflow or underflow an `f64`.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let value: f64 = text.parse().ok()?;
    let mut digits = text.split(['e', 'E']).next()?.bytes();
    let is_rounded_away = match value {
        0.0 => digits.any(|digit| matches!(digit, b'1'..=b'9')),
        _ => value.is_infinite() && digits.any(|digit| digit.is_ascii_digit()),
    };
    (!value.is_nan() && !is_rounded_away).then_some(value)
}

/// Parses a weight of `SORT`. It may have leading spaces, and ends at a zero byte. An empty string means 0.
pub(crate) fn parse_weight(text: &[u8]) -> Option<f64> {
    match text.split(|byte| *byte == 0).next().unwrap_or_default() {
        [] => Some(0.0),
        text => parse_float(text.trim_ascii_start()),
    }
}

/// Parses a bound of a score range. Leading spaces and overflow are allowed, and an empty string means 0.
pub(crate) fn parse_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let text = std::str::from_utf8(text.trim_ascii_start()).ok()?;
    text.parse().ok().filter(|value: &f64| !value.is_nan())
}
