//! Identifiers that the gateway generates: random and unguessable, or derived from a user name.

use s3s::crypto::{Checksum as _, Sha256};
use s3s::{S3Result, s3_error};

const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// The length of an identifier, enough to make it unguessable and unique per user.
pub(crate) const LENGTH: usize = 26;

fn to_alphabet(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect()
}

/// Generates a cryptographically random string of letters and digits.
pub(crate) fn random_string(length: usize) -> std::io::Result<String> {
    let mut random = vec![0; length];
    let mut filled = 0;
    while filled < length {
        filled += rustix::rand::getrandom(&mut random[filled..], rustix::rand::GetRandomFlags::empty())?;
    }
    Ok(to_alphabet(&random))
}

/// Generates a random identifier, and reports failure as an S3 error.
pub(crate) fn random_name() -> S3Result<String> {
    random_string(LENGTH).map_err(|error| s3_error!(InternalError, "{error}"))
}

/// Generates an identifier that sorts after those generated earlier, by the clock.
pub(crate) fn ordered_name() -> S3Result<String> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let time = format!("{:014X}", now.as_micros());
    Ok(format!("{time}{}", &random_name()?[time.len()..]))
}

/// Returns a short hash, for noticing changes.
pub(crate) fn hash(bytes: &[u8]) -> String {
    to_alphabet(&Sha256::checksum(bytes)[..12])
}

/// Returns the hash that represents a user in paths. User names may contain slashes, and may be as long as a
/// whole path component.
pub(crate) fn of_user(name: &str) -> String {
    to_alphabet(&Sha256::checksum(name.as_bytes())[..LENGTH])
}

/// Whether `text` has the form of an identifier.
pub(crate) fn is_name(text: &str) -> bool {
    text.len() == LENGTH && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_names_map_to_distinct_valid_identifiers() {
        let long = "n".repeat(255);
        let names = ["ann", "Ann", "a/n/n", "", &long].map(of_user);
        assert!(names.iter().all(|name| is_name(name)), "{names:?}");
        assert!((1..names.len()).all(|at| !names[..at].contains(&names[at])), "{names:?}");
        assert_ne!(random_name().unwrap(), random_name().unwrap());
    }
}
