//! Access keys whose id and secret come from outside, so that applications keep the credentials that they
//! had on another S3 server. No error repeats a rejected value, because it may be a secret.

use std::ops::RangeInclusive;

use cairn_client::MasterError;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{AccessKey, Keys, invalid};
use crate::access::scope::Scope;

/// The minimums are those of MinIO.
const ID_BYTES: RangeInclusive<usize> = 3..=128;
const SECRET_BYTES: RangeInclusive<usize> = 8..=256;
/// These delimit the id in an `Authorization` header.
const DELIMITERS: &[u8] = b"/,=";

/// Where a key's id and secret came from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Origin {
    #[default]
    Generated,
    /// [`Keys::configure`] stored it, and may remove it.
    Configured,
    #[serde(other)]
    Imported,
}

impl Origin {
    pub(super) fn is_generated(&self) -> bool {
        *self == Origin::Generated
    }
}

pub(super) fn is_id(id: &str) -> bool {
    ID_BYTES.contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_graphic() && !DELIMITERS.contains(&byte))
}

impl AccessKey {
    /// Whether Cairn chose the secret. Any other secret may also protect something else, so never print it.
    pub fn is_generated(&self) -> bool {
        self.origin.is_generated()
    }

    /// Checks that a key can have this id.
    pub fn check_id(id: &str) -> Result<(), String> {
        if is_id(id) {
            return Ok(());
        }
        Err(format!(
            "an access key id must have {} to {} ASCII letters, digits or punctuation marks, and no slash, comma \
             or equals sign",
            ID_BYTES.start(),
            ID_BYTES.end()
        ))
    }

    /// Checks that a key can have this secret.
    pub fn check_secret(secret: &str) -> Result<(), String> {
        if !SECRET_BYTES.contains(&secret.len()) {
            Err(format!("a secret must have {} to {} bytes", SECRET_BYTES.start(), SECRET_BYTES.end()))
        } else if secret.contains(char::is_control) || secret.trim() != secret {
            Err("a secret must have no control character, and no white space at either end".into())
        } else {
            Ok(())
        }
    }

    fn check(&self) -> cairn_client::Result<()> {
        AccessKey::check_id(&self.id).and_then(|()| AccessKey::check_secret(&self.secret)).map_err(invalid)
    }
}

impl Keys {
    /// Like [`Keys::create_scoped`], with the given id and secret. Fails with [`MasterError::AlreadyExists`]
    /// if the id is in use.
    pub async fn import(
        &self,
        id: &str,
        secret: &str,
        user: &str,
        groups: &[String],
        scope: Option<&Scope>,
    ) -> cairn_client::Result<AccessKey> {
        let key = AccessKey::new(id.into(), secret.into(), user, groups, Origin::Imported);
        key.check()?;
        self.add(key, scope).await
    }

    /// Makes this the only key that comes from a program's configuration, and returns it. The key of an
    /// earlier call is revoked if its id or secret differs. Only one process may call this at a time.
    ///
    /// A key that was created or imported never changes. If it has this id, it must have this secret and no
    /// scope, or the call fails with [`MasterError::AlreadyExists`].
    pub fn configure(
        &self,
        id: &str,
        secret: &str,
        user: &str,
        groups: &[String],
    ) -> BoxFuture<'_, cairn_client::Result<AccessKey>> {
        let wanted = AccessKey::new(id.into(), secret.into(), user, groups, Origin::Configured);
        Box::pin(async move {
            wanted.check()?;
            let mut kept = None;
            let mut outdated = Vec::new();
            for (key, scope) in self.list_scoped().await? {
                if key.id == wanted.id && key.secret == wanted.secret && scope.is_none() && !key.is_void {
                    kept = Some(key);
                } else if key.origin == Origin::Configured {
                    outdated.push(key.id);
                } else if key.id == wanted.id {
                    return Err(MasterError::AlreadyExists(self.path(&key.id)).into());
                }
            }
            for id in outdated {
                self.remove(&id).await?;
            }
            if let Some(key) = kept {
                return Ok(key);
            }
            // An interrupted call may have left its reservation.
            self.remove(&wanted.id).await?;
            self.add(wanted, None).await
        })
    }
}
