//! The causes of [`MasterError::PermissionDenied`] and [`MasterError::InvalidPath`], with the reason and text
//! of each.
//!
//! Those variants are released and hold only a text, which identifies the cause. Never change the text of a
//! row: the catalog stores rejections, so all releases must derive the same bytes from one log, and released
//! mounts choose the errno from it. To reword a message, give its row a `displayed` text.

use alloc::string::String;

use super::{MasterError, Reason};

macro_rules! causes {
    ($(#[$doc:meta])* $name:ident: $($cause:ident => ($reason:expr, $text:literal) $(displayed $displayed:literal)?;)*) => {
        $(#[$doc])*
        #[doc(hidden)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($cause,)*
        }

        impl $name {
            const ALL: &[$name] = &[$($name::$cause),*];

            fn reason(self) -> Option<Reason> {
                match self {
                    $($name::$cause => $reason,)*
                }
            }

            fn text(self) -> &'static str {
                match self {
                    $($name::$cause => $text,)*
                }
            }

            fn from_text(text: &str) -> Option<$name> {
                Self::ALL.iter().copied().find(|cause| cause.text() == text)
            }

            pub(super) fn reason_of(text: &str) -> Option<Reason> {
                Self::from_text(text).map_or_else(|| Self::guess_reason(text), Self::reason)
            }

            /// Returns the wording that users see for the text of an error.
            pub fn displayed(text: &str) -> &str {
                match Self::from_text(text) {
                    $($(Some($name::$cause) => $displayed,)?)*
                    _ => text,
                }
            }
        }
    };
}

causes! {
    /// Why a caller was denied permission. The text names what the caller needs.
    Denial:
    Read => (None, "read permission");
    Write => (None, "write permission");
    Search => (None, "search permission");
    WriteAndSearch => (None, "write and search permission");
    OpenReadOnlyFile => (None, "the right to write")
        displayed "write permission";
    Ownership => (Some(Reason::NotOwner), "ownership");
    StickyDirectory => (Some(Reason::NotOwner), "ownership, since its directory is sticky");
    ChangeGroup => (Some(Reason::NotOwner), "ownership and membership of the new group");
    ChangeGroupBeforeLevel7 => (None, "membership of the new group");
    DirectoryHardLink => (Some(Reason::NotOwner), "ownership of something else: a directory has one name")
        displayed "a file: a directory cannot have hard links";
    ProtectedHardLink => (Some(Reason::NotOwner), "ownership of the file to link, or read and write permission on a regular file without set-ID bits");
    DeleteSnapshots => (Some(Reason::NotOwner), "ownership, to delete its snapshots");
    ForeignTrashEntry => (Some(Reason::NotOwner), "to be who deleted it, or its owner")
        displayed "ownership, or the identity of the user who deleted it";
    ForeignUpload => (None, "to be who began the upload")
        displayed "the identity of the user who began the upload";
    ForeignPack => (None, "to be who began the pack")
        displayed "the identity of the user who began the pack";
    Root => (Some(Reason::NotOwner), "root");
    ChangeOwner => (Some(Reason::NotOwner), "root, to give it to another user")
        displayed "root, to change the owner";
    CreateDevice => (Some(Reason::NotOwner), "root, to create a device node");
    SetQuota => (Some(Reason::NotOwner), "root, to change a quota");
    RestoreForeignFiles => (Some(Reason::NotOwner), "root, since what belongs to other users would change")
        displayed "root, because the restore would change files of other users";
    ListAllPaths => (Some(Reason::NotOwner), "root, since paths of all users are told")
        displayed "root, because the response contains the paths of all users";
    Drain => (Some(Reason::NotOwner), "root, to take a chunkserver away")
        displayed "root, to drain a chunkserver";
    ChangeMasters => (Some(Reason::NotOwner), "root, to change which there are")
        displayed "root, to add or remove a master";
    Invite => (Some(Reason::NotOwner), "root, to invite somebody")
        displayed "root, to create an invitation";
    Revoke => (Some(Reason::NotOwner), "root, to revoke one")
        displayed "root, to revoke a user or server";
    NoCertificate => (None, "a client certificate, because the cluster is secure; ask its administrator for an invitation, then run `cairn join`");
    ReadFeed => (None, "membership of the feed's group, or root");
    ReadAndSearch => (None, "read and search permission");
}

causes! {
    /// Why a path is invalid.
    PathProblem:
    Relative => (None, "it must begin with /");
    EmptyComponent => (None, "it has an empty component (two slashes in a row or one at the end)");
    Dot => (None, ". is not resolved here")
        displayed "it has a . component";
    DotDot => (None, ".. is not resolved here")
        displayed "it has a .. component";
    PathTooLong => (Some(Reason::NameTooLong), "it is longer than 4096 bytes");
    NameTooLong => (Some(Reason::NameTooLong), "name is longer than 255 bytes");
    ControlCharacter => (None, "it has a control character");
    EscapedNameBeforeLevel7 => (None, "a name must be UTF-8 without control characters until all masters are upgraded");
    ReservedForHistory => (None, "a versioned bucket reserves the names that begin with .cairn-version");
    TooDeepForHistory => (Some(Reason::NameTooLong), "it is longer than the 100 components that a versioned bucket allows");
}

impl Denial {
    /// The fallback for a text that only a master of another release sends.
    fn guess_reason(text: &str) -> Option<Reason> {
        (text.contains("owner") || text.starts_with("root")).then_some(Reason::NotOwner)
    }
}

impl PathProblem {
    /// The fallback for a text that only a master of another release sends.
    fn guess_reason(text: &str) -> Option<Reason> {
        text.contains("longer").then_some(Reason::NameTooLong)
    }
}

impl MasterError {
    #[doc(hidden)]
    pub fn denied(path: impl Into<String>, denial: Denial) -> MasterError {
        MasterError::PermissionDenied { path: path.into(), needs: denial.text().into() }
    }

    #[doc(hidden)]
    pub fn invalid_path(path: impl Into<String>, problem: PathProblem) -> MasterError {
        MasterError::InvalidPath { path: path.into(), reason: problem.text().into() }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    use super::*;
    use crate::config::{MAX_NAME_BYTES, MAX_PATH_BYTES};
    use crate::id::RequestId;
    use crate::message::Message;
    use crate::wire::control::{decode_reply, encode_reply};

    /// How releases 0.1.0 and 0.2.0 choose `EPERM` over `EACCES`, and `ENAMETOOLONG` over `EINVAL`.
    fn reason_in_released_mount(error: &MasterError) -> Option<Reason> {
        match error {
            MasterError::InvalidPath { reason, .. } if reason.contains("longer") => Some(Reason::NameTooLong),
            MasterError::PermissionDenied { needs, .. }
                if needs.contains("owner") || needs.starts_with("root") =>
            {
                Some(Reason::NotOwner)
            }
            _ => None,
        }
    }

    fn rows() -> impl Iterator<Item = (MasterError, Option<Reason>)> {
        let path = "/owner/longer";
        let denials =
            Denial::ALL.iter().map(move |denial| (MasterError::denied(path, *denial), denial.reason()));
        let problems = PathProblem::ALL.iter();
        denials
            .chain(problems.map(move |problem| (MasterError::invalid_path(path, *problem), problem.reason())))
    }

    #[test]
    fn current_and_released_parsers_find_the_reason_of_every_row() {
        for (error, reason) in rows() {
            assert_eq!(error.reason(), reason, "{error:?}");
            assert_eq!(reason_in_released_mount(&error), reason, "{error:?}");
        }
    }

    #[test]
    fn every_row_has_its_own_text() {
        assert!(Denial::ALL.iter().all(|denial| Denial::from_text(denial.text()) == Some(*denial)));
        assert!(
            PathProblem::ALL.iter().all(|problem| PathProblem::from_text(problem.text()) == Some(*problem))
        );
    }

    #[test]
    fn every_row_survives_the_wire_unchanged() {
        for (error, _) in rows() {
            let decoded = decode_reply(&encode_reply(RequestId(1), &Err(error.clone())));
            let Ok(Message::MasterReply { result, .. }) = decoded else { panic!("{decoded:?}") };
            assert_eq!(result, Err(error));
        }
    }

    /// Add new rows at the end of their table, so that this test covers only the existing ones.
    #[test]
    fn stored_texts_never_change() {
        let denials = Denial::ALL[..26].iter().map(|denial| denial.text());
        let texts: Vec<&str> =
            denials.chain(PathProblem::ALL[..8].iter().map(|problem| problem.text())).collect();
        assert_eq!(crc32fast::hash(texts.join("\n").as_bytes()), 0x43bd_1165);
    }

    #[test]
    fn texts_name_the_current_limits() {
        assert!(PathProblem::PathTooLong.text().ends_with(&format!(" {MAX_PATH_BYTES} bytes")));
        assert!(PathProblem::NameTooLong.text().ends_with(&format!(" {MAX_NAME_BYTES} bytes")));
    }

    #[test]
    fn unknown_text_is_parsed_as_in_released_mounts() {
        for text in ["to be the owner", "root, for once", "not root", "a longer name", ""] {
            for error in [
                MasterError::PermissionDenied { path: "/a".into(), needs: text.into() },
                MasterError::InvalidPath { path: "/a".into(), reason: text.into() },
            ] {
                assert_eq!(error.reason(), reason_in_released_mount(&error), "{error:?}");
            }
        }
    }

    #[test]
    fn users_see_the_displayed_text() {
        assert_eq!(
            MasterError::denied("/a", Denial::DirectoryHardLink).to_string(),
            "/a: permission denied (needs a file: a directory cannot have hard links)"
        );
        assert_eq!(
            MasterError::invalid_path("/a/..", PathProblem::DotDot).to_string(),
            "\"/a/..\" is not a valid path: it has a .. component"
        );
        assert_eq!(Denial::displayed("a text of another release"), "a text of another release");
    }
}
