//! [`Number`]: a JSON number in decimal, so that 0.1 and 0.2 add up to 0.3, and long ids stay apart.

use super::Parser;

/// Most digits of a sum, as in DynamoDB. They fit into 128 bits.
const DIGITS_MAX: u32 = 38;
/// A sum is never rounded to fewer decimals than this.
const EXACT_DECIMALS: u32 = 18;

/// A number of any length.
#[derive(Clone, Debug)]
pub struct Number {
    is_negative: bool,
    /// Without leading zeros.
    digits: String,
    /// The power of ten of the last digit.
    exponent: i64,
}

impl Number {
    /// `None` unless the text is a JSON number whose exponent fits into 32 bits.
    pub fn parse(text: &str) -> Option<Self> {
        Parser::default().number(text)
    }

    /// As [`Self::parse`], for a text that is known to be JSON without white space around it.
    pub(super) fn of_json(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        if !unsigned.starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        Some(Self {
            is_negative: unsigned.len() < text.len(),
            digits: whole
                .chars()
                .chain(fraction.chars())
                .skip_while(|digit| *digit == '0')
                .collect(),
            exponent: i64::from(exponent.parse::<i32>().ok()?)
                - i64::try_from(fraction.len()).ok()?,
        })
    }

    /// Bytes that sort as numbers do by their first `digits_max` digits. None begins with another, and 1 has those of 1.0.
    /// DO NOT CHANGE: indexes store them.
    pub fn sort_key(&self, digits_max: usize) -> Vec<u8> {
        if self.digits.is_empty() {
            return vec![1];
        }
        let magnitude = self.exponent.saturating_add_unsigned(self.digits.len() as u64) ^ i64::MIN;
        let digits = self.digits.trim_end_matches('0').bytes().take(digits_max);
        let (sign, flip) = if self.is_negative { (0, u8::MAX) } else { (2, 0) };
        let unsigned = magnitude.to_be_bytes().into_iter().chain(digits).chain([0]);
        [sign].into_iter().chain(unsigned.map(|byte| byte ^ flip)).collect()
    }

    /// The sum as JSON, with as many decimals as the more precise of the two; `None` if it has too
    /// many digits.
    ///
    /// Decimals beyond [`EXACT_DECIMALS`] are rounded as far as the sum needs the room. Otherwise
    /// one rounding residue of floats, such as 5.551115123125783e-17, would limit a counter to a million.
    pub(super) fn plus(&self, other: &Self) -> Option<String> {
        let exact = u32::try_from(-self.exponent.min(other.exponent).min(0)).unwrap_or(u32::MAX);
        let decimals = exact.min(EXACT_DECIMALS)..=exact.min(DIGITS_MAX);
        decimals.rev().find_map(|decimals| self.sum_with(other, decimals))
    }

    fn sum_with(&self, other: &Self, decimals: u32) -> Option<String> {
        let unit = 10_u128.checked_pow(decimals)?;
        let sum = self.scaled(decimals)?.checked_add(other.scaled(decimals)?)?;
        let size = Some(sum.unsigned_abs()).filter(|size| *size < 10_u128.pow(DIGITS_MAX))?;
        let sign = if sum < 0 { "-" } else { "" };
        Some(match decimals as usize {
            0 => sum.to_string(),
            width => format!("{sign}{}.{:0width$}", size / unit, size % unit),
        })
    }

    /// The number in units of its last decimal, rounded half away from zero.
    fn scaled(&self, decimals: u32) -> Option<i128> {
        let shift = self.exponent + i64::from(decimals);
        let dropped = usize::try_from(-shift).unwrap_or(0);
        let Some(kept) = self.digits.len().checked_sub(dropped).filter(|_| !self.digits.is_empty())
        else {
            return Some(0);
        };
        let (kept, dropped) = self.digits.split_at(kept);
        let kept: i128 = if kept.is_empty() { 0 } else { kept.parse().ok()? };
        let factor = 10_i128.checked_pow(u32::try_from(shift.max(0)).ok()?)?;
        let size = kept.checked_mul(factor)?.checked_add(i128::from("5" <= dropped))?;
        Some(if self.is_negative { -size } else { size })
    }
}
