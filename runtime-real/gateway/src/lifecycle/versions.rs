//! The part of a pass that is specific to versioned buckets: noncurrent versions and lone delete markers.

use cairn_client::{
    FileStatus, MasterError, Reason, RemoveIf, VersionAction, VersionChange, VersionId, VersionOutcome,
};
use s3s::S3Result;
use serde::{Deserialize, Serialize};

use super::pass::{BATCH, Found, Scan};
use super::progress::Pass;
use super::rules::Rule;
use crate::errors::s3_error_for;
use crate::objects::listing::{History, ListQuery, Listed, list};
use crate::responses::bytes;
use crate::versions::listing::WithHistory;
use crate::versions::version_of;

/// What a pass knows of the versions of a key that it has examined. A cursor within a key has this after the
/// key and a line feed, which no key contains.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Examined {
    /// The sequence number of the last one, and when it was created.
    sequence: u64,
    created_ms: u64,
    /// The number of noncurrent ones, without delete markers.
    noncurrent: u64,
}

fn is_locked(status: &FileStatus, now_ms: u64) -> bool {
    let lock = version_of(status).lock;
    lock.has_legal_hold || lock.retention.is_some_and(|retention| retention.until.0 > now_ms)
}

impl<'a> Scan<'a> {
    /// Like [`Scan::next_batch`], in a versioned bucket.
    pub(super) async fn next_versions(
        &self,
        cursor: &str,
        now_ms: u64,
        pass: &mut Pass,
    ) -> S3Result<(Vec<Found<'a>>, Option<String>)> {
        let (after, examined) = cursor.split_once('\n').unwrap_or((cursor, ""));
        let mut last_key = after.to_owned();
        let mut examined: Option<Examined> = serde_json::from_str(examined).ok();
        let after_version = examined.map(|examined| VersionId(examined.sequence));
        let top = self.top();
        let root = self.owner.to_root();
        let mut due = Vec::new();
        let mut capacity = BATCH;
        for prefix in self.prefixes_from(after) {
            let query = ListQuery {
                prefix: prefix.into(),
                delimiter: None,
                after: after.into(),
                // The entry after the batch shows whether its last one is a lone marker.
                limit: capacity + 1,
                history: History::Listed { after: after_version },
            };
            let (listed, _) = list(&WithHistory::new(&root, &top, &query), &top, &query, usize::MAX).await?;
            for (at, entry) in listed.iter().enumerate().take(capacity) {
                let Listed::Object(key, status) = entry else { continue };
                let version = version_of(status);
                let newer = examined.filter(|_| *key == last_key);
                pass.scanned += 1;
                let is_last = listed.get(at + 1).is_none_or(|next| next.key() != key);
                match self.due_version(key, status, newer, is_last).filter(|(at, ..)| *at <= now_ms) {
                    Some((_, _, Some(_))) if is_locked(status, now_ms) => pass.skipped += 1,
                    Some((_, rule, removal)) => {
                        due.push(self.found(key.clone(), *status.clone(), rule, removal))
                    }
                    None => {}
                }
                let counts = !version.is_latest && !version.is_marker;
                let noncurrent = newer.map_or(0, |newer| newer.noncurrent) + u64::from(counts);
                let this = Examined { sequence: version.sequence, created_ms: status.modified.0, noncurrent };
                examined = (!is_last).then_some(this);
                last_key.clone_from(key);
            }
            if listed.len() >= capacity {
                let within = examined.and_then(|examined| serde_json::to_string(&examined).ok());
                return Ok((
                    due,
                    Some(within.map_or(last_key.clone(), |text| format!("{last_key}\n{text}"))),
                ));
            }
            capacity -= listed.len();
        }
        Ok((due, None))
    }

    /// Returns when a version is due, by which rule, and under which condition it is removed. Without one, it
    /// is current and gets a delete marker.
    fn due_version(
        &self,
        key: &str,
        status: &FileStatus,
        newer: Option<Examined>,
        is_last: bool,
    ) -> Option<(u64, &'a Rule, Option<RemoveIf>)> {
        let version = version_of(status);
        let (expiry, condition) = if status.directory || version.is_latest && !version.is_marker {
            (self.rules.expiry(key, status, self.day_ms), None)
        } else if version.is_latest {
            (
                self.rules.marker_expiry(key, status, self.day_ms).filter(|_| is_last),
                Some(RemoveIf::LoneMarker),
            )
        } else {
            let newer = newer?;
            // A marker is in the history from its creation, so only its successor tells when it was replaced.
            let since_ms =
                status.changed_at().to_ms().0.max(if version.is_marker { newer.created_ms } else { 0 });
            let expiry = self.rules.noncurrent_expiry(key, status, since_ms, newer.noncurrent, self.day_ms);
            (expiry, Some(RemoveIf::Noncurrent))
        };
        expiry.map(|(at, rule)| (at, rule, condition))
    }

    /// Removes versions, unless they have changed their place or have been locked since they were listed.
    pub(super) async fn remove_versions(&self, due: Vec<Found<'_>>, pass: &mut Pass) -> S3Result<()> {
        let change = |found: &Found<'_>| {
            let version = version_of(&found.status).id();
            let action =
                VersionAction::Remove { version, condition: found.removal?, bypasses_governance: false };
            Some(VersionChange { key: found.key.clone(), action })
        };
        let changes = due.iter().filter_map(change).collect();
        let outcomes = self.owner.to_root().change_versions(&self.top(), changes).await;
        for (found, outcome) in due.iter().zip(outcomes.map_err(|error| s3_error_for(error, ""))?) {
            match outcome {
                VersionOutcome::Done { .. } => {
                    pass.expired += 1;
                    pass.expired_bytes += bytes(&found.status);
                }
                VersionOutcome::Absent | VersionOutcome::Refused(MasterError::Changed(_)) => {
                    pass.skipped += 1
                }
                VersionOutcome::Refused(error) if error.reason() == Some(Reason::VersionLocked) => {
                    pass.skipped += 1;
                }
                VersionOutcome::Refused(error) => {
                    pass.fail(&found.key, s3_error_for(error.into(), "").message().unwrap_or(""));
                }
            }
        }
        Ok(())
    }
}
