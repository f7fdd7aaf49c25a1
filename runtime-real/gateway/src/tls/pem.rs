//! Reads PEM files. The reader of `rustls` silently skips a section whose boundary is not alone on its line,
//! and a chain without its intermediate fails only on the clients.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;

const MAX_PEM_BYTES: u64 = 1 << 20;

/// Reads all certificates in a file, or none.
pub(super) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_chain(&read(path)?).map_err(|number| match number {
        1 => TlsError::NoCertificate(path.to_owned()),
        number => TlsError::DamagedChain { path: path.to_owned(), number },
    })
}

pub(super) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(read(path)?.as_bytes()).map_err(|_| TlsError::NoKey(path.to_owned()))
}

/// Fails with the number of the first certificate that is missing or damaged.
fn parse_chain(text: &str) -> Result<Vec<CertificateDer<'static>>, usize> {
    let lines: Vec<&str> = text.lines().collect();
    let boundaries: Vec<usize> = (0..lines.len()).filter(|at| is_boundary(lines[*at])).collect();
    let parse = |boundaries: &[usize]| {
        let &[begin, end] = boundaries else { return None };
        let certificate = CertificateDer::from_pem_slice(lines[begin..=end].join("\n").as_bytes()).ok()?;
        yasna::parse_der(&certificate, |reader| reader.read_der()).is_ok().then_some(certificate)
    };
    if boundaries.is_empty() {
        return Err(1);
    }
    if let Some(foreign) = lines.iter().position(|line| has_other_encoding(line)) {
        return Err(boundaries.partition_point(|at| *at < foreign) / 2 + 1);
    }
    boundaries.chunks(2).zip(1..).map(|(boundaries, number)| parse(boundaries).ok_or(number)).collect()
}

/// Whether a line is a certificate's boundary, even a damaged one. Other lines are explanatory text (RFC
/// 7468).
fn is_boundary(line: &str) -> bool {
    let words = line.trim_matches('-');
    let has_keyword = ["BEGIN ", "END "].iter().any(|keyword| line.contains(keyword));
    has_keyword && line.contains("CERTIFICATE--") || matches!(words, "BEGIN CERTIFICATE" | "END CERTIFICATE")
}

/// Whether a line belongs to a certificate in DER, UTF-16 or PKCS #7, which the chain would otherwise
/// silently lack.
fn has_other_encoding(line: &str) -> bool {
    line.contains(|character| matches!(character, '\0'..='\u{6}'))
        || ["-----BEGIN PKCS7", "-----BEGIN CMS"].iter().any(|label| line.starts_with(label))
}

fn read(path: &Path) -> Result<String, TlsError> {
    let read = || {
        // Opening a pipe would block, and reading a device might never end.
        let metadata = path.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        if metadata.len() > MAX_PEM_BYTES {
            return Err(io::Error::other("it is larger than 1 MiB"));
        }
        let mut bytes = Vec::new();
        File::open(path)?.take(MAX_PEM_BYTES).read_to_end(&mut bytes)?;
        Ok(normalize(&bytes))
    };
    read().map_err(|error| TlsError::Unreadable { path: path.to_owned(), error })
}

/// Undoes what editors and `cat` do to PEM files: byte order marks, indentation, and boundaries that share a
/// line because a file lacked its final newline. Also removes comments.
fn normalize(bytes: &[u8]) -> String {
    let text: String = bytes.iter().copied().filter(u8::is_ascii).map(char::from).collect();
    let lines = text.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n").replace("-----BEGIN ", "\n-----BEGIN ");
    // C programs write the terminating NUL of a string too.
    let is_padding = |character: char| character.is_whitespace() || character == '\0';
    text.lines().flat_map(|line| [line.trim_matches(is_padding), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";

    fn count_after_certificate(rest: &[u8]) -> Result<usize, usize> {
        parse_chain(&normalize(&[CERTIFICATE.as_bytes(), rest].concat())).map(|chain| chain.len())
    }

    #[test]
    fn intermediate_in_another_encoding_is_reported() {
        let utf16: Vec<u8> = CERTIFICATE.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(count_after_certificate(&utf16), Err(2));
        assert_eq!(count_after_certificate(b"\x30\x03\x02\x01\x01"), Err(2));
        assert_eq!(count_after_certificate(CERTIFICATE.replace("CERTIFICATE", "PKCS7").as_bytes()), Err(2));
        assert_eq!(count_after_certificate(CERTIFICATE.replace("-----", "\u{2014}").as_bytes()), Err(2));
    }

    #[test]
    fn explanatory_text_is_ignored() {
        assert_eq!(count_after_certificate(format!("--ROOT CERTIFICATE--\n{CERTIFICATE}").as_bytes()), Ok(2));
    }

    #[test]
    fn terminating_nul_is_ignored() {
        assert_eq!(count_after_certificate(format!("\0{CERTIFICATE}\0").as_bytes()), Ok(2));
    }

    proptest! {
        #[test]
        fn no_certificate_is_skipped(
            text in r"(-----BEGIN CERTIFICATE-----|\nMAA=\n|-----END CERTIFICATE-----|\n|\r| |-|é){0,16}"
        ) {
            if let Ok(chain) = parse_chain(&normalize(text.as_bytes())) {
                prop_assert_eq!(chain.len(), text.matches("BEGIN").count());
            }
        }
    }
}
