//! Invitations: tokens that hold the master addresses, the digest that authenticates the masters, and a
//! secret for joining.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

const PREFIX: &str = "cairn1-";
/// Far more than any list of masters needs.
const MAX_CHARACTERS: usize = 8 * 1024;

/// Encoded as `cairn1-` followed by URL-safe base64 of: the authority's digest (32 bytes), the secret (32),
/// the comma-separated masters, and a CRC32 (4).
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The masters, each `host:port`.
    pub masters: Vec<String>,
    /// SHA-256 of the authority's certificate. The secret is never sent to a peer whose certificate does not
    /// chain to it.
    pub authority: [u8; 32],
    /// The secret that the master checks.
    pub secret: [u8; 32],
}

/// Why a string is not a valid invitation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid invitation: {0}; paste the whole token that `cairn invite` printed, from cairn1- on")]
pub struct NotAnInvitation(&'static str);

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({:?})", self.masters)
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [self.authority, self.secret].concat();
        bytes.extend_from_slice(self.masters.join(",").as_bytes());
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        write!(f, "{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = NotAnInvitation;

    fn from_str(text: &str) -> Result<Invitation, NotAnInvitation> {
        // Ignore whitespace, because terminals and email wrap long lines.
        if text.len() > MAX_CHARACTERS {
            return Err(NotAnInvitation("it is too long"));
        }
        let text: String = text.chars().filter(|character| !character.is_whitespace()).collect();
        let digits = text.strip_prefix(PREFIX).ok_or(NotAnInvitation("it does not begin with cairn1-"))?;
        let damaged = NotAnInvitation("a part is missing or was changed");
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(digits).map_err(|_| damaged.clone())?;
        let (content, crc) = bytes.split_last_chunk::<4>().ok_or(damaged.clone())?;
        if crc32fast::hash(content).to_le_bytes() != *crc {
            return Err(damaged);
        }
        let (authority, rest) = content.split_first_chunk::<32>().ok_or(damaged.clone())?;
        let (secret, masters) = rest.split_first_chunk::<32>().ok_or(damaged.clone())?;
        let masters = std::str::from_utf8(masters).map_err(|_| damaged.clone())?;
        let masters: Vec<String> = masters.split(',').map(str::to_owned).collect();
        if masters.iter().any(String::is_empty) {
            return Err(NotAnInvitation("it names no master"));
        }
        Ok(Invitation { masters, authority: *authority, secret: *secret })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn invitation_round_trips_and_modified_one_is_rejected(
            authority: [u8; 32], secret: [u8; 32],
            masters in prop::collection::vec("[a-z0-9.]{1,20}:[0-9]{1,5}", 1..4),
            at: prop::sample::Index, cut: prop::sample::Index,
        ) {
            let invitation = Invitation { masters, authority, secret };
            let line = invitation.to_string();
            prop_assert_eq!(&line.parse::<Invitation>().unwrap(), &invitation);
            let (left, right) = line.split_at(cut.index(line.len()));
            prop_assert_eq!(&format!(" {left}\n  {right}\n").parse::<Invitation>().unwrap(), &invitation);
            prop_assert!(left.parse::<Invitation>().is_err());
            let mut changed = line.clone().into_bytes();
            let at = PREFIX.len() + at.index(line.len() - PREFIX.len());
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            prop_assert!(String::from_utf8(changed).unwrap().parse::<Invitation>().is_err());
        }

        #[test]
        fn arbitrary_text_parses_or_gives_a_helpful_error(text in "(cairn1-)?[ -~]{0,200}") {
            if let Err(error) = text.parse::<Invitation>() {
                prop_assert!(error.to_string().contains("cairn invite"));
            }
        }
    }
}
