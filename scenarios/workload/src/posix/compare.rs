//! Compares a working directory of the POSIX workload with its model, using listings and reads.

use cairn_core::error::ClientError;
use cairn_core::message::{DifferenceKind, FileStatus, MasterReply, MasterRequest};

use super::state::{Kind, SNAPSHOTS, State};
use crate::appending::join_all;
use crate::operation::is_definite;
use crate::perform::{Caller, entries, master, read_bytes, unexpected};

/// Entries per page of a listing.
const PAGE: u32 = 6;

/// Why an operation or a comparison failed.
pub(super) enum CheckError {
    /// An invariant is violated.
    Broken(String),
    /// A transient failure.
    Failed(ClientError),
}

pub(super) type CheckResult<T> = Result<T, CheckError>;

pub(super) fn violation<T>(path: &str, text: impl std::fmt::Display) -> CheckResult<T> {
    Err(CheckError::Broken(format!("{path}: {text}")))
}

/// Classifies the result of accessing a path that must exist: a definite error is a violation.
pub(super) fn expect_exists<T>(path: &str, result: Result<T, ClientError>) -> CheckResult<T> {
    match result {
        Err(error @ ClientError::Stale(_)) => violation(path, error),
        Err(ClientError::Master(refusal)) if is_definite(&refusal) => {
            violation(path, format!("it must exist, but: {refusal}"))
        }
        result => result.map_err(CheckError::Failed),
    }
}

/// Ignores transient failures, which are expected while faults are active.
pub(super) fn ignore_transient(result: CheckResult<()>) -> CheckResult<()> {
    if let Err(CheckError::Failed(_)) = result { Ok(()) } else { result }
}

/// Compares everything after the faults have ended. Any failure is an error.
pub(super) async fn compare_all(
    client: &impl Caller,
    working_directory: &str,
    state: &State,
) -> Result<(), String> {
    compare(client, working_directory, state, None).await.map_err(|error| match error {
        CheckError::Broken(text) => text,
        CheckError::Failed(error) => format!("cannot read a working directory: {error}"),
    })
}

/// Compares a working directory with `state`, along with all its snapshots or the one that `sample` selects.
pub(super) async fn compare(
    client: &impl Caller,
    working_directory: &str,
    state: &State,
    sample: Option<u32>,
) -> CheckResult<()> {
    compare_tree(client, working_directory, state, "").await?;
    let mut snapshot_states = Vec::new();
    for (directory, snapshots) in state.snapshots() {
        let path = format!("{working_directory}{directory}{}", SNAPSHOTS.trim_end_matches('/'));
        let listed = expect_exists(&path, entries(client, &path, PAGE).await)?;
        if !listed.iter().map(|status| &status.path).eq(snapshots.keys()) {
            let listed: Vec<&String> = listed.iter().map(|status| &status.path).collect();
            return violation(&path, format!("found {listed:?}, expected {:?}", snapshots.keys()));
        }
        snapshot_states.extend(snapshots.iter().map(|(name, snapshot)| (format!("{path}/{name}"), snapshot)));
    }
    if let Some(sample) = sample {
        let count = snapshot_states.len().max(1);
        snapshot_states = snapshot_states.into_iter().skip(sample as usize % count).take(1).collect();
    }
    let compared = check_concurrently(
        snapshot_states
            .iter()
            .map(|(path, snapshot)| compare_tree(client, path, &snapshot.state, &snapshot.directory)),
    );
    compared.await
}

/// Compares the tree at `root` with the directory `top` of a state.
async fn compare_tree(client: &impl Caller, root: &str, state: &State, top: &str) -> CheckResult<()> {
    let mut directories = vec![top.to_owned()];
    while let Some(directory) = directories.pop() {
        let path = format!("{root}{}", &directory[top.len()..]);
        let listed = expect_exists(&path, entries(client, &path, PAGE).await)?;
        let expected = state.entries(&directory);
        if !listed.iter().map(|status| status.path.as_str()).eq(expected.iter().copied()) {
            let listed: Vec<&String> = listed.iter().map(|status| &status.path).collect();
            return violation(&path, format!("found {listed:?}, expected {expected:?}"));
        }
        let compared = listed.iter().map(|status| {
            let name = format!("{directory}/{}", status.path);
            let path = format!("{path}/{}", status.path);
            async move {
                state.check_status(&name, status, true).or_else(|text| violation(&path, text))?;
                compare_xattrs(client, state, &name, &path, status).await?;
                read_file(client, state, &name, &path).await
            }
        });
        check_concurrently(compared).await?;
        let below = listed.iter().filter(|status| status.directory);
        directories.extend(below.map(|status| format!("{directory}/{}", status.path)));
    }
    Ok(())
}

/// Checks that the diff of a restored directory against its snapshot shows the same names. Concurrent
/// compaction may make files appear as changed.
pub(super) async fn compare_names(client: &impl Caller, path: &str, snapshot: &str) -> CheckResult<()> {
    let mut after = None;
    loop {
        let request =
            MasterRequest::DiffSnapshots { path: path.into(), from: snapshot.into(), to: None, after };
        let (differences, next) = match master(client, request).await.map_err(CheckError::Failed)? {
            MasterReply::Differences { differences, next } => (differences, next),
            other => return Err(CheckError::Failed(unexpected("DiffSnapshots", &other))),
        };
        if let Some(difference) =
            differences.iter().find(|difference| difference.kind != DifferenceKind::Changed)
        {
            return violation(path, format!("it should match {snapshot}, but the diff shows {difference:?}"));
        }
        if next.is_none() {
            return Ok(());
        }
        after = next;
    }
}

/// Runs the checks concurrently. A violation takes precedence over a transient failure.
async fn check_concurrently(
    result: impl Iterator<Item = impl Future<Output = CheckResult<()>>>,
) -> CheckResult<()> {
    let mut failed = Ok(());
    for result in join_all(result).await {
        match result {
            Err(CheckError::Failed(_)) => failed = result,
            result => result?,
        }
    }
    failed
}

async fn compare_xattrs(
    client: &impl Caller,
    state: &State,
    name: &str,
    path: &str,
    status: &FileStatus,
) -> CheckResult<()> {
    // In a snapshot, not even the owner may read those of a whiteout, whose mode is 0.
    let Some(node) = state.node(name).filter(|node| node.mode != 0) else { return Ok(()) };
    let expected = &node.xattrs;
    // Most files have none and each request takes time, so check only a sample of those.
    if expected.is_empty() && !status.node.0.is_multiple_of(4) {
        return Ok(());
    }
    let found = match expect_exists(path, master(client, MasterRequest::Xattrs { file: status.node }).await)?
    {
        MasterReply::Xattrs { attributes } => attributes,
        other => return Err(CheckError::Failed(unexpected("Xattrs", &other))),
    };
    let is_same = found
        .iter()
        .map(|xattr| (xattr.name.as_str(), &xattr.value[..]))
        .eq(expected.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
    if is_same {
        Ok(())
    } else {
        violation(path, format!("found extended attributes {found:?}, expected {expected:?}"))
    }
}

/// Reads and checks a file, or the target of a symbolic link.
pub(super) async fn read_file(
    client: &impl Caller,
    state: &State,
    name: &str,
    path: &str,
) -> CheckResult<()> {
    let Some(node) = state.node(name) else { return Ok(()) };
    let contents = match &node.kind {
        Kind::Link(_) => state.link_target(name),
        _ => node.contents(),
    };
    let Some(contents) = contents else { return Ok(()) };
    let bytes = expect_exists(path, read_bytes(client, path).await)?;
    contents.check(&bytes).or_else(|text| violation(path, text))
}
