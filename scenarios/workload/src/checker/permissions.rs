//! Checks that an operation is rejected exactly if the caller lacks permission (invariant 26).
//!
//! An unprivileged user tries operations on files and directories with random modes, owners, groups and, in
//! some runs, ACLs. The expected result follows the POSIX rules, implemented independently of the master.

use cairn_core::client::ClientRequest;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::TrashId;
use cairn_core::message::{Identity, MasterReply, MasterRequest, Replaces, StorageOptions};
use cairn_core::rng::Rng;

use super::namespace::truncated_debug;
use crate::access::model::{Acl, READ, Rights, SEARCH, STICKY, WRITE};
use crate::content::Content;
use crate::operation::{Operation, Outcome, Storage};
use crate::perform::{Caller, master, perform, status, trash, unexpected};
use crate::violation::Violations;

/// The checker name for violations.
pub const NAME: &str = "permissions";

const ROOT: &str = "/guarded";
const UNPRIVILEGED: &str = "stranger";
const GUESTS: &str = "guests";
const OWNERS: [&str; 2] = ["keeper", UNPRIVILEGED];
const GROUPS: [&str; 2] = ["keepers", GUESTS];

const SETGID_BIT: u16 = 0o2000;
const SETUID_BIT: u16 = 0o4000;
const GROUP_EXECUTES: u16 = 0o010;

/// Number of cases per run.
const CASES_PER_RUN: usize = 12;

/// An operation that the unprivileged user tries on the file `f` in the directory `d`. Each case has its own
/// world-accessible parent directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Stat,
    List,
    Read,
    Create,
    Replace,
    Mkdir,
    MoveOut,
    MoveIn,
    /// Replaces `f` with one of the user's own files.
    MoveOver,
    Delete,
    /// Deletes `d` recursively. Here `f` is a directory that contains a file owned by root.
    DeleteTree,
    Chmod,
    ChangeOwner,
    OwnGroup,
    /// Changes the group of `f` to one that is neither its own nor among those of the user.
    OtherGroup,
    /// Sets the object metadata of `f`.
    SetMetadata,
    /// Renews, writes, completes or aborts one of root's uploads.
    Upload,
    /// Restores the deleted `f` by its path.
    Restore,
    /// Restores it by its trash id, which the user may have learned.
    RestoreById,
    /// Creates a hard link to `f` in a world-writable directory.
    Link,
}

const ATTEMPTS: [Attempt; 20] = [
    Attempt::Stat,
    Attempt::List,
    Attempt::Read,
    Attempt::Create,
    Attempt::Replace,
    Attempt::Mkdir,
    Attempt::MoveOut,
    Attempt::MoveIn,
    Attempt::MoveOver,
    Attempt::Delete,
    Attempt::DeleteTree,
    Attempt::Chmod,
    Attempt::ChangeOwner,
    Attempt::OwnGroup,
    Attempt::OtherGroup,
    Attempt::SetMetadata,
    Attempt::Upload,
    Attempt::Restore,
    Attempt::RestoreById,
    Attempt::Link,
];

/// The owner, group, mode and ACL of a file.
#[derive(Clone, Debug)]
struct Permissions {
    owner: &'static str,
    group: &'static str,
    mode: u16,
    /// The entries that the mode does not determine.
    acl: Option<Acl>,
}

impl Permissions {
    fn draw(rng: &mut Rng) -> Permissions {
        let sticky = if rng.chance(1, 4) { STICKY } else { 0 };
        Permissions {
            owner: OWNERS[rng.below(2) as usize],
            group: GROUPS[rng.below(2) as usize],
            mode: rng.below(0o1000) as u16 | sticky,
            acl: None,
        }
    }

    fn is_owned_by_user(&self) -> bool {
        self.owner == UNPRIVILEGED
    }

    /// Returns whether the user has all the bits in `needs`.
    fn grants(&self, needs: u8) -> bool {
        let mut rights = Rights::plain(self.owner, self.group, self.mode);
        rights.access = self.acl.clone().unwrap_or_default();
        rights.access.set_mode(self.mode);
        rights.grants(&unprivileged(), needs)
    }

    /// Returns whether the mode is set-user-ID, or set-group-ID and group-executable.
    fn sets_id(&self) -> bool {
        self.mode & SETUID_BIT != 0 || self.mode & SETGID_BIT != 0 && self.mode & GROUP_EXECUTES != 0
    }

    /// Returns whether the user may remove an entry from this directory. `owns_entry` means that the user owns
    /// the entry.
    fn may_remove(&self, owns_entry: bool) -> bool {
        let sticky = self.mode & STICKY != 0;
        self.grants(WRITE | SEARCH) && (!sticky || self.is_owned_by_user() || owns_entry)
    }
}

/// An operation, and the permissions of its targets.
#[derive(Clone, Debug)]
struct Case {
    attempt: Attempt,
    directory: Permissions,
    file: Permissions,
}

impl Case {
    fn draw(rng: &mut Rng, keeps_trash: bool) -> Case {
        let attempt = match ATTEMPTS[rng.below(ATTEMPTS.len() as u64) as usize] {
            Attempt::Restore | Attempt::RestoreById if !keeps_trash => Attempt::Delete,
            attempt => attempt,
        };
        let directory = Permissions::draw(rng);
        let mut file = Permissions::draw(rng);
        if attempt == Attempt::Link {
            file.mode |= [0, 0, SETGID_BIT, SETUID_BIT][rng.below(4) as usize];
        }
        Case { attempt, directory, file }
    }

    fn is_allowed(&self) -> bool {
        let Case { directory, file, .. } = self;
        let may_enter = directory.grants(SEARCH);
        let may_modify = directory.grants(WRITE | SEARCH);
        let may_remove = directory.may_remove(file.is_owned_by_user());
        match self.attempt {
            Attempt::Stat => may_enter,
            Attempt::List => directory.grants(READ),
            Attempt::Read => may_enter && file.grants(READ),
            Attempt::Create | Attempt::Mkdir | Attempt::MoveIn => may_modify,
            Attempt::Replace | Attempt::MoveOut | Attempt::MoveOver | Attempt::Delete => may_remove,
            Attempt::DeleteTree => may_remove && file.may_remove(false),
            Attempt::Chmod | Attempt::OwnGroup => may_enter && file.is_owned_by_user(),
            Attempt::SetMetadata => may_enter && (file.is_owned_by_user() || file.grants(WRITE)),
            Attempt::Restore | Attempt::RestoreById => may_modify && file.is_owned_by_user(),
            Attempt::Link => {
                may_enter && (file.is_owned_by_user() || file.grants(READ | WRITE) && !file.sets_id())
            }
            Attempt::ChangeOwner | Attempt::OtherGroup | Attempt::Upload => false,
        }
    }
}

/// The prepared cases, each with the trash id of its file if that was deleted.
#[derive(Debug)]
pub struct PreparedCases(Vec<(Case, Option<TrashId>)>);

/// Returns the identity of the unprivileged user.
pub fn unprivileged() -> Identity {
    Identity { user: UNPRIVILEGED.into(), groups: vec![UNPRIVILEGED.into(), GUESTS.into()] }
}

/// Creates the files for random cases, using root's client and, for the user's own files, the user's.
/// `keeps_trash` means that deleted files stay in the trash long enough to be restored.
pub async fn prepare<C: Caller>(
    root: &C,
    unprivileged: &C,
    rng: &mut Rng,
    keeps_trash: bool,
    has_acls: bool,
    violations: &Violations,
) -> Option<PreparedCases> {
    let mut cases: Vec<Case> = (0..CASES_PER_RUN).map(|_| Case::draw(rng, keeps_trash)).collect();
    if has_acls {
        for target in cases.iter_mut().flat_map(|case| [&mut case.directory, &mut case.file]) {
            target.acl = Some(Acl::draw(rng, &OWNERS, &[UNPRIVILEGED, GROUPS[0], GROUPS[1]]));
        }
    }
    match create_files(root, unprivileged, &cases).await {
        Ok(deleted) => Some(PreparedCases(cases.into_iter().zip(deleted).collect())),
        Err(text) => {
            violations.add(NAME, format!("cannot set up the permission cases: {text}"));
            None
        }
    }
}

async fn create_files<C: Caller>(
    root: &C,
    unprivileged: &C,
    cases: &[Case],
) -> Result<Vec<Option<TrashId>>, String> {
    let mut deleted = Vec::new();
    mkdir(root, ROOT, 0o777).await?;
    for (index, case) in cases.iter().enumerate() {
        let case_directory = format!("{ROOT}/{index}");
        let directory = format!("{case_directory}/d");
        let file = format!("{directory}/f");
        mkdir(root, &case_directory, 0o777).await?;
        mkdir(root, &directory, 0o700).await?;
        if case.attempt == Attempt::DeleteTree {
            mkdir(root, &file, 0o700).await?;
            expect_success(perform(root, &put(&format!("{file}/below"), false)).await)?;
        } else {
            expect_success(perform(root, &put(&file, false)).await)?;
        }
        set_permissions(root, &file, &case.file).await?;
        let mut trash_id = None;
        if matches!(case.attempt, Attempt::Restore | Attempt::RestoreById) {
            expect_success(perform(root, &Operation::Delete { path: file.clone(), recursive: false }).await)?;
            let trash = trash(root).await.map_err(|error| format!("cannot list the trash: {error}"))?;
            let entry = trash.iter().find(|entry| entry.path == file);
            trash_id = Some(entry.ok_or_else(|| format!("{file} is not in the trash"))?.id);
        }
        deleted.push(trash_id);
        set_permissions(root, &directory, &case.directory).await?;
        if matches!(case.attempt, Attempt::MoveIn | Attempt::MoveOver) {
            expect_success(perform(unprivileged, &put(&format!("{case_directory}/own"), false)).await)?;
        }
    }
    Ok(deleted)
}

async fn mkdir<C: Caller>(client: &C, path: &str, mode: u16) -> Result<(), String> {
    let request = MasterRequest::Mkdir { path: path.to_owned(), parents: false, mode };
    master(client, request).await.map(drop).map_err(|error| format!("{path}: {error}"))
}

async fn set_permissions<C: Caller>(root: &C, path: &str, permissions: &Permissions) -> Result<(), String> {
    let failed = |error| format!("{path}: {error}");
    if let Some(acl) = &permissions.acl {
        let file =
            status(root, "Stat", MasterRequest::Stat { path: path.to_owned() }).await.map_err(failed)?.node;
        let access = Some(acl.to_protocol());
        let request =
            MasterRequest::SetAcl { file, access, default: None, remove_default: false, expected: None };
        master(root, request).await.map_err(failed)?;
    }
    let (owner, group) = (Some(permissions.owner.to_owned()), Some(permissions.group.to_owned()));
    let chown = MasterRequest::Chown { path: path.to_owned(), owner, group };
    let mode = MasterRequest::Chmod { path: path.to_owned(), mode: permissions.mode };
    for request in [chown, mode] {
        master(root, request).await.map_err(failed)?;
    }
    Ok(())
}

/// Returns a put of an empty file, which is enough because only the master checks permissions.
fn put(path: &str, replace: bool) -> Operation {
    let content = Content { number: 0, length: 0 };
    Operation::Put { path: path.to_owned(), content, replace, piece: 4096, storage: Storage::default() }
}

fn expect_success(outcome: Outcome) -> Result<(), String> {
    match outcome {
        Outcome::Done | Outcome::Stored { .. } => Ok(()),
        other => Err(truncated_debug(&other)),
    }
}

/// Runs all cases as the unprivileged user.
pub async fn check<C: Caller>(root: &C, unprivileged: &C, prepared: &PreparedCases, violations: &Violations) {
    for (index, (case, deleted)) in prepared.0.iter().enumerate() {
        let case_directory = format!("{ROOT}/{index}");
        let is_denied = match attempt(root, unprivileged, case.attempt, &case_directory, *deleted).await {
            Ok(()) => false,
            Err(ClientError::Master(MasterError::PermissionDenied { .. })) => true,
            // The master hides trash entries that the user may not restore.
            Err(ClientError::Master(MasterError::NotFound(_))) if case.attempt == Attempt::Restore => true,
            Err(error) => {
                violations.add(NAME, format!("{case:?} ended with {error}"));
                continue;
            }
        };
        if is_denied == case.is_allowed() {
            let wrong = if is_denied { "was rejected" } else { "was allowed" };
            violations.add(NAME, format!("{:?} {wrong}: {case:?}", case.attempt));
        }
    }
}

/// Tries each upload request on one of root's uploads. Returns `PermissionDenied` only if all were denied.
async fn attempt_upload<C: Caller>(
    root: &C,
    unprivileged: &C,
    case_directory: &str,
) -> Result<(), ClientError> {
    let path = format!("{case_directory}/upload");
    let options = StorageOptions::default();
    let begin = MasterRequest::BeginUpload { path, replace: false, mode: 0o644, options };
    let upload = match master(root, begin).await? {
        MasterReply::Upload { upload, .. } => upload,
        other => return Err(unexpected("BeginUpload", &other)),
    };
    let mut result = Ok(());
    for request in [
        MasterRequest::KeepUpload { upload },
        MasterRequest::OpenChunk { upload, ordinal: 0, avoid: Vec::new() },
        MasterRequest::CompleteUpload { upload, length: 0 },
        MasterRequest::AbortUpload { upload },
    ] {
        result = master(unprivileged, request).await.map(drop);
        if !matches!(result, Err(ClientError::Master(MasterError::PermissionDenied { .. }))) {
            break;
        }
    }
    // Clean up the upload, whatever its state.
    let _ = master(root, MasterRequest::AbortUpload { upload }).await;
    result
}

async fn attempt<C: Caller>(
    root: &C,
    unprivileged: &C,
    attempt: Attempt,
    case_directory: &str,
    deleted: Option<TrashId>,
) -> Result<(), ClientError> {
    let directory = format!("{case_directory}/d");
    let file = format!("{directory}/f");
    let change = |owner: Option<&str>, group: Option<&str>| MasterRequest::Chown {
        path: file.clone(),
        owner: owner.map(str::to_owned),
        group: group.map(str::to_owned),
    };
    let request = match attempt {
        Attempt::Upload => return attempt_upload(root, unprivileged, case_directory).await,
        Attempt::Read => {
            return unprivileged.call(ClientRequest::Open { path: file }).await.map(drop);
        }
        Attempt::Create | Attempt::Replace => {
            let replace = attempt == Attempt::Replace;
            let path = if replace { file } else { format!("{directory}/new") };
            return match perform(unprivileged, &put(&path, replace)).await {
                Outcome::Refused(error) => Err(ClientError::Master(error)),
                Outcome::Unknown(error) | Outcome::Failed(error) => Err(error),
                _ => Ok(()),
            };
        }
        Attempt::Link => match master(root, MasterRequest::Stat { path: file }).await? {
            MasterReply::Status(status) => {
                MasterRequest::Link { file: status.node, to: format!("{case_directory}/link") }
            }
            other => return Err(unexpected("Stat", &other)),
        },
        Attempt::Stat => MasterRequest::Stat { path: file },
        Attempt::List => MasterRequest::List { path: directory, after: None, limit: 10 },
        Attempt::Mkdir => {
            MasterRequest::Mkdir { path: format!("{directory}/new"), parents: false, mode: 0o755 }
        }
        Attempt::MoveOut => {
            MasterRequest::Rename { from: file, to: format!("{case_directory}/out"), replace: false }
        }
        Attempt::MoveIn => MasterRequest::Rename {
            from: format!("{case_directory}/own"),
            to: format!("{directory}/new"),
            replace: false,
        },
        Attempt::MoveOver => {
            MasterRequest::Rename { from: format!("{case_directory}/own"), to: file, replace: true }
        }
        Attempt::Delete => MasterRequest::Delete { path: file, recursive: false },
        Attempt::DeleteTree => MasterRequest::Delete { path: directory, recursive: true },
        Attempt::Chmod => MasterRequest::Chmod { path: file, mode: 0o777 },
        Attempt::ChangeOwner => change(Some("accomplice"), None),
        Attempt::OwnGroup => change(None, Some(GUESTS)),
        Attempt::OtherGroup => change(None, Some("outsiders")),
        Attempt::SetMetadata => {
            let notes = "theirs".to_owned();
            MasterRequest::Publish { from: file.clone(), to: file, replaces: Replaces::Anything, notes }
        }
        Attempt::Restore => MasterRequest::Restore { entry: None, path: file, to: None },
        Attempt::RestoreById => MasterRequest::Restore { entry: deleted, path: file, to: None },
    };
    master(unprivileged, request).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed_with(attempt: Attempt, directory: (&'static str, u16), file: (&'static str, u16)) -> bool {
        let permissions =
            |(owner, mode): (&'static str, u16)| Permissions { owner, group: "keepers", mode, acl: None };
        Case { attempt, directory: permissions(directory), file: permissions(file) }.is_allowed()
    }

    #[test]
    fn expected_results_follow_posix_rules() {
        let keeper = "keeper";
        assert!(is_allowed_with(Attempt::Read, (keeper, 0o711), (keeper, 0o644)));
        assert!(!is_allowed_with(Attempt::Read, (keeper, 0o700), (keeper, 0o644)), "no search");
        assert!(!is_allowed_with(Attempt::Read, (keeper, 0o711), (keeper, 0o640)), "no read");
        assert!(
            !is_allowed_with(Attempt::Read, (keeper, 0o711), (UNPRIVILEGED, 0o044)),
            "the owner's class decides"
        );
        assert!(is_allowed_with(Attempt::List, (keeper, 0o704), (keeper, 0)));
        assert!(
            is_allowed_with(Attempt::Delete, (keeper, 0o703), (keeper, 0)),
            "the file's own mode does not matter"
        );
        assert!(!is_allowed_with(Attempt::Delete, (keeper, 0o1703), (keeper, 0o777)), "sticky");
        assert!(
            is_allowed_with(Attempt::Delete, (keeper, 0o1703), (UNPRIVILEGED, 0)),
            "sticky, but their own"
        );
        assert!(
            is_allowed_with(Attempt::DeleteTree, (keeper, 0o703), (keeper, 0o703)),
            "all in it can be deleted"
        );
        assert!(
            !is_allowed_with(Attempt::DeleteTree, (UNPRIVILEGED, 0o700), (keeper, 0o755)),
            "the subdirectory is not writable"
        );
        assert!(
            !is_allowed_with(Attempt::DeleteTree, (UNPRIVILEGED, 0o700), (keeper, 0o1777)),
            "the subdirectory is sticky"
        );
        assert!(
            !is_allowed_with(Attempt::MoveOver, (keeper, 0o1703), (keeper, 0o777)),
            "the sticky bit protects the replaced file"
        );
        assert!(!is_allowed_with(Attempt::Create, (keeper, 0o702), (keeper, 0)), "writing needs search");
        assert!(is_allowed_with(Attempt::Chmod, (keeper, 0o701), (UNPRIVILEGED, 0)));
        assert!(
            !is_allowed_with(Attempt::SetMetadata, (keeper, 0o755), (keeper, 0o644)),
            "read permission does not allow setting metadata"
        );
        assert!(is_allowed_with(Attempt::SetMetadata, (keeper, 0o755), (keeper, 0o606)));
        assert!(
            !is_allowed_with(Attempt::ChangeOwner, (UNPRIVILEGED, 0o777), (UNPRIVILEGED, 0o777)),
            "root only"
        );
    }

    #[test]
    fn linking_needs_ownership_or_read_and_write_permission_without_set_id() {
        let may_link = |file| is_allowed_with(Attempt::Link, ("keeper", 0o711), file);
        assert!(
            may_link((UNPRIVILEGED, 0o4000)) && may_link(("keeper", 0o606)) && may_link(("keeper", 0o2606))
        );
        for mode in [0o604, 0o602, 0o4606, 0o2616] {
            assert!(!may_link(("keeper", mode)), "{mode:o}");
        }
        assert!(
            !is_allowed_with(Attempt::Link, ("keeper", 0o700), (UNPRIVILEGED, 0o600)),
            "no search permission"
        );
    }
}
