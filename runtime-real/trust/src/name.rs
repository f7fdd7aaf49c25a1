//! The names in a certificate: a URI that describes the principal, and a fixed DNS name for TLS. Neither is
//! ever resolved.

use cairn_core_types::access::{Proof, Role};
use cairn_core_types::id::ServerId;

/// The TLS server name of every master.
pub(crate) const MASTER: &str = "master.cairn";

/// Returns the TLS server name of a chunkserver.
pub(crate) fn of_server(server: ServerId) -> String {
    format!("{server}.cairn")
}

/// Returns the TLS server name of a principal, or `None` for users, which accept no connections.
pub(crate) fn dialled(proof: &Proof) -> Option<String> {
    match proof.role {
        Role::User => None,
        Role::Server => Some(format!("{}.cairn", proof.name)),
        Role::Master => Some(MASTER.to_owned()),
    }
}

const fn role_name(role: Role) -> &'static str {
    match role {
        Role::User => "user",
        Role::Server => "server",
        Role::Master => "master",
    }
}

/// Formats a principal as `cairn:user/17/616e6e`. The name is hex-encoded, because it can contain any
/// character.
pub(crate) fn uri(proof: &Proof) -> String {
    let name: String = proof.name.bytes().map(|byte| format!("{byte:02x}")).collect();
    format!("cairn:{}/{}/{name}", role_name(proof.role), proof.joined)
}

/// Parses the output of [`uri`].
pub(crate) fn parse(uri: &str) -> Option<Proof> {
    let mut parts = uri.strip_prefix("cairn:")?.splitn(3, '/');
    let role = parts.next()?;
    let joined = parts.next()?;
    let name = parts.next()?;
    let role =
        [Role::User, Role::Server, Role::Master].into_iter().find(|known| role_name(*known) == role)?;
    let digits = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let (pairs, []) = name.as_bytes().as_chunks::<2>() else { return None };
    let name = pairs.iter().map(|pair| digits(pair)).collect::<Option<Vec<u8>>>()?;
    Some(Proof { role, name: String::from_utf8(name).ok()?, joined: joined.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn principal_uri_round_trips_for_any_name(name in ".{0,40}", joined: u64) {
            for role in [Role::User, Role::Server, Role::Master] {
                let proof = Proof { role, name: name.clone(), joined };
                prop_assert_eq!(parse(&uri(&proof)), Some(proof));
            }
        }

        #[test]
        fn arbitrary_uri_is_rejected_or_round_trips(text in "(cairn:)?(user|root)?/?.{0,20}/?[0-9a-f]{0,5}") {
            if let Some(proof) = parse(&text) {
                prop_assert_eq!(parse(&uri(&proof)), Some(proof));
            }
        }
    }
}
