//! Exact decimal arithmetic for sizes and durations.

/// The maximum number of digits after the decimal point.
const FRACTION_DIGITS_MAX: usize = 12;

/// Splits `text` after its leading digits and decimal points.
pub(super) fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()))
}

/// Multiplies a decimal `number` by `unit`. Returns `None` unless the product is a whole number that fits.
pub(super) fn multiply(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = match number.split_once('.') {
        Some((_, fraction)) if fraction.len() > FRACTION_DIGITS_MAX => return None,
        Some(("", fraction)) => ("0", fraction),
        Some(parts) => parts,
        None => (number, "0"),
    };
    let scale = 10_u128.pow(fraction.len() as u32);
    let (whole, fraction) = (whole.parse::<u64>().ok()?, fraction.parse::<u64>().ok()?);
    let numerator = u128::from(whole) * scale + u128::from(fraction);
    let product = numerator.checked_mul(u128::from(unit))?;
    if product.is_multiple_of(scale) { u64::try_from(product / scale).ok() } else { None }
}
