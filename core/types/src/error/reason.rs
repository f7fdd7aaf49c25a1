//! Typed reasons, which refine an error where its variant is too coarse to choose an errno, an exit code or a
//! retry.
//!
//! A [`Reason`] travels in its own field of the Protobuf error. The variants of [`MasterError`] are released
//! and cannot gain a field, so inside a process the reason is encoded as a fixed ending of the variant's
//! string. The endings are the ones that released programs parse and released masters send; never change
//! them. The ending of an invalid argument follows every path in the message, so a file name cannot change
//! the errno. Only this module knows them: the rest of a message may be reworded freely. Denied permissions
//! and invalid paths are identified by their whole text instead: see [`Denial`] and [`PathProblem`].

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use core::fmt::Display;

use super::{ClientError, Denial, MasterError, PathProblem};
use crate::id::Address;

/// Why a request failed, in more detail than the error's variant gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// A name or path exceeds its limit.
    NameTooLong,
    /// A rename would create descendants whose paths exceed the limit.
    DescendantPathTooLong,
    /// The caller must be root or the owner; permission bits are not enough.
    NotOwner,
    /// The target is in a snapshot, which is read-only.
    ReadOnlySnapshot,
    /// The directory cannot be deleted while it has snapshots.
    HasSnapshots,
    /// The file has the maximum number of hard links.
    TooManyLinks,
    /// The file would have too many extents, or be too long.
    TooManyExtents,
    /// The trash has no such entry.
    NotInTrash,
    /// The file's class is `scratch`, and the memory that held its data is gone.
    ScratchDataLost,
    /// Too few chunkservers can accept a chunk, because they are down or full.
    NotEnoughServers,
    /// This master is a follower; [`MasterError::leader`] names the leader.
    NotLeader,
    /// The change would exceed a directory's quota; [`MasterError::quota_violation`] has the details.
    QuotaExceeded,
    /// The master has no totals for this tree, so the caller must walk it.
    UsageUnknown,
    /// The master no longer knows whether it executed this request, so retrying it cannot succeed.
    OutcomeUnknown,
    /// The feed no longer has the events after this cursor, so the consumer must scan the directory again.
    CursorExpired,
    /// The standby has changes that its source lacks.
    StandbyDiverged,
    /// Another mirror process has claimed the standby, or an operator has promoted it.
    MirrorFenced,
    /// A promotion would make a standby writable that was never filled, or has lost data.
    StandbyIncomplete,
    /// A retention or a legal hold protects the version.
    VersionLocked,
    /// The bucket's versioning is in a state that rules out the request, or it is not versioned.
    VersioningState,
    /// The bucket does not have object lock.
    NoObjectLock,
}

/// For each reason of an invalid argument: its released ending, and the ending that is displayed instead.
const ENDINGS: [(Reason, &str, &str); 19] = [
    (Reason::CursorExpired, RESCAN_ADVICE, RESCAN_ADVICE),
    (Reason::StandbyDiverged, REWIND_ADVICE, REWIND_ADVICE),
    (Reason::MirrorFenced, FENCED, FENCED),
    (Reason::StandbyIncomplete, FORCE_ADVICE, FORCE_ADVICE),
    (Reason::QuotaExceeded, QUOTA_ADVICE, QUOTA_ADVICE),
    (Reason::UsageUnknown, ": its usage has not been counted", ": its usage has not been counted"),
    (
        Reason::DescendantPathTooLong,
        ", which nobody could name; choose a shorter one",
        "; choose a shorter destination",
    ),
    (Reason::ReadOnlySnapshot, ", which nobody changes", "; snapshots are read-only"),
    (
        Reason::ReadOnlySnapshot,
        ", which nobody changes; copy what you need of it",
        "; snapshots are read-only, so copy what you need",
    ),
    // Released mounts know only this reason for a change that no retry can store.
    (Reason::ReadOnlySnapshot, VERSIONED, VERSIONED),
    (Reason::VersionLocked, LOCKED, LOCKED),
    (Reason::VersioningState, STATE_ADVICE, STATE_ADVICE),
    (Reason::NoObjectLock, NO_LOCK, NO_LOCK),
    (
        Reason::HasSnapshots,
        "; `cairn rm --snapshots` deletes them, too",
        "; use `cairn rm --snapshots` to delete them too",
    ),
    (Reason::TooManyLinks, " names, and can't have more", " hard links, which is the maximum"),
    (
        Reason::TooManyExtents,
        " are possible: `cairn clean` joins them",
        " are possible: run `cairn compact` to defragment the file",
    ),
    (
        Reason::TooManyExtents,
        " are possible: store it anew, and change that",
        " are possible: rewrite the file",
    ),
    (Reason::TooManyExtents, TOO_LONG, TOO_LONG),
    (
        Reason::ScratchDataLost,
        " was in memory alone (class `scratch`), and is gone: the machines that had it were restarted",
        " is lost: its class is `scratch`, and the machines that held it in memory were restarted",
    ),
];
pub(super) const QUOTA_ADVICE: &str = "; delete something there, or ask for a higher quota";
const RESCAN_ADVICE: &str = "; take a new cursor, and then scan the directory again";
const REWIND_ADVICE: &str = "; `--rewind` keeps them in a snapshot, and continues";
const FORCE_ADVICE: &str = "; finish a cycle first, or use `cairn mirror promote --force`";
const VERSIONED: &str = "; only S3 requests can change a versioned bucket";
const LOCKED: &str = "; the version is protected by object lock";
const STATE_ADVICE: &str = "; `cairn admin s3-versioning` shows the bucket's state";
const NO_LOCK: &str = " has no object lock configuration";
const FENCED: &str = ": another mirror has taken over the standby, or it was promoted or moved";
const OUTCOME_UNKNOWN: &str = "the request is too old to tell whether it was executed";
const TOO_LONG: &str = " would be longer than 1 PiB, which is the maximum";
const IN_TRASH: &str = " in the trash";
const LEADER: (&str, &str) = ("the master at ", " leads");
/// How [`MasterError::NotEnoughServers`] is displayed when a client error quotes it as its cause.
const NOT_ENOUGH_SERVERS: &str = "not enough chunkservers: ";

impl MasterError {
    /// Returns an invalid-argument error whose message begins with `detail` and ends with the reason's
    /// explanation.
    #[doc(hidden)]
    pub fn invalid(reason: Reason, detail: impl Display) -> MasterError {
        MasterError::InvalidArgument(format!("{detail}{}", ending(reason)))
    }

    /// Returns the error for a change that would make a file too long.
    #[doc(hidden)]
    pub fn too_long(path: impl Display) -> MasterError {
        MasterError::InvalidArgument(format!("{path}{TOO_LONG}"))
    }

    /// Returns the error for a change that would bypass the history of a versioned bucket.
    #[doc(hidden)]
    pub fn versioned(detail: impl Display) -> MasterError {
        MasterError::InvalidArgument(format!("{detail}{VERSIONED}"))
    }

    /// Returns whether the change was rejected because it would bypass the history of a versioned bucket. Its
    /// reason is [`Reason::ReadOnlySnapshot`].
    pub fn is_versioned(&self) -> bool {
        matches!(self, MasterError::InvalidArgument(text) if text.ends_with(VERSIONED))
    }

    /// Returns the error for a path that has no entry in the trash.
    #[doc(hidden)]
    pub fn not_in_trash(path: impl Display) -> MasterError {
        MasterError::NotFound(format!("{path}{IN_TRASH}"))
    }

    /// Returns the error for a retry whose outcome the master has forgotten.
    #[doc(hidden)]
    pub fn outcome_unknown() -> MasterError {
        MasterError::Unavailable(OUTCOME_UNKNOWN.into())
    }

    /// Returns the typed reason, if the error has one.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            MasterError::InvalidArgument(text) => split_ending(text).map(|(_, reason, _)| reason),
            MasterError::InvalidPath { reason, .. } => PathProblem::reason_of(reason),
            MasterError::PermissionDenied { needs, .. } => Denial::reason_of(needs),
            MasterError::NotFound(path) => path.ends_with(IN_TRASH).then_some(Reason::NotInTrash),
            MasterError::NotEnoughServers { .. } => Some(Reason::NotEnoughServers),
            MasterError::Unavailable(text) if text == OUTCOME_UNKNOWN => Some(Reason::OutcomeUnknown),
            MasterError::Unavailable(_) => self.leader().map(|_| Reason::NotLeader),
            _ => None,
        }
    }

    /// Returns the leader's address, if a follower named it when it rejected the request.
    pub fn leader(&self) -> Option<Address> {
        let MasterError::Unavailable(text) = self else { return None };
        let address = text.strip_prefix(LEADER.0)?.strip_suffix(LEADER.1)?;
        (!address.is_empty() && !address.contains(' ')).then(|| Address::new(address))
    }

    /// Returns whether the file's data was lost with the memory that held it.
    pub fn is_lost_scratch(&self) -> bool {
        self.reason() == Some(Reason::ScratchDataLost)
    }

    /// Applies the typed fields of a received error. They take precedence over its wording.
    pub(crate) fn with_reason(mut self, reason: Reason, leader: Option<&str>) -> MasterError {
        if self.reason() == Some(reason) {
            return self;
        }
        match (&mut self, reason, leader) {
            (MasterError::InvalidArgument(text), ..) => text.push_str(ending(reason)),
            (MasterError::InvalidPath { reason: text, .. }, Reason::NameTooLong, _) => {
                text.push_str(" (longer than the limit)");
            }
            (MasterError::PermissionDenied { needs, .. }, Reason::NotOwner, _) => {
                needs.push_str(" (ownership)")
            }
            (MasterError::NotFound(path), Reason::NotInTrash, _) => path.push_str(IN_TRASH),
            (MasterError::Unavailable(text), Reason::NotLeader, Some(leader)) => *text = redirect(leader),
            (MasterError::Unavailable(text), Reason::OutcomeUnknown, _) => *text = OUTCOME_UNKNOWN.into(),
            _ => {}
        }
        self
    }
}

impl ClientError {
    /// Converts a master's final error. An unknown outcome becomes a timeout, because callers take any other
    /// error to mean that nothing has changed.
    #[doc(hidden)]
    pub fn from_response(error: MasterError) -> ClientError {
        match error.reason() {
            Some(Reason::OutcomeUnknown) => {
                ClientError::Timeout(format!("{OUTCOME_UNKNOWN}; check its effect before you repeat it"))
            }
            _ => ClientError::Master(error),
        }
    }

    /// Returns the typed reason of the error, or of the error that made the client give up.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            ClientError::Master(error) => error.reason(),
            ClientError::Timeout(cause) if cause.starts_with(OUTCOME_UNKNOWN) => Some(Reason::OutcomeUnknown),
            ClientError::Timeout(cause) | ClientError::WriteRefused(cause) => {
                cause.contains(NOT_ENOUGH_SERVERS).then_some(Reason::NotEnoughServers)
            }
            _ => None,
        }
    }
}

/// Returns the text with which a follower redirects a client to the leader.
pub fn redirect(leader: impl Display) -> String {
    format!("{}{leader}{}", LEADER.0, LEADER.1)
}

/// Returns the message of an invalid argument as it is shown to users.
pub(super) fn displayed(text: &str) -> Cow<'_, str> {
    match split_ending(text) {
        Some((_, Reason::QuotaExceeded, _)) => text.into(),
        Some((detail, _, ending)) => format!("invalid argument: {detail}{ending}").into(),
        None => format!("invalid argument: {text}").into(),
    }
}

fn ending(reason: Reason) -> &'static str {
    ENDINGS.iter().find(|entry| entry.0 == reason).map_or("", |entry| entry.1)
}

fn split_ending(text: &str) -> Option<(&str, Reason, &'static str)> {
    ENDINGS.iter().find_map(|&(reason, released, shown)| Some((text.strip_suffix(released)?, reason, shown)))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn path_that_quotes_an_ending_does_not_change_the_reason() {
        for (reason, ..) in ENDINGS {
            for (_, other, _) in ENDINGS {
                assert_eq!(MasterError::invalid(reason, format!("/a{other}")).reason(), Some(reason));
                assert_eq!(MasterError::InvalidArgument(format!("/a{other}: bad mode")).reason(), None);
            }
        }
    }

    #[test]
    fn released_wording_is_kept_in_the_variant_but_not_displayed() {
        let error = MasterError::invalid(Reason::TooManyLinks, "file-7 has 1000");
        assert_eq!(error, MasterError::InvalidArgument("file-7 has 1000 names, and can't have more".into()));
        assert_eq!(error.to_string(), "invalid argument: file-7 has 1000 hard links, which is the maximum");
    }

    #[test]
    fn received_reason_wins_over_unknown_wording() {
        let text = || String::from("reworded");
        for (error, reason) in [
            (MasterError::InvalidArgument(text()), Reason::HasSnapshots),
            (MasterError::InvalidPath { path: text(), reason: text() }, Reason::NameTooLong),
            (MasterError::PermissionDenied { path: text(), needs: text() }, Reason::NotOwner),
            (MasterError::NotFound(text()), Reason::NotInTrash),
            (MasterError::Unavailable(text()), Reason::NotLeader),
            (MasterError::Unavailable(text()), Reason::OutcomeUnknown),
        ] {
            assert_eq!(error.reason(), None);
            assert_eq!(error.with_reason(reason, Some("b:1")).reason(), Some(reason));
        }
    }

    #[test]
    fn write_that_gives_up_keeps_the_reason_of_its_cause() {
        let cause = MasterError::NotEnoughServers { needed: 2, live: 0 };
        assert_eq!(ClientError::WriteRefused(cause.to_string()).reason(), Some(Reason::NotEnoughServers));
    }
}
