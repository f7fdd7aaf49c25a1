//! Creation modes: the mode that a program requests for a new file, together with its umask.
//!
//! Only the master knows whether the parent has a default ACL, under which the umask does not apply, so a
//! request must carry both. The released requests and log records have a single `u16` for the mode and cannot
//! gain a field. A value above `0o7777` in that field therefore encodes both. On the wire they are separate,
//! and a master of an earlier release sees only the masked mode.

use alloc::vec::Vec;

use super::{DelegatedChange, Edit, MasterRequest};

const MODE_BITS: u16 = 0o7777;
/// The number of group and other bits. Each is a base-3 digit: clear, set, or set but masked.
const DIGITS: u16 = 6;
const DIGIT_COMBINATIONS: u16 = 3u16.pow(DIGITS as u32);
/// The values of the top four bits that encodings use. The file types of a regular file, a directory and a
/// symbolic link are left out, so that a `st_mode` that is passed by mistake stays invalid.
const PREFIXES: [u16; 12] = [1, 2, 3, 5, 6, 7, 9, 11, 12, 13, 14, 15];
/// The top seven bits of the mode of an overwrite. No other encoding has them.
const OVERWRITE: u16 = 0o174_000;

/// The mode of a file or directory that is about to be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreationMode {
    /// The mode that applies under a default ACL.
    pub unmasked: u16,
    /// The mode that applies otherwise.
    pub masked: u16,
}

impl CreationMode {
    /// Returns the value for the `mode` field of a request that creates a file or directory. Bits of `mode`
    /// above `0o7777` are ignored. The owner bits of `umask` apply even under a default ACL.
    pub const fn encode(mode: u16, umask: u16) -> u16 {
        let mode = mode & MODE_BITS & !(umask & 0o700);
        let removed = mode & umask & 0o077;
        if removed == 0 {
            return mode;
        }
        let mut code = mode >> DIGITS;
        let mut bit = DIGITS;
        while bit > 0 {
            bit -= 1;
            code = code * 3 + (mode >> bit & 1) + (removed >> bit & 1);
        }
        PREFIXES[(code >> 12) as usize] << 12 | code & MODE_BITS
    }

    /// Returns the `mode` with which an upload or a copy replaces a file as `open` with `O_TRUNC` would: it
    /// needs write permission on that file instead of its directory, and keeps the owner, group, permission
    /// bits, ACL and extended attributes. If there is no such file, the new one gets `permissions` with a
    /// umask of 022. Masters reject this mode below feature level 8.
    pub const fn overwrite(permissions: u16) -> u16 {
        OVERWRITE | permissions & 0o777
    }

    /// If `field` comes from [`CreationMode::overwrite`], returns the encoded mode for a new file.
    pub fn of_overwrite(field: u16) -> Option<u16> {
        (field & !0o777 == OVERWRITE).then(|| CreationMode::encode(field & 0o777, 0o022))
    }

    /// Decodes the `mode` field of a request. Returns `None` if it is invalid.
    pub fn decode(field: u16) -> Option<CreationMode> {
        if field <= MODE_BITS {
            return Some(CreationMode { unmasked: field, masked: field });
        }
        let prefix = PREFIXES.iter().position(|prefix| *prefix == field >> 12)? as u16;
        let code = prefix << 12 | field & MODE_BITS;
        let mut unmasked = (code / DIGIT_COMBINATIONS) << DIGITS;
        let mut removed = 0;
        for bit in 0..DIGITS {
            let digit = code / 3u16.pow(bit.into()) % 3;
            unmasked |= u16::from(digit > 0) << bit;
            removed |= u16::from(digit == 2) << bit;
        }
        let is_valid = removed != 0 && unmasked <= MODE_BITS;
        is_valid.then_some(CreationMode { unmasked, masked: unmasked & !removed })
    }

    /// Returns the mode that `field` gives without a default ACL. An invalid value is returned unchanged.
    pub fn masked(field: u16) -> u16 {
        CreationMode::decode(field).map_or(field, |mode| mode.masked)
    }

    /// Returns the bits that the umask removes.
    pub fn umask(self) -> u16 {
        self.unmasked & !self.masked
    }
}

/// Collects the creation modes of a request, by shared or by mutable reference.
macro_rules! creation_modes {
    ($request:expr, $iter:ident) => {
        match $request {
            MasterRequest::Mkdir { mode, .. }
            | MasterRequest::Concat { mode, .. }
            | MasterRequest::BeginUpload { mode, .. }
            | MasterRequest::CreateFile { mode, .. }
            | MasterRequest::OpenStream { mode, .. }
            | MasterRequest::CheckCreate { mode, .. }
            | MasterRequest::MakeNode { mode, .. }
            | MasterRequest::PublishLocked { mode, .. }
            | MasterRequest::PublishNew { mode, .. } => Vec::from([mode]),
            MasterRequest::Edit { edits, .. } => edits
                .$iter()
                .filter_map(|edit| {
                    if let Edit::Make { mode, .. } | Edit::Publish { mode, .. } = edit {
                        Some(mode)
                    } else {
                        None
                    }
                })
                .collect(),
            MasterRequest::Changes { steps, .. } => steps
                .$iter()
                .filter_map(|super::Step { change, .. }| match change {
                    DelegatedChange::Borrow { mode, .. } | DelegatedChange::Make { mode, .. } => Some(mode),
                    _ => None,
                })
                .collect(),
            _ => Vec::new(),
        }
    };
}

impl MasterRequest {
    /// Returns the modes of the files and directories that the request creates, in order.
    pub(crate) fn creation_modes(&self) -> Vec<&u16> {
        creation_modes!(self, iter)
    }

    pub(crate) fn creation_modes_mut(&mut self) -> Vec<&mut u16> {
        creation_modes!(self, iter_mut)
    }

    /// Applies the umask to every creation mode.
    #[doc(hidden)]
    pub fn apply_umasks(&mut self) {
        self.creation_modes_mut().into_iter().for_each(|mode| *mode = CreationMode::masked(*mode));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mode_and_umask_is_recovered() {
        for (mode, umask) in (0..=0o7777).flat_map(|mode| (0..=0o177).map(move |umask| (mode, umask))) {
            let expected = CreationMode { unmasked: mode & !(umask & 0o700), masked: mode & !umask };
            assert_eq!(CreationMode::decode(CreationMode::encode(mode, umask)), Some(expected));
        }
    }

    #[test]
    fn every_valid_field_has_one_encoding() {
        for field in 0..=u16::MAX {
            if let Some(mode) = CreationMode::decode(field) {
                assert_eq!(CreationMode::encode(mode.unmasked, mode.umask()), field);
                assert_eq!(CreationMode::of_overwrite(field), None);
            }
        }
    }

    #[test]
    fn mode_with_a_file_type_is_invalid() {
        for field in [0o10000, 0o100644, 0o040755, 0o120777, u16::MAX] {
            assert_eq!(CreationMode::decode(field), None);
        }
    }
}
