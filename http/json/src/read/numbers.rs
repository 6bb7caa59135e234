//! Integers in any decimal notation. A detour through `f64` would round those above 2^53.

/// Reads text such as `100`, `1e2` or `100.0`. Returns `None` unless it is a whole number. Very large ones saturate.
#[inline]
pub(super) fn integer(text: &str) -> Option<i128> {
    text.parse::<i64>().map(i128::from).ok().or_else(|| text.parse().ok()).or_else(|| with_fraction_or_exponent(text))
}

fn with_fraction_or_exponent(text: &str) -> Option<i128> {
    let (is_negative, text) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let parts = [whole, fraction, exponent.trim_prefix(['+', '-'])];
    if !parts.iter().all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit())) {
        return None;
    }
    let digits = [whole, fraction].concat();
    let significant = digits.trim_end_matches('0');
    if significant.is_empty() {
        return Some(0);
    }
    let exponent: i32 = exponent.parse().unwrap_or(if exponent.starts_with('-') { i32::MIN } else { i32::MAX });
    let zeros = i64::from(exponent) + (digits.len() - significant.len()) as i64 - fraction.len() as i64;
    let scale = 10_i128.saturating_pow(u32::try_from(zeros.min(40)).ok()?);
    let size = significant.parse().unwrap_or(i128::MAX).saturating_mul(scale);
    Some(if is_negative { -size } else { size })
}
