//! Protobuf conversions of standbys.

use super::{ConvertError, Wire, record, required, variants};
use crate::message::{ChangedNode, MirrorCycle, MirrorProgress, StandbyAction, StandbyStatus};
use crate::wire::proto;

record!(MirrorProgress = proto::MirrorProgress { finished_path, entries, bytes });
record!(MirrorCycle = proto::MirrorCycle { base, next, began, progress });
record!(
    StandbyStatus = proto::StandbyStatus {
        path,
        directory,
        published,
        as_of,
        lag_ms,
        token,
        cycle,
        is_unfilled,
        sources
    }
);
record!(ChangedNode = proto::ChangedNode { old_path, new_path, linked_file, keeps_content });

variants! {
    StandbyAction = proto::StandbyAction, proto::standby_action::Body;
    unit Create, Demote, Claim, Promote, PromoteIfComplete;
    value Mark;
    Begin(proto::standby_action::Begin) { base, next, rewind }
    Commit(proto::standby_action::Commit) { bytes, files, directories }
    SetOrigin(proto::standby_action::SetOrigin) { age_ms, sources }
}
