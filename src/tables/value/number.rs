//! Decimal numbers of up to 38 significant digits, which fit into a `u128`.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use crate::error::Error;

const DIGITS_MAX: u32 = 38;
const EXPONENT_MIN: i64 = -130;
const EXPONENT_MAX: i64 = 125;

// The first byte of the stored form.
const NEGATIVE: u8 = 0x7f;
const ZERO: u8 = 0x80;
const POSITIVE: u8 = 0x81;

/// The number ± `coefficient` × 10^`scale`. The coefficient has no trailing zeros, so equal numbers have equal fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Number {
    negative: bool,
    coefficient: u128,
    scale: i64,
}

impl Number {
    /// Adds exactly, or fails if the sum is out of range or has too many digits.
    pub fn checked_add(self, other: Self) -> Result<Self, Error> {
        if self.coefficient == 0 {
            return Ok(other);
        }
        if other.coefficient == 0 {
            return Ok(self);
        }
        // An overflow needs different scales. Then the last digit of the sum is not zero, and all its 39 or more digits are significant.
        let scale = self.scale.min(other.scale);
        let a = shift(self.coefficient, self.scale - scale).ok_or_else(too_precise)?;
        let b = shift(other.coefficient, other.scale - scale).ok_or_else(too_precise)?;
        let coefficient = if self.negative == other.negative {
            a.checked_add(b).ok_or_else(too_precise)?
        } else {
            a.abs_diff(b)
        };
        let negative = if a > b { self.negative } else { other.negative };
        Self::normalised(negative, coefficient, scale).checked()
    }

    /// Subtracts exactly, or fails like [`Self::checked_add`].
    pub fn checked_sub(self, other: Self) -> Result<Self, Error> {
        self.checked_add(Self::normalised(
            !other.negative,
            other.coefficient,
            other.scale,
        ))
    }

    /// DynamoDB counts the exponent, a minus sign, and each pair of digits from the decimal point.
    pub(super) fn size(self) -> usize {
        if self.coefficient == 0 {
            return 1;
        }
        let digits = self.digits() as usize + usize::from(self.scale % 2 != 0);
        1 + usize::from(self.negative) + digits.div_ceil(2)
    }

    /// Appends bytes that sort like the number: sign, exponent and digits. A negative number inverts the last two, and ends with 0xff.
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        if self.coefficient == 0 {
            return out.push(ZERO);
        }
        let (sign, mask) = if self.negative {
            (NEGATIVE, 0xff)
        } else {
            (POSITIVE, 0)
        };
        let [exponent, ..] = (self.exponent() - EXPONENT_MIN).to_le_bytes();
        out.extend([sign, exponent ^ mask]);
        out.extend(
            self.coefficient
                .to_string()
                .bytes()
                .map(|digit| digit ^ mask),
        );
        if self.negative {
            out.push(0xff);
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mask, exponent, digits) = match bytes {
            [ZERO] => return Some(Self::default()),
            [POSITIVE, exponent, digits @ ..] => (0, exponent, digits),
            [NEGATIVE, exponent, digits @ .., 0xff] => (0xff, exponent, digits),
            _ => return None,
        };
        let ends = [digits.first()? ^ mask, digits.last()? ^ mask];
        if digits.len() > DIGITS_MAX as usize || ends.contains(&b'0') {
            return None;
        }
        let mut coefficient = 0;
        let mut scale = i64::from(exponent ^ mask) + EXPONENT_MIN + 1;
        for digit in digits {
            coefficient = coefficient * 10 + u128::from(char::from(digit ^ mask).to_digit(10)?);
            scale -= 1;
        }
        Some(Self {
            negative: mask != 0,
            coefficient,
            scale,
        })
    }

    fn normalised(negative: bool, mut coefficient: u128, mut scale: i64) -> Self {
        if coefficient == 0 {
            return Self::default();
        }
        while coefficient.is_multiple_of(10) {
            coefficient /= 10;
            scale += 1;
        }
        Self {
            negative,
            coefficient,
            scale,
        }
    }

    fn checked(self) -> Result<Self, Error> {
        if self.digits() > DIGITS_MAX {
            return Err(too_precise());
        }
        match self.exponent() {
            EXPONENT_MIN..=EXPONENT_MAX => Ok(self),
            ..EXPONENT_MIN => Err(Error::validation(
                "Number underflow. Attempting to store a number with magnitude smaller than supported range",
            )),
            _ => Err(Error::validation(
                "Number overflow. Attempting to store a number with magnitude larger than supported range",
            )),
        }
    }

    fn digits(self) -> u32 {
        self.coefficient.checked_ilog10().unwrap_or(0) + 1
    }

    /// Returns the e of d.ddd × 10^e.
    fn exponent(self) -> i64 {
        self.scale + i64::from(self.digits()) - 1
    }

    /// Returns a key that sorts like the absolute value.
    fn magnitude(self) -> Option<(i64, u128)> {
        let padded = self.coefficient * 10_u128.pow(DIGITS_MAX - self.digits());
        (padded != 0).then_some((self.exponent(), padded))
    }
}

impl From<u64> for Number {
    fn from(integer: u64) -> Self {
        Self::normalised(false, integer.into(), 0)
    }
}

impl FromStr for Number {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || {
            Error::validation(format!(
                "The parameter cannot be converted to a numeric value: {text:.100}"
            ))
        };
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let (Ok(exponent), Ok(places)) = (exponent.parse::<i32>(), i64::try_from(fraction.len()))
        else {
            return Err(invalid());
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        // Zeros join the coefficient only when another digit follows them.
        let (mut coefficient, mut zeros) = (0, 0);
        for digit in whole.chars().chain(fraction.chars()) {
            let digit = digit.to_digit(10).ok_or_else(invalid)?;
            if digit != 0 {
                coefficient = shift(coefficient, zeros + 1)
                    .and_then(|shifted| shifted.checked_add(digit.into()))
                    .ok_or_else(too_precise)?;
                zeros = 0;
            } else if coefficient != 0 {
                zeros += 1;
            }
        }
        let scale = i64::from(exponent) - places + zeros;
        Self::normalised(text.starts_with('-'), coefficient, scale).checked()
    }
}

/// Writes no exponent, like DynamoDB.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.negative { "-" } else { "" };
        let digits = self.coefficient;
        let places = usize::try_from(self.scale.abs()).or(Err(fmt::Error))?;
        if self.scale >= 0 {
            return write!(f, "{sign}{digits}{:0<places$}", "");
        }
        let one = shift(1, -self.scale).unwrap_or(u128::MAX);
        write!(f, "{sign}{}.{:0places$}", digits / one, digits % one)
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = self.magnitude().cmp(&other.magnitude());
        let order = if self.negative {
            order.reverse()
        } else {
            order
        };
        other.negative.cmp(&self.negative).then(order)
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

fn shift(coefficient: u128, places: i64) -> Option<u128> {
    coefficient.checked_mul(10_u128.checked_pow(places.try_into().ok()?)?)
}

fn too_precise() -> Error {
    Error::validation("Attempting to store more than 38 significant digits in a number")
}
