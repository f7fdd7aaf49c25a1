//! `cairn-master audit`: prints namespace changes with their users, merged in time order with the master's
//! record of admitted and rejected peers.

use std::io::Write;
use std::iter::Peekable;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::text::escaped;
use cairn_core::access;
use cairn_core::master::command::{Change, Command};
use runtime_real::audit::{AUDIT, before};
use serde_json::{Value, json};

use crate::inspect::{change_json, read_cluster_id, read_log};
use crate::process::print_notice;

/// One entry of the audit output.
struct Event {
    at: u64,
    /// The user that made the change. `None` for admissions and rejections.
    user: Option<String>,
    /// The intermediary, if any. A gateway authenticates as root and acts for its users.
    intermediary: Option<&'static str>,
    description: Value,
}

/// Prints the audit events stored in the master directory `dir`.
pub(crate) fn audit(out: &mut impl Write, dir: &Path, json: bool) -> Result<()> {
    let cluster = read_cluster_id(dir)?;
    let mut trail = read_trail(dir)?.into_iter().peekable();
    let segments = read_log(dir, cluster, |_, command| {
        let Some(event) = event_of_change(&command)? else { return Ok(()) };
        print_before(out, &mut trail, event.at, json)?;
        print(out, &event, json)
    })?;
    print_before(out, &mut trail, u64::MAX, json)?;
    if let Some((first, _)) = segments.first().filter(|(first, _)| *first > 1) {
        print_notice(&format!(
            "changes before record {first} are not shown: they are in a checkpoint, which does not \
            record users"
        ));
    }
    Ok(())
}

fn read_trail(dir: &Path) -> Result<Vec<Event>> {
    let path = dir.join(AUDIT);
    let mut events = Vec::new();
    for path in [before(&path), path] {
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            read => read.map_err(|error| usage(format!("{}: {error}", path.display())))?,
        };
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        // Skip lines that a crash truncated.
        let parsed = lines.filter_map(|line| serde_json::from_slice::<Value>(line).ok());
        events.extend(parsed.map(|line| Event {
            at: line["at"].as_u64().unwrap_or(0),
            user: None,
            intermediary: None,
            description: line["text"].clone(),
        }));
    }
    Ok(events)
}

/// Returns the audit event for a change made by a user, or `None` for a change that the cluster made
/// automatically.
fn event_of_change(command: &Command) -> Result<Option<Event>> {
    let change = change_json(&redacted(command.change.clone()))?;
    let Some((name, fields)) = change.as_object().and_then(|change| change.iter().next()) else {
        return Ok(None);
    };
    let Some(user) = fields["identity"]["user"].as_str() else { return Ok(None) };
    let mut fields = fields.clone();
    if let Some(fields) = fields.as_object_mut() {
        fields.remove("identity");
        fields.retain(|_, value| !value.is_null());
    }
    let user = Some(user.to_owned());
    let intermediary = access::through(command.origin);
    Ok(Some(Event { at: command.at.0, user, intermediary, description: json!({ name: fields }) }))
}

/// Removes object metadata, in which S3 gateways store their users' secret keys.
fn redacted(mut change: Change) -> Change {
    if let Change::Publish { notes, .. }
    | Change::PublishNew { notes, .. }
    | Change::PublishLocked { notes, .. } = &mut change
    {
        *notes = "(redacted)".to_owned();
    }
    if let Change::Edit { edits, .. } = &mut change {
        for edit in edits {
            if let cairn_core::message::Edit::Publish { notes, .. } = edit {
                *notes = "(redacted)".to_owned();
            }
        }
    }
    change
}

fn print_before(
    out: &mut impl Write,
    trail: &mut Peekable<impl Iterator<Item = Event>>,
    at: u64,
    json: bool,
) -> Result<()> {
    while let Some(event) = trail.next_if(|event| event.at <= at) {
        print(out, &event, json)?;
    }
    Ok(())
}

fn print(out: &mut impl Write, event: &Event, json: bool) -> Result<()> {
    if json {
        let Event { at: time, user, intermediary, description } = event;
        return Ok(writeln!(
            out,
            "{}",
            json!({ "at": time, "user": user, "through": intermediary, "what": description })
        )?);
    }
    let time = i64::try_from(event.at).ok().and_then(chrono::DateTime::from_timestamp_millis);
    let time =
        time.map_or_else(|| event.at.to_string(), |time| time.format("%Y-%m-%d %H:%M:%S%.3f").to_string());
    let description = event.description.as_str().map_or_else(|| event.description.to_string(), str::to_owned);
    let intermediary =
        event.intermediary.map_or_else(String::new, |intermediary| format!(" via {intermediary}"));
    let user =
        event.user.as_deref().map_or_else(String::new, |user| format!("{}{intermediary}: ", escaped(user)));
    Ok(writeln!(out, "{time} {user}{}", escaped(&description))?)
}

#[cfg(test)]
mod tests {
    use cairn_core::message::{CreationMode, Identity, Replaces};

    use super::*;

    #[test]
    fn a_new_object_shows_its_mode_but_not_its_metadata() {
        let publish = Change::PublishNew {
            identity: Identity::default(),
            from: "/new".into(),
            to: "/key".into(),
            replaces: Replaces::Nothing,
            notes: "secret".into(),
            mode: CreationMode::encode(0o666, 0o027),
            undelete_ms: 0,
        };
        let fields = &change_json(&redacted(publish)).unwrap()["PublishNew"];
        assert_eq!(
            [&fields["mode"], &fields["umask"], &fields["notes"]],
            [&json!(0o640), &json!(0o026), &json!("(redacted)")]
        );
    }

    #[test]
    fn object_metadata_of_a_packed_file_is_redacted() {
        let path = "/key".into();
        let notes = "secret".into();
        let edit = cairn_core::message::Edit::Publish {
            path,
            replaces: Replaces::Nothing,
            mode: 0o600,
            notes,
            piece: None,
        };
        let change = Change::Edit {
            identity: Identity::default(),
            pack: Default::default(),
            edits: vec![edit],
            undelete_ms: 0,
        };
        let printed = serde_json::to_string(&redacted(change)).unwrap();
        assert!(printed.contains("/key") && !printed.contains("secret"), "{printed}");
    }

    #[test]
    fn object_metadata_is_redacted() {
        let publish = Change::Publish {
            identity: Identity { user: "ann".into(), groups: Vec::new() },
            from: "/new".into(),
            to: "/key".into(),
            replaces: Replaces::Nothing,
            notes: "secret".into(),
            undelete_ms: 0,
        };
        let printed = serde_json::to_string(&redacted(publish)).unwrap();
        assert!(printed.contains("/key") && !printed.contains("secret"), "{printed}");
    }
}
