//! Destroys all replicas of one of a standby's chunks. The standby must not be promoted then, and its next
//! cycle must repair it (invariant 99). The model of the file system checks each call.

use cairn_core::error::{ClientError, MasterError, Reason};
use cairn_core::id::ChunkId;
use cairn_core::message::{MasterReply, MasterRequest};
use cairn_core::rng::Rng;
use cairn_core::time::Span;

use crate::checker::{excess_damage, health};
use crate::cluster::{Cluster, Exemption, sidecar};
use crate::violation::Violations;
use crate::workload::content::Content;
use crate::workload::file_system::{Attempt, Call, EditStep, Interface, MirrorSettings, Session};
use crate::workload::operation::Outcome;
use crate::workload::perform::{PAGE, list, master};

const SOURCE: &str = "/d0";
const STANDBY: &str = "/damaged";
/// The number of the user's attempts that shape the source.
const ATTEMPTS: usize = 20;
const WITHIN: Span = Span::from_ms(120_000);
const POLL_INTERVAL: Span = Span::from_ms(500);

/// `session` must have settled. It repeats some of its `attempts` in a new directory.
pub(crate) async fn check(
    cluster: &Cluster,
    session: &mut Session,
    attempts: Vec<Attempt>,
    violations: &Violations,
) {
    let rng = &mut cluster.world.rng("lost standby");
    violations.add_err(excess_damage::NAME, run(cluster, session, attempts, rng).await);
}

async fn run(
    cluster: &Cluster,
    session: &mut Session,
    attempts: Vec<Attempt>,
    rng: &mut Rng,
) -> Result<(), String> {
    // A quota may have no room for the repair, and no lease would outlast the wait for it.
    let is_suitable = |attempt: &Attempt| {
        !matches!(
            attempt.call,
            Call::Quota { .. } | Call::Hold { .. } | Call::MakeUnnamed { .. } | Call::Lock { .. }
        )
    };
    for attempt in attempts.into_iter().filter(is_suitable).take(ATTEMPTS) {
        perform(session, Attempt { interface: Interface::Library, meanwhile: Vec::new(), ..attempt }).await?;
    }
    let settings =
        MirrorSettings { keep: 2, batch_entries: rng.between(1, 4) as u8, ..MirrorSettings::default() };
    let mirror = as_root(Call::Mirror { source: SOURCE.into(), target: STANDBY.into(), settings });
    let promote = as_root(Call::Promote { directory: STANDBY.into(), force: false });
    // The attempts may have left nothing to copy, which the model has checked.
    if perform(session, mirror.clone()).await? != Outcome::Done {
        return Ok(());
    }
    let top = format!("{}{STANDBY}", session.directory().unwrap_or_default());
    // The model skips a mirror that it cannot predict, such as one whose source contains a standby.
    if let Err(ClientError::Master(MasterError::NotFound(_))) = list(&cluster.clients[0], &top, PAGE).await {
        return Ok(());
    }
    let Some((path, chunk)) = rng.pick(&chunks_below(cluster, &top).await?).cloned() else { return Ok(()) };
    if rng.chance(1, 2) {
        // The next cycle would patch the lost file.
        let steps = vec![EditStep::Append { content: Content { number: 1, length: 100 } }];
        perform(session, as_root(Call::Edit { file: format!("{SOURCE}{path}"), steps })).await?;
    }
    cluster.restrict_checkers(Exemption::ExcessDamage, excess_damage::CHECKERS);
    destroy(cluster, chunk).await?;

    match perform(session, Attempt { defers_comparison: true, ..promote.clone() }).await? {
        Outcome::Refused(error) if error.reason() == Some(Reason::StandbyIncomplete) => {}
        other => return Err(format!("{top}{path} is lost, but a promotion returns {}", other.brief())),
    }
    // The model reads the whole tree after each of these.
    for attempt in [mirror, promote] {
        let outcome = perform(session, attempt.clone()).await?;
        if outcome != Outcome::Done {
            return Err(format!(
                "after the loss of {top}{path}, {} returns {}",
                attempt.brief(),
                outcome.brief()
            ));
        }
    }
    Ok(())
}

fn as_root(call: Call) -> Attempt {
    // That variant selects no deep comparison, which would read the lost data in a snapshot.
    Attempt { is_literal: true, variant: 2, ..Attempt::by("root", call) }
}

async fn perform(session: &mut Session, attempt: Attempt) -> Result<Outcome, String> {
    match session.perform(&attempt).await {
        Outcome::Broken(text) => Err(text),
        outcome => Ok(outcome),
    }
}

/// Returns the chunks that hold the data below a directory, each with the relative path of its file.
async fn chunks_below(cluster: &Cluster, top: &str) -> Result<Vec<(String, ChunkId)>, String> {
    let client = &cluster.clients[0];
    let mut chunks = Vec::new();
    let mut directories = vec![String::new()];
    while let Some(directory) = directories.pop() {
        let entries =
            list(client, &format!("{top}{directory}"), PAGE).await.map_err(|error| error.to_string())?;
        for (name, is_directory, length) in entries {
            let path = format!("{directory}/{name}");
            if is_directory {
                directories.push(path);
            } else if let Ok(MasterReply::Located(plan)) =
                master(client, MasterRequest::Locate { path: format!("{top}{path}"), offset: 0, length })
                    .await
            {
                let data = plan.extents.iter().filter(|extent| !extent.is_hole);
                chunks.extend(data.map(|extent| (path.clone(), extent.chunk.chunk)));
            }
        }
    }
    Ok(chunks)
}

/// Removes a chunk's files until the status reports it as missing.
async fn destroy(cluster: &Cluster, chunk: ChunkId) -> Result<(), String> {
    let world = &cluster.world;
    // An open pack would be stuck rather than missing.
    if !world
        .eventually(WITHIN, || cluster.catalog(|catalog| catalog.open_chunk(chunk).is_none()) == Some(true))
        .await
    {
        return Err(format!("{chunk} of the mirror's pack is never sealed"));
    }
    let deadline = world.now() + WITHIN;
    while !health::status(&cluster.clients[0]).await.is_ok_and(|status| status.missing > 0) {
        if world.now() > deadline {
            return Err(format!("all replicas of {chunk} are gone, but the status reports no loss"));
        }
        for server in cluster.server_names() {
            for (volume, path, ..) in cluster.chunk_files(&server).into_iter().filter(|file| file.3 == chunk)
            {
                world.remove_file(&server, volume, &sidecar(&path));
                world.remove_file(&server, volume, &path);
            }
        }
        world.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
