//! Compares what the master reports about usage and quotas with the model (invariants 65 and 67).

use cairn_core::error::{ClientError, Reason};
use cairn_core::message::{Capacity, MasterReply, MasterRequest, QuotaLimits};

use super::PosixUser;
use crate::operation::Outcome;
use crate::perform::{Caller, master, unexpected};
use crate::posix::Limits;
use crate::posix::compare::{CheckError, CheckResult, expect_exists, violation};
use crate::posix::state::Totals;

impl Limits {
    pub(super) fn to_protocol(self) -> QuotaLimits {
        QuotaLimits { bytes: self.bytes, inodes: self.inodes, snapshots: self.snapshots }
    }
}

impl PosixUser {
    /// Asks what `du`, `quota list` and `df` ask.
    pub(super) async fn compare_usage(&self, client: &impl Caller, directory: &str) -> CheckResult<Outcome> {
        let Some(status) = self.stat(client, directory).await?.filter(|status| status.directory) else {
            return Ok(Outcome::Done);
        };
        let (top, path) = (self.working_directory(), &status.path);
        let failed = |request_name, reply| Err(CheckError::Failed(unexpected(request_name, &reply)));
        let usage = match master(client, MasterRequest::Usage { path: path.clone() }).await {
            Err(ClientError::Master(error)) if error.reason() == Some(Reason::UsageUnknown) => {
                return Ok(Outcome::Refused(error));
            }
            answer => match expect_exists(path, answer)? {
                MasterReply::Usage(usage) => usage,
                other => return failed("Usage", other),
            },
        };
        let found = Totals { bytes: usage.bytes, files: usage.files, directories: usage.directories };
        // An incomplete reply may count too few bytes, but never too many.
        let differs = |expected: &Totals| {
            let bytes = if usage.incomplete { found.bytes.max(expected.bytes) } else { found.bytes };
            *expected != Totals { bytes, ..found }
        };
        if let Some(expected) = self.state.totals(directory).filter(differs) {
            return violation(path, format!("its usage is {found:?}, expected {expected:?}"));
        }

        let is_above = |(above, _): &(&str, _)| format!("{directory}/").starts_with(&format!("{above}/"));
        let mut applicable: Vec<_> = self.state.quotas().filter(is_above).collect();
        applicable.reverse();
        let request = MasterRequest::ListQuotas { path: Some(path.clone()), after: None };
        let listed = match expect_exists(path, master(client, request).await)? {
            MasterReply::Quotas { quotas, .. } => quotas,
            other => return failed("ListQuotas", other),
        };
        let expected =
            applicable.iter().map(|(above, quota)| (format!("{top}{above}"), quota.limits.to_protocol()));
        if !listed.iter().map(|quota| (quota.path.clone(), quota.limits)).eq(expected) {
            return violation(path, format!("its quotas are {listed:?}, expected {applicable:?}"));
        }

        let inodes = match expect_exists(
            path,
            master(client, MasterRequest::StatFileSystem { file: status.node }).await,
        )? {
            MasterReply::FileSystem(status) => status.inodes,
            other => return failed("StatFileSystem", other),
        };
        let free =
            listed.iter().filter_map(|quota| Some(quota.limits.inodes?.saturating_sub(quota.usage.inodes())));
        let expected = free.min();
        if inodes.as_ref().map(Capacity::free) != expected {
            return violation(path, format!("`df` shows {inodes:?}, expected {expected:?} free inodes"));
        }
        Ok(Outcome::Done)
    }
}
