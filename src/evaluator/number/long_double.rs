//! Numbers with a precision of 64 bits, as Redis uses them for `INCRBYFLOAT`.
//!
//! With the 53 bits of an `f64`, 0.1 and 0.2 would add up to 0.30000000000000004. `rustc_apfloat` is no substitute: it accepts other
//! syntax, cannot print a fixed number of decimals, and takes quadratic time to parse long input.

use std::fmt;

/// The decimals that are shown.
const DECIMALS: u32 = 17;
/// 10 to the power of [`DECIMALS`].
const DECIMAL_UNITS: u128 = 10_u128.pow(DECIMALS);
/// The highest power of ten below 2^127.
const POWER_MAX: u32 = 38;
/// A larger exponent would need more than 128 bits.
const EXPONENT_MAX: i32 = 64;

/// `mantissa` times 2 to the power of `exponent`. Numbers from 2^128 on count as infinite.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LongDouble {
    is_negative: bool,
    /// Normalized: the highest bit is set, unless the number is zero.
    mantissa: u64,
    exponent: i32,
}

impl LongDouble {
    pub(crate) const ZERO: Self = Self::new(0, 0);
    const INFINITE: Self = Self::new(1 << 63, i32::MAX);

    const fn new(mantissa: u64, exponent: i32) -> Self {
        Self {
            is_negative: false,
            mantissa,
            exponent,
        }
    }

    pub(crate) fn is_infinite(self) -> bool {
        self.exponent > EXPONENT_MAX
    }

    /// Reads a decimal number.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (is_negative, text) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            _ => (false, text),
        };
        let is_infinite =
            text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity");
        let value = if is_infinite {
            Self::INFINITE
        } else {
            Self::parse_digits(text)?
        };
        Some(Self {
            is_negative,
            ..value
        })
    }

    fn parse_digits(text: &[u8]) -> Option<Self> {
        let mut parts = text.splitn(2, |byte| matches!(byte, b'e' | b'E'));
        let digits = parts.next()?;
        let mut power = match parts.next() {
            Some(power) => std::str::from_utf8(power).ok()?.parse::<i32>().ok()?,
            None => 0,
        };
        let (mut number, mut is_inexact) = (0_u128, false);
        let (mut has_point, mut has_digit) = (false, false);
        for byte in digits {
            match byte {
                b'0'..=b'9' => {
                    has_digit = true;
                    let digit = u128::from(byte - b'0');
                    let longer = number
                        .checked_mul(10)
                        .and_then(|ten| ten.checked_add(digit));
                    match longer {
                        Some(longer) => {
                            number = longer;
                            power = power.saturating_sub(i32::from(has_point));
                        }
                        // The digit does not fit, and affects only rounding.
                        None => {
                            is_inexact |= digit > 0;
                            power = power.saturating_add(i32::from(!has_point));
                        }
                    }
                }
                b'.' if !has_point => has_point = true,
                _ => return None,
            }
        }
        has_digit.then(|| Self::scaled(number, power, is_inexact))
    }

    /// `number` times 10 to the power of `power`.
    fn scaled(mut number: u128, power: i32, mut is_inexact: bool) -> Self {
        if number == 0 {
            return Self::ZERO;
        }
        if power >= 0 {
            let factor = 10_u128.checked_pow(power.unsigned_abs());
            let product = factor.and_then(|factor| number.checked_mul(factor));
            return product.map_or(Self::INFINITE, |whole| Self::rounded(whole, 0, is_inexact));
        }
        let mut decimals = power.unsigned_abs();
        while decimals > POWER_MAX && number > 0 {
            is_inexact |= !number.is_multiple_of(10);
            number /= 10;
            decimals -= 1;
        }
        let divisor = 10_u128.pow(decimals.min(POWER_MAX));
        let (mut quotient, mut rest, mut exponent) = (number / divisor, number % divisor, 0);
        while rest > 0 && quotient.leading_zeros() > 0 {
            rest *= 2;
            quotient *= 2;
            exponent -= 1;
            if rest >= divisor {
                rest -= divisor;
                quotient += 1;
            }
        }
        Self::rounded(quotient, exponent, is_inexact || rest > 0)
    }

    /// Rounds `wide` times 2 to the power of `exponent`. `is_inexact` means that the true value is slightly larger.
    fn rounded(wide: u128, exponent: i32, is_inexact: bool) -> Self {
        if wide == 0 {
            return Self::ZERO;
        }
        let shift = wide.leading_zeros();
        let wide = wide << shift;
        let exponent = exponent + 64 - i32::try_from(shift).unwrap_or(0);
        let mantissa = u64::try_from(wide >> 64).unwrap_or(u64::MAX);
        let (lost, half) = (wide & u128::from(u64::MAX), 1 << 63);
        let is_up = lost > half || lost == half && (is_inexact || mantissa % 2 == 1);
        match mantissa.checked_add(u64::from(is_up)) {
            Some(mantissa) => Self::new(mantissa, exponent),
            None => Self::new(1 << 63, exponent + 1),
        }
    }

    /// The sum. `None` if it is infinite or NaN.
    pub(crate) fn add(self, other: Self) -> Option<Self> {
        if self.is_infinite() || other.is_infinite() {
            return None;
        }
        if self.mantissa == 0 || other.mantissa == 0 {
            return Some(if self.mantissa == 0 { other } else { self });
        }
        let size = |number: &Self| (number.exponent, number.mantissa);
        let (large, small) = if size(&self) >= size(&other) {
            (self, other)
        } else {
            (other, self)
        };
        // There is room for a carry, and for 63 bits that decide how to round.
        let wide = |number: Self| u128::from(number.mantissa) << 63;
        let distance = large.exponent.abs_diff(small.exponent);
        let shifted = wide(small).checked_shr(distance).unwrap_or(0);
        let is_cut = shifted.checked_shl(distance).unwrap_or(0) != wide(small);
        let shifted = shifted | u128::from(is_cut);
        let sum = if large.is_negative == small.is_negative {
            wide(large) + shifted
        } else {
            wide(large) - shifted
        };
        let sum = Self {
            is_negative: large.is_negative,
            ..Self::rounded(sum, large.exponent - 63, false)
        };
        (!sum.is_infinite()).then_some(sum)
    }
}

impl fmt::Display for LongDouble {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mantissa = u128::from(self.mantissa);
        let distance = self.exponent.unsigned_abs();
        let (whole, decimals) = if self.exponent >= 0 {
            (mantissa.checked_shl(distance).unwrap_or(u128::MAX), 0)
        } else {
            let exact = mantissa * DECIMAL_UNITS;
            let units = exact.checked_shr(distance).unwrap_or(0);
            let lost = exact - units.checked_shl(distance).unwrap_or(0);
            let half = 1_u128.checked_shl(distance - 1).unwrap_or(u128::MAX);
            let is_up = lost > half || lost == half && units % 2 == 1;
            let units = units + u128::from(is_up);
            (units / DECIMAL_UNITS, units % DECIMAL_UNITS)
        };
        if self.is_negative && (whole, decimals) != (0, 0) {
            out.write_str("-")?;
        }
        write!(out, "{whole}")?;
        if decimals > 0 {
            let decimals = format!("{decimals:017}");
            write!(out, ".{}", decimals.trim_end_matches('0'))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_redis() {
        for (a, b, sum) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("1234.1", "0.1", "1234.19999999999999996"),
            ("-1", "1", "0"),
            ("1e-30", "-2e-30", "0"),
            ("1e38", "1", "99999999999999999999312600448599326720"),
        ] {
            let parse = |text: &str| LongDouble::parse(text.as_bytes()).unwrap();
            assert_eq!(
                parse(a).add(parse(b)).unwrap().to_string(),
                sum,
                "{a} + {b}"
            );
        }
        for text in ["", "-", ".", " 1", "1 ", "1e", "nan", "1.2.3"] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text}");
        }
    }
}
