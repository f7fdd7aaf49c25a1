//! Converts the master's errors, with their typed reasons, to and from Protobuf.

use alloc::string::ToString;

use super::{ConvertError, Wire, plain_enum, required, variants};
use crate::error::{MasterError, Reason};
use crate::wire::proto;

plain_enum!(
    Reason = proto::ErrorReason {
        NameTooLong,
        DescendantPathTooLong,
        NotOwner,
        ReadOnlySnapshot,
        HasSnapshots,
        TooManyLinks,
        TooManyExtents,
        NotInTrash,
        ScratchDataLost,
        NotEnoughServers,
        NotLeader,
        QuotaExceeded,
        UsageUnknown,
        OutcomeUnknown,
        CursorExpired,
        StandbyDiverged,
        MirrorFenced,
        StandbyIncomplete,
        VersionLocked,
        VersioningState,
        NoObjectLock
    }
);

/// The part of the message that every release understands.
struct ErrorBody {
    body: Option<proto::master_error::Body>,
}

variants! {
    MasterError = ErrorBody, proto::master_error::Body;
    unit ;
    value NotFound, Changed, AlreadyExists, NotADirectory, IsADirectory, NotEmpty, InvalidArgument, ChunkNotOpen, UploadGone,
        Unavailable, Busy, Protocol, Outdated, NotAdmitted, Behind;
    PermissionDenied(proto::master_error::PermissionDenied) { path, needs }
    InvalidPath(proto::master_error::InvalidPath) { path, reason }
    NotEnoughServers(proto::master_error::NotEnoughServers) { needed, live }
    Taken(proto::master_error::Taken) { path, term }
    QuorumLost(proto::master_error::QuorumLost) { chunk, needed, answered }
}

impl Wire<proto::MasterError> for MasterError {
    fn to_proto(&self) -> proto::MasterError {
        let ErrorBody { body } = Wire::to_proto(self);
        let reason = self.reason().map_or(0, |reason| reason.to_proto());
        proto::MasterError { body, reason, leader: self.leader().map(|leader| leader.to_string()) }
    }

    fn from_proto(proto: proto::MasterError, field: &'static str) -> Result<Self, ConvertError> {
        let error: MasterError = Wire::from_proto(ErrorBody { body: proto.body }, field)?;
        Ok(match Reason::from_proto(proto.reason, field) {
            Ok(reason) => error.with_reason(reason, proto.leader.as_deref()),
            // The sender is of an earlier or a later release.
            Err(_) => error,
        })
    }
}

required!(MasterError = proto::MasterError);

#[cfg(test)]
mod tests {
    use super::*;

    fn received(reason: i32) -> MasterError {
        let body = Some(proto::master_error::Body::InvalidArgument("reworded".into()));
        Wire::from_proto(proto::MasterError { body, reason, leader: None }, "error").unwrap()
    }

    #[test]
    fn reason_is_sent_and_does_not_depend_on_the_wording() {
        let sent: proto::MasterError = MasterError::invalid(Reason::HasSnapshots, "/a").to_proto();
        assert_eq!(sent.reason(), proto::ErrorReason::HasSnapshots);
        assert_eq!(received(sent.reason).reason(), Some(Reason::HasSnapshots));
    }

    #[test]
    fn unknown_reason_is_ignored() {
        assert_eq!(received(999), MasterError::InvalidArgument("reworded".into()));
    }
}
