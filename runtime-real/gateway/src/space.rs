//! Refuses an upload that cannot fit, before its body is sent. For directory quotas this is only a courtesy,
//! because the master checks them exactly when the object is published. The limit on a user's staged bytes is
//! enforced here alone, because staged data is outside every bucket.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_client::{ClientError, MasterError, MasterReply, MasterRequest};
use cairn_core_types::message::{QuotaStatus, Usage};
use s3s::S3Result;

use crate::access::User;
use crate::errors::{quota_exceeded, s3_error_for};
use crate::names::ObjectPath;
use crate::responses::bytes;

/// A single object up to this size is stored without asking first: that would cost more than it could save.
const UNCHECKED_BYTES: u64 = 64 * 1024;

/// The limit on each user's staged bytes, and the bytes of the bodies that this gateway is receiving. The
/// master counts those only once they are complete.
#[derive(Debug)]
pub(crate) struct Staging {
    limit: u64,
    receiving: Mutex<HashMap<String, u64>>,
}

impl Staging {
    pub(crate) fn new(limit: u64) -> Staging {
        Staging { limit, receiving: Mutex::default() }
    }

    fn receiving(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.receiving.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The space that one body may take. Dropping it ends the reservation.
#[derive(Debug)]
pub(crate) struct Reservation {
    staging: Arc<Staging>,
    user: String,
    /// The user's staged bytes that the master knows of.
    staged: u64,
    /// The bytes that fit into the tightest quota, and its limit.
    quota: Option<(u64, u64)>,
    reserved: u64,
}

impl Reservation {
    fn new(user: &User) -> Reservation {
        Reservation {
            staging: user.staging.clone(),
            user: user.name.clone(),
            staged: 0,
            quota: None,
            reserved: 0,
        }
    }

    fn check_quota(&self, length: u64) -> S3Result<()> {
        let Some((free, limit)) = self.quota.filter(|(free, _)| length > *free) else { return Ok(()) };
        Err(quota_exceeded(format!(
            "quota exceeded: the upload needs {length} bytes, but only {free} of {limit} are free"
        )))
    }

    /// Extends the reservation to `length` bytes.
    pub(crate) fn reserve(&mut self, length: u64) -> S3Result<()> {
        let Some(additional) = length.checked_sub(self.reserved).filter(|additional| *additional > 0) else {
            return Ok(());
        };
        self.check_quota(length)?;
        let mut receiving = self.staging.receiving();
        let limit = self.staging.limit;
        let received = receiving.get(&self.user).copied().unwrap_or(0).saturating_add(additional);
        if self.staged.saturating_add(received) > limit {
            return Err(quota_exceeded(format!(
                "the unfinished uploads of {} would exceed {limit} bytes: complete or abort some of them",
                self.user
            )));
        }
        receiving.insert(self.user.clone(), received);
        self.reserved = length;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut receiving = self.staging.receiving();
        let remaining = receiving.remove(&self.user).unwrap_or(0).saturating_sub(self.reserved);
        if remaining > 0 {
            receiving.insert(self.user.clone(), remaining);
        }
    }
}

/// Turns the errors of a master that keeps no counters, or has not finished counting, into `None`.
fn if_supported(reply: cairn_client::Result<MasterReply>) -> cairn_client::Result<Option<MasterReply>> {
    match reply {
        Err(ClientError::Master(
            MasterError::Protocol(_)
            | MasterError::InvalidArgument(_)
            | MasterError::NotFound(_)
            | MasterError::NotADirectory(_),
        )) => Ok(None),
        reply => reply.map(Some),
    }
}

impl User {
    /// Returns the quotas that apply at a path.
    pub(crate) async fn quotas(&self, path: &str) -> cairn_client::Result<Vec<QuotaStatus>> {
        let request = MasterRequest::ListQuotas { path: Some(path.to_owned()), after: None };
        Ok(match if_supported(self.gateway.master(request).await)? {
            Some(MasterReply::Quotas { quotas, .. }) => quotas,
            _ => Vec::new(),
        })
    }

    /// Returns the totals of a tree, or zeros if the master has none.
    pub(crate) async fn usage(&self, path: String) -> cairn_client::Result<Usage> {
        Ok(match if_supported(self.gateway.master(MasterRequest::Usage { path }).await)? {
            Some(MasterReply::Usage(usage)) => usage,
            _ => Usage::default(),
        })
    }

    async fn length_at(&self, path: &str) -> u64 {
        self.gateway.stat(path).await.map_or(0, |status| bytes(&status))
    }

    /// Reserves space for a body of `length` bytes, if that is known, which becomes the object at `object`.
    /// If it is one part of that object, `part` is the path that it will get among the other parts.
    pub(crate) async fn reservation(
        &self,
        object: &ObjectPath,
        part: Option<&str>,
        length: Option<i64>,
    ) -> S3Result<Reservation> {
        let length = length.and_then(|length| u64::try_from(length).ok());
        let mut reservation = Reservation::new(self);
        if part.is_some() || length.is_none_or(|length| length > UNCHECKED_BYTES) {
            self.measure(&mut reservation, object, part).await.map_err(|error| s3_error_for(error, ""))?;
        }
        reservation.reserve(length.unwrap_or(0))?;
        Ok(reservation)
    }

    /// Fails if a quota has no room for the file `staged` under an object's key.
    pub(crate) async fn check_quota(&self, object: &ObjectPath, staged: &str) -> S3Result<()> {
        let mut reservation = Reservation::new(self);
        self.measure(&mut reservation, object, None).await.map_err(|error| s3_error_for(error, ""))?;
        reservation.check_quota(self.length_at(staged).await)
    }

    async fn measure(
        &self,
        reservation: &mut Reservation,
        object: &ObjectPath,
        part: Option<&str>,
    ) -> cairn_client::Result<()> {
        let home = self.root.home(&self.name);
        let old_part = async { Ok(if let Some(part) = part { self.length_at(part).await } else { 0 }) };
        let (staged, quotas, old_part) =
            tokio::try_join!(self.usage(home.clone()), self.quotas(&object.path), old_part)?;
        reservation.staged = staged.bytes.saturating_sub(old_part);
        // Publishing adds nothing to a quota that also covers the staged data.
        let free = |quota: &QuotaStatus| {
            let limit = quota.limits.bytes.filter(|_| quota.path.len() >= object.bucket.len())?;
            Some((limit.saturating_sub(quota.usage.bytes), limit))
        };
        let Some((free, limit)) = quotas.iter().filter_map(free).min() else { return Ok(()) };
        let other_parts = match part {
            Some(part) => {
                self.usage(crate::store::parent(part).to_owned()).await?.bytes.saturating_sub(old_part)
            }
            None => 0,
        };
        let keeps_replaced = self.versioning().is_some_and(|state| !state.is_suspended);
        let replaced = if keeps_replaced { 0 } else { self.length_at(&object.path).await };
        let free = free.saturating_add(replaced).saturating_sub(other_parts);
        reservation.quota = Some((free, limit));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_bodies_share_the_staging_limit_until_they_end() {
        let staging = Arc::new(Staging::new(100));
        let reservation = |user: &str| Reservation {
            staging: staging.clone(),
            user: user.into(),
            staged: 10,
            quota: None,
            reserved: 0,
        };
        let mut first = reservation("ann");
        let mut second = reservation("ann");
        let mut other = reservation("bob");
        first.reserve(50).and(second.reserve(40)).and(second.reserve(30)).and(other.reserve(90)).unwrap();
        assert_eq!(second.reserve(41).unwrap_err().code().as_str(), "QuotaExceeded");
        drop(first);
        second.reserve(90).unwrap();
        drop((second, other));
        assert!(staging.receiving().is_empty());
    }
}
