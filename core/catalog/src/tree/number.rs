//! Variable-length integer encodings: LEB128 for values, and an order-preserving one for keys.

use alloc::vec::Vec;

/// Writes a number, seven bits a byte, lowest first.
pub fn put(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes each of `numbers` with [`put`].
pub fn put_each(out: &mut Vec<u8>, numbers: impl IntoIterator<Item = u64>) {
    numbers.into_iter().for_each(|number| put(out, number));
}

/// Reads the number at `at`, and advances `at` past it.
pub fn read(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.get(*at)?;
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Reads a number from the front of `bytes`, and advances the slice.
pub fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut at = 0;
    let number = read(bytes, &mut at)?;
    *bytes = &bytes[at..];
    Some(number)
}

/// Writes a number so that byte order equals numeric order: a length byte, then the significant bytes in
/// big-endian order.
pub fn put_key(out: &mut Vec<u8>, number: u64) {
    let bytes = number.to_be_bytes();
    let zeros = number.leading_zeros() as usize / 8;
    out.push((8 - zeros) as u8);
    out.extend_from_slice(&bytes[zeros..]);
}

/// Returns a key that consists of one number.
pub fn key(number: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(9);
    put_key(&mut key, number);
    key
}

/// Reads a number written by [`put_key`] from the front of `bytes`, and advances the slice.
pub fn take_key(bytes: &mut &[u8]) -> Option<u64> {
    let (length, rest) = bytes.split_first()?;
    let (number, rest) = rest.split_at_checked(usize::from(*length))?;
    *bytes = rest;
    (number.len() <= 8).then(|| number.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_length() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64).prop_map(|(number, shift)| number >> shift)
    }

    proptest! {
            #[test]
            fn numbers_round_trip_and_keys_sort_numerically(a in any_length(), b in any_length()) {
                let mut plain = Vec::new();
    let mut first = Vec::new();
    let mut second = Vec::new();
                put(&mut plain, a);
                put_key(&mut first, a);
                put_key(&mut second, b);
                prop_assert_eq!(first.cmp(&second), a.cmp(&b));
                let mut plain = &plain[..];
    let mut key = &first[..];
                prop_assert_eq!((take(&mut plain), take_key(&mut key)), (Some(a), Some(a)));
                prop_assert!(plain.is_empty() && key.is_empty());
            }

            #[test]
            fn decoding_arbitrary_bytes_as_a_number_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
                take(&mut &bytes[..]);
                take_key(&mut &bytes[..]);
            }
        }
}
