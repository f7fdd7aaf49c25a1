//! Matches a private key with the gateway's certificate. `rustls` would parse the certificate as a client
//! does, and so reject extensions that a server need not understand. Nor does it say why it cannot use a key.

use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, PrivateSec1KeyDer};
use rustls::sign::SigningKey;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const RSA_PSS: &[u64] = &[1, 2, 840, 113_549, 1, 1, 10];
const ELLIPTIC_CURVE: &[u64] = &[1, 2, 840, 10_045, 2, 1];
const ED25519: &[u64] = &[1, 3, 101, 112];
const ED448: &[u64] = &[1, 3, 101, 113];
const P256: &[u64] = &[1, 2, 840, 10_045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];
const P521: &[u64] = &[1, 3, 132, 0, 35];
const SECP256K1: &[u64] = &[1, 3, 132, 0, 10];
/// The first byte of a point on a curve that has both coordinates.
const UNCOMPRESSED: u8 = 4;

/// The parts of a certificate that its server needs.
pub(super) struct Leaf {
    /// The validity period, in seconds since the Unix epoch.
    pub(super) not_before: i64,
    pub(super) not_after: i64,
    algorithm: Vec<u64>,
    /// `None` unless the algorithm's parameters name a curve.
    curve: Option<Vec<u64>>,
    public_key: Vec<u8>,
    /// The encoded `SubjectPublicKeyInfo`, which consists of the three fields above.
    key_info: Vec<u8>,
}

#[derive(Debug, PartialEq)]
pub(super) enum KeyProblem {
    Mismatch,
    /// The gateway cannot sign with a key of the certificate's kind, for this reason.
    Unsupported(String),
}

fn skip_rest(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while fields.read_optional(|field| field.read_der())?.is_some() {}
    Ok(())
}

/// Returns the encoded fields of a sequence.
fn fields_of(der: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der()))
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    })
}

fn oid_of(der: &[u8]) -> Option<Vec<u64>> {
    yasna::parse_der(der, |reader| reader.read_oid()).ok().map(|oid| oid.components().clone())
}

impl Leaf {
    /// Parses a certificate (RFC 5280, section 4.1), or says why it cannot be served.
    pub(super) fn parse(der: &[u8]) -> Result<Leaf, String> {
        let malformed = || "it is not a valid X.509 certificate".to_owned();
        let signed =
            fields_of(der).ok().and_then(|fields| fields_of(fields.first()?).ok()).ok_or_else(malformed)?;
        match &signed[..] {
            [_version, _serial, _signature, _issuer, validity, _subject, key_info, ..] => {
                Leaf::of_fields(validity, key_info).ok_or_else(malformed)
            }
            [_, _, _, _, _, _] => {
                Err("it has X.509 version 1, which cannot list host names; issue it with a subjectAltName"
                    .into())
            }
            _ => Err(malformed()),
        }
    }

    fn of_fields(validity: &[u8], key_info: &[u8]) -> Option<Leaf> {
        let times = yasna::parse_der(validity, |reader| reader.collect_sequence_of(read_time)).ok()?;
        let [not_before, not_after] = times.try_into().ok()?;
        let [algorithm, public_key] = fields_of(key_info).ok()?.try_into().ok()?;
        let algorithm = fields_of(&algorithm).ok()?;
        Some(Leaf {
            not_before,
            not_after,
            algorithm: oid_of(algorithm.first()?)?,
            curve: algorithm.get(1).and_then(|parameters| oid_of(parameters)),
            public_key: yasna::parse_der(&public_key, |reader| reader.read_bitvec_bytes()).ok()?.0,
            key_info: key_info.to_vec(),
        })
    }

    /// Loads the private key of this certificate.
    pub(super) fn signing_key(&self, key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, KeyProblem> {
        let loaded =
            any_supported_type(key).ok().or_else(|| any_supported_type(&self.with_public_key(key)?).ok());
        let matches =
            |loaded: &Arc<dyn SigningKey>| loaded.public_key().is_some_and(|info| *info == *self.key_info);
        loaded
            .filter(matches)
            .ok_or_else(|| self.obstacle(key).map_or(KeyProblem::Mismatch, KeyProblem::Unsupported))
    }

    /// Adds the certificate's public key to an elliptic curve key. RFC 5915 makes it optional and Java omits
    /// it, but `ring` requires it, and verifies that it belongs to the private key.
    fn with_public_key(&self, key: &PrivateKeyDer<'_>) -> Option<PrivateKeyDer<'static>> {
        // Both formats begin with a version. In PKCS #8, an algorithm follows.
        let octets = |der: &[u8], skipped: usize| {
            let read = |fields: &mut BERReaderSeq<'_, '_>| {
                (0..skipped).try_for_each(|_| fields.next().read_der().map(drop))?;
                let octets = fields.next().read_bytes()?;
                skip_rest(fields).map(|()| octets)
            };
            yasna::parse_der(der, |reader| reader.read_sequence(read)).ok()
        };
        let scalar = match key {
            PrivateKeyDer::Pkcs8(key) => octets(&octets(key.secret_pkcs8_der(), 2)?, 1)?,
            PrivateKeyDer::Sec1(key) => octets(key.secret_sec1_der(), 1)?,
            _ => return None,
        };
        let sec1 = yasna::construct_der(|writer| {
            writer.write_sequence(|fields| {
                fields.next().write_u8(1);
                fields.next().write_bytes(&scalar);
                fields.next().write_tagged(Tag::context(1), |point| {
                    point.write_bitvec_bytes(&self.public_key, 8 * self.public_key.len());
                });
            });
        });
        Some(PrivateSec1KeyDer::from(sec1).into())
    }

    /// Says why `key` would be unusable even if it is the right one.
    fn obstacle(&self, key: &PrivateKeyDer<'_>) -> Option<String> {
        let dotted = |oid: &[u64]| oid.iter().map(u64::to_string).collect::<Vec<_>>().join(".");
        let kind = match (&*self.algorithm, self.curve.as_deref()) {
            (RSA, _) => return self.rsa_obstacle(key),
            (ED25519, _) => return None,
            (ELLIPTIC_CURVE, Some(P256 | P384)) => {
                let reason = "its public key is a compressed point; issue it for the uncompressed form";
                return (self.public_key.first() != Some(&UNCOMPRESSED)).then(|| reason.into());
            }
            (ELLIPTIC_CURVE, None) => {
                return Some("its key has explicit curve parameters; issue it for a named curve".into());
            }
            (ELLIPTIC_CURVE, Some(P521)) => "P-521".into(),
            (ELLIPTIC_CURVE, Some(SECP256K1)) => "secp256k1".into(),
            (RSA_PSS, _) => "RSA-PSS".into(),
            (ED448, _) => "Ed448".into(),
            (ELLIPTIC_CURVE, Some(oid)) | (oid, _) => dotted(oid),
        };
        Some(format!("its key is of the type {kind}; use plain RSA, P-256, P-384 or Ed25519"))
    }

    fn rsa_obstacle(&self, key: &PrivateKeyDer<'_>) -> Option<String> {
        let encoded = fields_of(&self.public_key).ok()?.into_iter().next()?;
        let (modulus, _) = yasna::parse_der(&encoded, |reader| reader.read_bigint_bytes()).ok()?;
        let bits = 8 * modulus.iter().skip_while(|byte| **byte == 0).count();
        // The private key repeats the modulus. Otherwise it is simply another key.
        key.secret_der().windows(encoded.len()).any(|bytes| bytes == encoded).then(|| match bits {
            2048 | 3072 | 4096 => {
                "its RSA key is damaged, has more than two primes, or has an exponent below 65537".into()
            }
            _ => format!("its RSA key has {bits} bits; use 2048, 3072 or 4096"),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{
        CertificateParams, CustomExtension, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384,
    };
    use rustls::pki_types::{PrivatePkcs1KeyDer, PrivatePkcs8KeyDer};

    use super::*;

    /// Returns a certificate with a critical extension that `rustls` does not know.
    fn certificate(key: &KeyPair) -> Vec<u8> {
        let mut parameters = CertificateParams::new(["localhost".to_owned()]).unwrap();
        let mut policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 0]);
        policies.set_criticality(true);
        parameters.custom_extensions.push(policies);
        parameters.self_signed(key).unwrap().der().to_vec()
    }

    fn sequence(fields: &[Vec<u8>]) -> Vec<u8> {
        yasna::construct_der(|writer| {
            writer.write_sequence(|writer| fields.iter().for_each(|field| writer.next().write_der(field)));
        })
    }

    /// Returns the key in both formats, without its public part.
    fn stripped(key: &KeyPair) -> [PrivateKeyDer<'static>; 2] {
        let mut pkcs8 = fields_of(&key.serialize_der()).unwrap();
        let sec1 = yasna::parse_der(&pkcs8[2], |reader| reader.read_bytes()).unwrap();
        let sec1 = sequence(&fields_of(&sec1).unwrap()[..2]);
        pkcs8[2] = yasna::construct_der(|writer| writer.write_bytes(&sec1));
        [PrivatePkcs8KeyDer::from(sequence(&pkcs8)).into(), PrivateSec1KeyDer::from(sec1).into()]
    }

    #[test]
    fn key_without_its_public_part_is_accepted_only_for_its_certificate() {
        for algorithm in [&PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384] {
            let [right, wrong] = [(); 2].map(|()| KeyPair::generate_for(algorithm).unwrap());
            let leaf = Leaf::parse(&certificate(&right)).unwrap();
            for key in stripped(&right) {
                assert_eq!(leaf.signing_key(&key).err(), None);
            }
            for key in stripped(&wrong) {
                assert_eq!(leaf.signing_key(&key).err(), Some(KeyProblem::Mismatch));
            }
        }
    }

    #[test]
    fn unusable_key_is_explained_by_its_own_obstacle() {
        let modulus = yasna::construct_der(|writer| writer.write_bigint_bytes(&[0x99; 128], true));
        let rsa = sequence(&[modulus]);
        let key = PrivatePkcs1KeyDer::from(rsa.clone()).into();
        for (algorithm, curve, public_key, reason) in [
            (RSA, None, &*rsa, "1024 bits"),
            (ELLIPTIC_CURVE, Some(P521), &[4], "type P-521"),
            (ELLIPTIC_CURVE, Some(&[1, 2, 3]), &[4], "type 1.2.3"),
            (ELLIPTIC_CURVE, Some(P256), &[2], "compressed"),
            (ELLIPTIC_CURVE, None, &[4], "explicit"),
        ] {
            let leaf = Leaf {
                not_before: 0,
                not_after: 0,
                algorithm: algorithm.into(),
                curve: curve.map(Vec::from),
                public_key: public_key.into(),
                key_info: Vec::new(),
            };
            let problem = leaf.signing_key(&key).err();
            assert!(
                matches!(&problem, Some(KeyProblem::Unsupported(text)) if text.contains(reason)),
                "{problem:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn damaged_pair_yields_no_other_key(damage: [(prop::sample::Index, u8); 2]) {
            let key = KeyPair::generate().unwrap();
            let mut pair = [certificate(&key), key.serialize_der()];
            for (der, (at, byte)) in pair.iter_mut().zip(damage) {
                *at.get_mut(der) = byte;
            }
            if let Ok(leaf) = Leaf::parse(&pair[0])
                && leaf.signing_key(&PrivatePkcs8KeyDer::from(&*pair[1]).into()).is_ok()
            {
                prop_assert_eq!(&*leaf.public_key, key.public_key_raw());
            }
        }
    }
}
