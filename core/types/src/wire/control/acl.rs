//! Protobuf conversions of access control lists and creation modes.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::{ConvertError, Wire, record, required};
use crate::access::acl::{Acl, ExtendedAcl};
use crate::message::{CreationMode, MasterRequest, NodeAcls};
use crate::wire::proto;

record!(ExtendedAcl = proto::ExtendedAcl { group, users, groups });
record!(Acl = proto::Acl { mode, extended });
record!(NodeAcls = proto::NodeAcls { access, default });

impl Wire<Vec<proto::AclEntry>> for BTreeMap<String, u8> {
    fn to_proto(&self) -> Vec<proto::AclEntry> {
        self.iter()
            .map(|(name, bits)| proto::AclEntry { name: name.clone(), permissions: bits.to_proto() })
            .collect()
    }

    fn from_proto(proto: Vec<proto::AclEntry>, field: &'static str) -> Result<Self, ConvertError> {
        if proto.len() > <Self as Wire<Vec<proto::AclEntry>>>::MAX_LIST_LEN {
            return Err(ConvertError::TooLong { field, length: proto.len() });
        }
        let mut entries = BTreeMap::new();
        for entry in proto {
            if entries
                .insert(Wire::from_proto(entry.name, field)?, Wire::from_proto(entry.permissions, field)?)
                .is_some()
            {
                return Err(ConvertError::Inconsistent(field));
            }
        }
        Ok(entries)
    }
}

/// Returns the request with masked creation modes, and the umask of each. There are no umasks if all are 0.
pub(super) fn split_umasks(request: &MasterRequest) -> (Cow<'_, MasterRequest>, Vec<u32>) {
    let umask = |mode: &u16| CreationMode::decode(*mode).map_or(0, |mode| u32::from(mode.umask()));
    let umasks: Vec<u32> = request.creation_modes().into_iter().map(umask).collect();
    if umasks.iter().all(|umask| *umask == 0) {
        return (Cow::Borrowed(request), Vec::new());
    }
    let mut masked = request.clone();
    masked.apply_umasks();
    (Cow::Owned(masked), umasks)
}

/// The inverse of [`split_umasks`].
pub(super) fn join_umasks(request: &mut MasterRequest, umasks: &[u32]) -> Result<(), ConvertError> {
    let modes = request.creation_modes_mut();
    if !umasks.is_empty() && umasks.len() != modes.len() {
        return Err(ConvertError::Inconsistent("masked_bits"));
    }
    for (mode, umask) in modes.into_iter().zip(umasks.iter().copied().chain(core::iter::repeat(0))) {
        if umask > 0o077 || u32::from(*mode) & umask != 0 {
            return Err(ConvertError::OutOfRange { field: "masked_bits", value: umask.into() });
        }
        if *mode <= 0o7777 {
            *mode = CreationMode::encode(*mode | umask as u16, umask as u16);
        } else if umask != 0 || CreationMode::decode(*mode).is_some() {
            // The master explains other invalid modes, but would take this one for an encoding.
            return Err(ConvertError::OutOfRange { field: "mode", value: (*mode).into() });
        }
    }
    Ok(())
}
