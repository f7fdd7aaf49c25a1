//! Computes and verifies the hashes of objects: the ETag, and the checksum that the client requests.

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use s3s::checksum::ChecksumHasher;
use s3s::crypto::Checksum as _;
use s3s::dto::Checksum;
use s3s::{S3Result, TrailingHeaders, s3_error};
use serde::{Deserialize, Serialize};

/// The supported checksum algorithms, by their S3 names.
pub(crate) const ALGORITHMS: [&str; 5] = ["CRC32", "CRC32C", "SHA1", "SHA256", "CRC64NVME"];

/// An optional base64 checksum for each of the [`ALGORITHMS`].
pub(crate) type Values = [Option<String>; 5];

/// Returns the checksums that are present, each with its algorithm.
pub(crate) fn named(values: &Values) -> impl Iterator<Item = (&'static str, &str)> {
    ALGORITHMS.into_iter().zip(values).filter_map(|(algorithm, value)| Some((algorithm, value.as_deref()?)))
}

fn header_of(algorithm: &str) -> String {
    format!("x-amz-checksum-{}", algorithm.to_lowercase())
}

/// Whether a header holds the checksum of an empty body.
pub(crate) fn is_empty_body_checksum(name: &str, value: &str) -> bool {
    let algorithm = ALGORITHMS.into_iter().find(|algorithm| header_of(algorithm) == name);
    hasher(algorithm).is_ok_and(|hasher| named(&values_of(hasher)).any(|(_, computed)| computed == value))
}

/// The stored checksum of an object. The fields are empty if it has none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredChecksum {
    /// One of [`ALGORITHMS`].
    pub(crate) algorithm: String,
    /// The base64-encoded checksum.
    pub(crate) value: String,
    /// Whether this is a full-object checksum, rather than a composite of the parts' checksums.
    pub(crate) is_full: bool,
}

/// The checksums that a client declares for a body.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeclaredChecksums {
    /// The base64-encoded `Content-MD5`.
    pub(crate) md5: Option<String>,
    /// The algorithm whose checksum is stored. Defaults to the first declared one.
    pub(crate) algorithm: Option<String>,
    /// The checksums from the headers.
    pub(crate) values: Values,
    /// The algorithms whose checksums will follow in trailers.
    pub(crate) trailing: Vec<&'static str>,
}

/// Collects the checksum fields of a request or response.
macro_rules! fields {
    ($of:expr) => {
        [
            $of.checksum_crc32.clone(),
            $of.checksum_crc32c.clone(),
            $of.checksum_sha1.clone(),
            $of.checksum_sha256.clone(),
            $of.checksum_crc64nvme.clone(),
        ]
    };
}

/// Sets the checksum fields of a response.
macro_rules! set_checksum {
    ($checksum:expr, $reply:expr) => {{
        let [crc32, crc32c, sha1, sha256, crc64nvme] = $checksum.by_algorithm();
        $reply.checksum_crc32 = crc32;
        $reply.checksum_crc32c = crc32c;
        $reply.checksum_sha1 = sha1;
        $reply.checksum_sha256 = sha256;
        $reply.checksum_crc64nvme = crc64nvme;
    }};
}

pub(crate) use {fields, set_checksum};

impl DeclaredChecksums {
    /// Reads the declared checksums from the request headers.
    pub(crate) fn of(headers: &HeaderMap) -> S3Result<DeclaredChecksums> {
        // Repeated headers are joined, which gives an invalid checksum.
        let text = |name: &str| {
            let lines = headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
            Some(lines.collect::<Vec<_>>()).filter(|lines| !lines.is_empty()).map(|lines| lines.join(","))
        };
        let md5 = text("content-md5");
        if md5.as_ref().is_some_and(|md5| STANDARD.decode(md5).ok().is_none_or(|bytes| bytes.len() != 16)) {
            return Err(s3_error!(InvalidDigest, "Content-MD5 must be 16 bytes encoded in base64"));
        }
        let trailers = text("x-amz-trailer").unwrap_or_default().to_lowercase();
        let is_trailing =
            |algorithm: &&str| trailers.split(',').any(|name| name.trim() == header_of(algorithm));
        Ok(DeclaredChecksums {
            md5,
            algorithm: None,
            values: ALGORITHMS.map(|algorithm| text(&header_of(algorithm)).filter(|value| !value.is_empty())),
            trailing: ALGORITHMS.into_iter().filter(is_trailing).collect(),
        })
    }

    fn algorithms(&self) -> impl Iterator<Item = &str> {
        let claimed =
            named(&self.values).map(|(algorithm, _)| algorithm).chain(self.trailing.iter().copied());
        self.algorithm.as_deref().into_iter().chain(claimed.map(|algorithm| -> &str { algorithm }))
    }

    /// Sets the algorithm to use if the client declared none.
    pub(crate) fn or(self, algorithm: Option<&str>) -> DeclaredChecksums {
        let algorithm = self.algorithms().next().or(algorithm).map(str::to_owned);
        DeclaredChecksums { algorithm, ..self }
    }
}

impl StoredChecksum {
    /// Returns the checksum at its algorithm's position in [`ALGORITHMS`].
    pub(crate) fn by_algorithm(&self) -> Values {
        ALGORITHMS.map(|name| (name == self.algorithm).then(|| self.value.clone()))
    }
}

/// Hashes a body as it streams.
pub(crate) struct Hashing {
    md5: Md5,
    checksum: ChecksumHasher,
    declared: DeclaredChecksums,
}

fn hasher<'a>(algorithms: impl IntoIterator<Item = &'a str>) -> S3Result<ChecksumHasher> {
    let mut hasher = ChecksumHasher::default();
    for algorithm in algorithms {
        match algorithm {
            "CRC32" => hasher.crc32 = Some(s3s::crypto::Crc32::new()),
            "CRC32C" => hasher.crc32c = Some(s3s::crypto::Crc32c::new()),
            "SHA1" => hasher.sha1 = Some(s3s::crypto::Sha1::new()),
            "SHA256" => hasher.sha256 = Some(s3s::crypto::Sha256::new()),
            "CRC64NVME" => hasher.crc64nvme = Some(s3s::crypto::Crc64Nvme::new()),
            other => {
                let known = ALGORITHMS.join(", ");
                return Err(s3_error!(
                    InvalidArgument,
                    "unsupported checksum algorithm {other}; use one of {known}"
                ));
            }
        }
    }
    Ok(hasher)
}

fn values_of(hasher: ChecksumHasher) -> Values {
    let computed: Checksum = hasher.finalize();
    fields!(computed)
}

/// Rejects a checksum algorithm and type that a multipart object cannot have.
pub(crate) fn check_joinable(algorithm: Option<&str>, is_full: bool) -> S3Result<()> {
    hasher(algorithm)?;
    match algorithm {
        Some(hash @ ("SHA1" | "SHA256")) if is_full => Err(s3_error!(
            InvalidRequest,
            "a full-object {hash} checksum cannot be computed from parts: use COMPOSITE"
        )),
        _ => Ok(()),
    }
}

impl Hashing {
    pub(crate) fn new(declared: DeclaredChecksums) -> S3Result<Hashing> {
        Ok(Hashing { md5: Md5::new(), checksum: hasher(declared.algorithms())?, declared })
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.checksum.update(bytes);
    }

    /// Verifies the body against the checksums in the headers and `trailers`. Returns the ETag and the
    /// checksum to store.
    pub(crate) fn finish(self, trailers: Option<&TrailingHeaders>) -> S3Result<(String, StoredChecksum)> {
        let trailer_values =
            trailers.and_then(|trailers| trailers.read(DeclaredChecksums::of)).transpose()?;
        self.finish_with(&trailer_values.unwrap_or_default().values)
    }

    fn finish_with(self, trailer_values: &Values) -> S3Result<(String, StoredChecksum)> {
        let digest = self.md5.finalize();
        if self.declared.md5.as_ref().is_some_and(|claimed| *claimed != STANDARD.encode(digest)) {
            return Err(s3_error!(BadDigest, "Content-MD5 does not match the body"));
        }
        let computed = values_of(self.checksum);
        let value_of = |wanted: &str| {
            named(&computed).find(|(algorithm, _)| *algorithm == wanted).map(|(_, value)| value)
        };
        let is_missing = |wanted: &&&str| named(trailer_values).all(|(algorithm, _)| algorithm != **wanted);
        if let Some(algorithm) = self.declared.trailing.iter().find(is_missing) {
            return Err(s3_error!(InvalidRequest, "the {algorithm} checksum is missing from the trailers"));
        }
        for (algorithm, claimed) in named(&self.declared.values).chain(named(trailer_values)) {
            match value_of(algorithm) {
                None => {
                    return Err(s3_error!(
                        InvalidRequest,
                        "x-amz-trailer does not name the {algorithm} checksum"
                    ));
                }
                Some(computed) if computed != claimed => {
                    return Err(s3_error!(BadDigest, "the {algorithm} checksum does not match the body"));
                }
                Some(_) => {}
            }
        }
        let algorithm = self.declared.algorithms().next().unwrap_or_default().to_owned();
        let value = value_of(&algorithm).unwrap_or_default().to_owned();
        Ok((hex(&digest), StoredChecksum { algorithm, value, is_full: true }))
    }
}

/// Encodes bytes as lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A part of an object: its length, ETag and checksum.
pub(crate) struct Part {
    pub(crate) length: u64,
    pub(crate) etag: String,
    pub(crate) checksum: StoredChecksum,
}

/// Returns the ETag of a multipart object: the MD5 of the parts' MD5s, followed by the number of parts.
pub(crate) fn multipart_etag(parts: &[Part]) -> String {
    let mut md5 = Md5::new();
    for part in parts {
        let digits = part.etag.as_bytes().chunks(2).filter_map(|pair| std::str::from_utf8(pair).ok());
        let bytes: Vec<u8> = digits.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect();
        md5.update(bytes);
    }
    format!("{}-{}", hex(&md5.finalize()), parts.len())
}

/// Computes the checksum of a multipart object from those of its parts: a combined CRC if `is_full`,
/// otherwise a composite checksum.
pub(crate) fn multipart_checksum(
    parts: &[Part],
    algorithm: Option<&str>,
    is_full: bool,
) -> Option<StoredChecksum> {
    let algorithm = algorithm?;
    if parts.iter().any(|part| part.checksum.algorithm != algorithm) {
        return None;
    }
    let values: Option<Vec<Vec<u8>>> =
        parts.iter().map(|part| STANDARD.decode(&part.checksum.value).ok()).collect();
    let values = values?;
    let value = if is_full {
        let (kind, width) = match algorithm {
            "CRC32" => (crc_fast::CrcAlgorithm::Crc32IsoHdlc, 4),
            "CRC32C" => (crc_fast::CrcAlgorithm::Crc32Iscsi, 4),
            "CRC64NVME" => (crc_fast::CrcAlgorithm::Crc64Nvme, 8),
            _ => return None,
        };
        let number =
            |bytes: &[u8]| bytes.iter().fold(0_u64, |accumulator, byte| accumulator << 8 | u64::from(*byte));
        let mut lengths = parts.iter().map(|part| part.length);
        let mut values = values.iter().map(|value| number(value));
        let first = (values.next()?, lengths.next()?);
        let joined = values.zip(lengths).fold(first.0, |accumulator, (value, length)| {
            crc_fast::checksum_combine(kind, accumulator, value, length)
        });
        STANDARD.encode(&joined.to_be_bytes()[8 - width..])
    } else {
        let mut hasher = hasher(Some(algorithm)).ok()?;
        values.iter().for_each(|value| hasher.update(value));
        format!("{}-{}", values_of(hasher).into_iter().flatten().next()?, parts.len())
    };
    Some(StoredChecksum { algorithm: algorithm.into(), value, is_full })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashed(bytes: &[u8], algorithm: &str) -> Part {
        let mut hashing = Hashing::new(DeclaredChecksums {
            algorithm: Some(algorithm.into()),
            ..DeclaredChecksums::default()
        })
        .unwrap();
        hashing.update(bytes);
        let (etag, checksum) = hashing.finish(None).unwrap();
        Part { length: bytes.len() as u64, etag, checksum }
    }

    #[test]
    fn part_checksums_combine_into_the_object_checksum() {
        let first_part = vec![7; 5000];
        let second_part = b"the rest".to_vec();
        for algorithm in ["CRC32", "CRC32C", "CRC64NVME"] {
            let whole = hashed(&[first_part.clone(), second_part.clone()].concat(), algorithm);
            let parts = [hashed(&first_part, algorithm), hashed(&second_part, algorithm)];
            assert_eq!(
                multipart_checksum(&parts, Some(algorithm), true),
                Some(whole.checksum),
                "{algorithm}"
            );
        }
        let parts = [hashed(&first_part, "SHA256"), hashed(&second_part, "SHA256")];
        assert!(multipart_checksum(&parts, Some("SHA256"), false).unwrap().value.ends_with("=-2"));
        assert_eq!(multipart_checksum(&parts, Some("SHA1"), false), None);
    }

    #[test]
    fn content_md5_mismatch_is_rejected() {
        let md5 = STANDARD.encode(Md5::digest(b"hello"));
        for (bytes, is_valid) in [(b"hello", true), (b"jello", false)] {
            let mut hashing =
                Hashing::new(DeclaredChecksums { md5: Some(md5.clone()), ..DeclaredChecksums::default() })
                    .unwrap();
            hashing.update(bytes);
            assert_eq!(hashing.finish(None).is_ok(), is_valid);
        }
    }

    #[test]
    fn checksums_in_headers_and_trailers_are_all_verified() {
        type Lines<'a> = &'a [(&'static str, &'static str)];
        let declared = |lines: Lines| {
            let line = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
            DeclaredChecksums::of(&lines.iter().map(line).collect())
        };
        let outcome = |headers: Lines, trailers: Lines| {
            let result = declared(headers).and_then(Hashing::new).and_then(|mut hashing| {
                hashing.update(b"hello");
                hashing.finish_with(&declared(trailers)?.values)
            });
            result.map_or_else(|error| error.code().as_str().to_owned(), |(_, checksum)| checksum.value)
        };
        let right = ("x-amz-checksum-crc32", "NhCmhg==");
        let wrong = ("x-amz-checksum-crc32", "AAAAAA==");
        let trailing = ("x-amz-trailer", "X-Amz-Checksum-CRC32");
        let other = ("x-amz-checksum-crc32c", "AAAAAA==");
        assert_eq!([outcome(&[right], &[]), outcome(&[trailing], &[right])], ["NhCmhg=="; 2]);
        for (headers, trailers, code) in [
            (&[wrong][..], &[][..], "BadDigest"),
            (&[right, other], &[], "BadDigest"),
            (&[right, wrong], &[], "BadDigest"),
            (&[trailing], &[wrong], "BadDigest"),
            (&[right, trailing], &[wrong], "BadDigest"),
            (&[trailing], &[], "InvalidRequest"),
            (&[trailing], &[right, other], "InvalidRequest"),
            (&[("content-md5", "AAAA")], &[], "InvalidDigest"),
        ] {
            assert_eq!(outcome(headers, trailers), code, "{headers:?} {trailers:?}");
        }
        assert!(is_empty_body_checksum(wrong.0, wrong.1) && !is_empty_body_checksum(right.0, right.1));
    }
}
