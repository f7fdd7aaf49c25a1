//! Checks that an operation is rejected exactly if the caller lacks permission (invariant 26).
//!
//! An unprivileged user tries operations on files and directories with random modes, owners, groups and, in
//! some runs, ACLs. The expected result follows the POSIX rules, implemented independently of the master.

use cairn_core::client::ClientRequest;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::TrashId;
use cairn_core::message::{Identity, MasterReply, MasterRequest, Replaces, StorageOptions};
use cairn_core::rng::Rng;

use super::namespace::short;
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
const TRIED: usize = 12;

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
    GiveAway,
    OwnGroup,
    /// Changes the group of `f` to one that is neither its own nor among those of the user.
    OtherGroup,
    /// Sets the object metadata of `f`.
    Note,
    /// Renews, writes, completes or aborts one of root's uploads.
    Upload,
    /// Restores the deleted `f` by its path.
    Restore,
    /// Restores it by its trash id, which the user may have learned.
    RestoreNumber,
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
    Attempt::GiveAway,
    Attempt::OwnGroup,
    Attempt::OtherGroup,
    Attempt::Note,
    Attempt::Upload,
    Attempt::Restore,
    Attempt::RestoreNumber,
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

    /// Returns whether the user may remove an entry from this directory. `theirs` means that the user owns
    /// the entry.
    fn removes(&self, theirs: bool) -> bool {
        let sticky = self.mode & STICKY != 0;
        self.grants(WRITE | SEARCH) && (!sticky || self.is_owned_by_user() || theirs)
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
    fn draw(rng: &mut Rng, restores: bool) -> Case {
        let attempt = match ATTEMPTS[rng.below(ATTEMPTS.len() as u64) as usize] {
            Attempt::Restore | Attempt::RestoreNumber if !restores => Attempt::Delete,
            attempt => attempt,
        };
        let (directory, mut file) = (Permissions::draw(rng), Permissions::draw(rng));
        if attempt == Attempt::Link {
            file.mode |= [0, 0, SETGID_BIT, SETUID_BIT][rng.below(4) as usize];
        }
        Case { attempt, directory, file }
    }

    fn is_allowed(&self) -> bool {
        let (directory, file) = (&self.directory, &self.file);
        let enters = directory.grants(SEARCH);
        let changes = directory.grants(WRITE | SEARCH);
        let removes = directory.removes(file.is_owned_by_user());
        match self.attempt {
            Attempt::Stat => enters,
            Attempt::List => directory.grants(READ),
            Attempt::Read => enters && file.grants(READ),
            Attempt::Create | Attempt::Mkdir | Attempt::MoveIn => changes,
            Attempt::Replace | Attempt::MoveOut | Attempt::MoveOver | Attempt::Delete => removes,
            Attempt::DeleteTree => removes && file.removes(false),
            Attempt::Chmod | Attempt::OwnGroup => enters && file.is_owned_by_user(),
            Attempt::Note => enters && (file.is_owned_by_user() || file.grants(WRITE)),
            Attempt::Restore | Attempt::RestoreNumber => changes && file.is_owned_by_user(),
            Attempt::Link => {
                enters && (file.is_owned_by_user() || file.grants(READ | WRITE) && !file.sets_id())
            }
            Attempt::GiveAway | Attempt::OtherGroup | Attempt::Upload => false,
        }
    }
}

/// The prepared cases, each with the trash id of its file if that was deleted.
#[derive(Debug)]
pub struct Guarded(Vec<(Case, Option<TrashId>)>);

/// Returns the identity of the unprivileged user.
pub fn unprivileged() -> Identity {
    Identity { user: UNPRIVILEGED.into(), groups: vec![UNPRIVILEGED.into(), GUESTS.into()] }
}

/// Creates the files for random cases, using root's client and, for the user's own files, the user's.
/// `restores` means that deleted files stay in the trash long enough to be restored.
pub async fn prepare<C: Caller>(
    root: &C,
    unprivileged: &C,
    (rng, restores): (&mut Rng, bool),
    has_acls: bool,
    violations: &Violations,
) -> Option<Guarded> {
    let mut cases: Vec<Case> = (0..TRIED).map(|_| Case::draw(rng, restores)).collect();
    for target in cases.iter_mut().filter(|_| has_acls).flat_map(|case| [&mut case.directory, &mut case.file])
    {
        target.acl = Some(Acl::draw(rng, &OWNERS, &[UNPRIVILEGED, GROUPS[0], GROUPS[1]]));
    }
    match lay_out(root, unprivileged, &cases).await {
        Ok(deleted) => Some(Guarded(cases.into_iter().zip(deleted).collect())),
        Err(text) => {
            violations.add(NAME, format!("cannot set up the permission cases: {text}"));
            None
        }
    }
}

async fn lay_out<C: Caller>(
    root: &C,
    unprivileged: &C,
    cases: &[Case],
) -> Result<Vec<Option<TrashId>>, String> {
    let mut deleted = Vec::new();
    make(root, ROOT, 0o777).await?;
    for (i, case) in cases.iter().enumerate() {
        let place = format!("{ROOT}/{i}");
        let (directory, file) = (format!("{place}/d"), format!("{place}/d/f"));
        make(root, &place, 0o777).await?;
        make(root, &directory, 0o700).await?;
        if case.attempt == Attempt::DeleteTree {
            make(root, &file, 0o700).await?;
            did(perform(root, &put(&format!("{file}/below"), false)).await)?;
        } else {
            did(perform(root, &put(&file, false)).await)?;
        }
        guard(root, &file, &case.file).await?;
        let mut number = None;
        if matches!(case.attempt, Attempt::Restore | Attempt::RestoreNumber) {
            did(perform(root, &Operation::Delete { path: file.clone(), recursive: false }).await)?;
            let trash = trash(root).await.map_err(|error| format!("cannot list the trash: {error}"))?;
            let entry = trash.iter().find(|entry| entry.path == file);
            number = Some(entry.ok_or_else(|| format!("{file} is not in the trash"))?.id);
        }
        deleted.push(number);
        guard(root, &directory, &case.directory).await?;
        if matches!(case.attempt, Attempt::MoveIn | Attempt::MoveOver) {
            did(perform(unprivileged, &put(&format!("{place}/own"), false)).await)?;
        }
    }
    Ok(deleted)
}

async fn make<C: Caller>(client: &C, path: &str, mode: u16) -> Result<(), String> {
    let request = MasterRequest::Mkdir { path: path.to_owned(), parents: false, mode };
    master(client, request).await.map(drop).map_err(|error| format!("{path}: {error}"))
}

async fn guard<C: Caller>(root: &C, path: &str, guard: &Permissions) -> Result<(), String> {
    let failed = |error| format!("{path}: {error}");
    if let Some(acl) = &guard.acl {
        let file =
            status(root, "Stat", MasterRequest::Stat { path: path.to_owned() }).await.map_err(failed)?.node;
        let access = Some(acl.to_protocol());
        let request =
            MasterRequest::SetAcl { file, access, default: None, remove_default: false, expected: None };
        master(root, request).await.map_err(failed)?;
    }
    let (owner, group) = (Some(guard.owner.to_owned()), Some(guard.group.to_owned()));
    let own = MasterRequest::Chown { path: path.to_owned(), owner, group };
    let mode = MasterRequest::Chmod { path: path.to_owned(), mode: guard.mode };
    for request in [own, mode] {
        master(root, request).await.map_err(failed)?;
    }
    Ok(())
}

/// Returns a put of an empty file, which is enough because only the master checks permissions.
fn put(path: &str, replace: bool) -> Operation {
    let content = Content { number: 0, length: 0 };
    Operation::Put { path: path.to_owned(), content, replace, piece: 4096, storage: Storage::default() }
}

fn did(outcome: Outcome) -> Result<(), String> {
    match outcome {
        Outcome::Done | Outcome::Stored { .. } => Ok(()),
        other => Err(short(&other)),
    }
}

/// Runs all cases as the unprivileged user.
pub async fn check<C: Caller>(root: &C, unprivileged: &C, guarded: &Guarded, violations: &Violations) {
    for (i, (case, deleted)) in guarded.0.iter().enumerate() {
        let place = format!("{ROOT}/{i}");
        let refused = match attempt(root, unprivileged, case.attempt, (&place, *deleted)).await {
            Ok(()) => false,
            Err(ClientError::Master(MasterError::PermissionDenied { .. })) => true,
            // The master hides trash entries that the user may not restore.
            Err(ClientError::Master(MasterError::NotFound(_))) if case.attempt == Attempt::Restore => true,
            Err(error) => {
                violations.add(NAME, format!("{case:?} ended with {error}"));
                continue;
            }
        };
        if refused == case.is_allowed() {
            let wrong = if refused { "was rejected" } else { "was allowed" };
            violations.add(NAME, format!("{:?} {wrong}: {case:?}", case.attempt));
        }
    }
}

/// Tries each upload request on one of root's uploads. Returns `PermissionDenied` only if all were denied.
async fn attempt_upload<C: Caller>(root: &C, unprivileged: &C, place: &str) -> Result<(), ClientError> {
    let (path, options) = (format!("{place}/upload"), StorageOptions::default());
    let begin = MasterRequest::BeginUpload { path, replace: false, mode: 0o644, options };
    let upload = match master(root, begin).await? {
        MasterReply::Upload { upload, .. } => upload,
        other => return Err(unexpected("BeginUpload", &other)),
    };
    let mut tried = Ok(());
    for request in [
        MasterRequest::KeepUpload { upload },
        MasterRequest::OpenChunk { upload, ordinal: 0, avoid: Vec::new() },
        MasterRequest::CompleteUpload { upload, length: 0 },
        MasterRequest::AbortUpload { upload },
    ] {
        tried = master(unprivileged, request).await.map(drop);
        if !matches!(tried, Err(ClientError::Master(MasterError::PermissionDenied { .. }))) {
            break;
        }
    }
    // Clean up the upload, whatever its state.
    let _ = master(root, MasterRequest::AbortUpload { upload }).await;
    tried
}

async fn attempt<C: Caller>(
    root: &C,
    unprivileged: &C,
    attempt: Attempt,
    (place, deleted): (&str, Option<TrashId>),
) -> Result<(), ClientError> {
    let (directory, file) = (format!("{place}/d"), format!("{place}/d/f"));
    let change = |owner: Option<&str>, group: Option<&str>| MasterRequest::Chown {
        path: file.clone(),
        owner: owner.map(str::to_owned),
        group: group.map(str::to_owned),
    };
    let request = match attempt {
        Attempt::Upload => return attempt_upload(root, unprivileged, place).await,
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
                MasterRequest::Link { file: status.node, to: format!("{place}/link") }
            }
            other => return Err(unexpected("Stat", &other)),
        },
        Attempt::Stat => MasterRequest::Stat { path: file },
        Attempt::List => MasterRequest::List { path: directory, after: None, limit: 10 },
        Attempt::Mkdir => {
            MasterRequest::Mkdir { path: format!("{directory}/new"), parents: false, mode: 0o755 }
        }
        Attempt::MoveOut => MasterRequest::Rename { from: file, to: format!("{place}/out"), replace: false },
        Attempt::MoveIn => MasterRequest::Rename {
            from: format!("{place}/own"),
            to: format!("{directory}/new"),
            replace: false,
        },
        Attempt::MoveOver => MasterRequest::Rename { from: format!("{place}/own"), to: file, replace: true },
        Attempt::Delete => MasterRequest::Delete { path: file, recursive: false },
        Attempt::DeleteTree => MasterRequest::Delete { path: directory, recursive: true },
        Attempt::Chmod => MasterRequest::Chmod { path: file, mode: 0o777 },
        Attempt::GiveAway => change(Some("accomplice"), None),
        Attempt::OwnGroup => change(None, Some(GUESTS)),
        Attempt::OtherGroup => change(None, Some("outsiders")),
        Attempt::Note => {
            let (from, to, notes) = (file.clone(), file, "theirs".to_owned());
            MasterRequest::Publish { from, to, replaces: Replaces::Anything, notes }
        }
        Attempt::Restore => MasterRequest::Restore { entry: None, path: file, to: None },
        Attempt::RestoreNumber => MasterRequest::Restore { entry: deleted, path: file, to: None },
    };
    master(unprivileged, request).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case(attempt: Attempt, directory: (&'static str, u16), file: (&'static str, u16)) -> bool {
        let guard =
            |(owner, mode): (&'static str, u16)| Permissions { owner, group: "keepers", mode, acl: None };
        Case { attempt, directory: guard(directory), file: guard(file) }.is_allowed()
    }

    #[test]
    fn expected_results_follow_posix_rules() {
        let keeper = "keeper";
        assert!(case(Attempt::Read, (keeper, 0o711), (keeper, 0o644)));
        assert!(!case(Attempt::Read, (keeper, 0o700), (keeper, 0o644)), "no search");
        assert!(!case(Attempt::Read, (keeper, 0o711), (keeper, 0o640)), "no read");
        assert!(!case(Attempt::Read, (keeper, 0o711), (UNPRIVILEGED, 0o044)), "the owner's class decides");
        assert!(case(Attempt::List, (keeper, 0o704), (keeper, 0)));
        assert!(case(Attempt::Delete, (keeper, 0o703), (keeper, 0)), "the file's own mode does not matter");
        assert!(!case(Attempt::Delete, (keeper, 0o1703), (keeper, 0o777)), "sticky");
        assert!(case(Attempt::Delete, (keeper, 0o1703), (UNPRIVILEGED, 0)), "sticky, but their own");
        assert!(case(Attempt::DeleteTree, (keeper, 0o703), (keeper, 0o703)), "all in it can be deleted");
        assert!(
            !case(Attempt::DeleteTree, (UNPRIVILEGED, 0o700), (keeper, 0o755)),
            "the subdirectory is not writable"
        );
        assert!(
            !case(Attempt::DeleteTree, (UNPRIVILEGED, 0o700), (keeper, 0o1777)),
            "the subdirectory is sticky"
        );
        assert!(
            !case(Attempt::MoveOver, (keeper, 0o1703), (keeper, 0o777)),
            "the sticky bit protects the replaced file"
        );
        assert!(!case(Attempt::Create, (keeper, 0o702), (keeper, 0)), "writing needs search");
        assert!(case(Attempt::Chmod, (keeper, 0o701), (UNPRIVILEGED, 0)));
        assert!(
            !case(Attempt::Note, (keeper, 0o755), (keeper, 0o644)),
            "read permission does not allow setting metadata"
        );
        assert!(case(Attempt::Note, (keeper, 0o755), (keeper, 0o606)));
        assert!(!case(Attempt::GiveAway, (UNPRIVILEGED, 0o777), (UNPRIVILEGED, 0o777)), "root only");
    }

    #[test]
    fn linking_needs_ownership_or_read_and_write_permission_without_set_id() {
        let may_link = |file| case(Attempt::Link, ("keeper", 0o711), file);
        assert!(
            may_link((UNPRIVILEGED, 0o4000)) && may_link(("keeper", 0o606)) && may_link(("keeper", 0o2606))
        );
        for mode in [0o604, 0o602, 0o4606, 0o2616] {
            assert!(!may_link(("keeper", mode)), "{mode:o}");
        }
        assert!(!case(Attempt::Link, ("keeper", 0o700), (UNPRIVILEGED, 0o600)), "no search permission");
    }
}
