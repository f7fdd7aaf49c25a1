//! `cairn getfacl` and `cairn setfacl`: POSIX access control lists.

use std::fmt::Write;
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::usage;
use cairn_common::output::Output;
use cairn_common::query::for_each_page;
use cairn_common::text::display_path;
use cairn_core::access::acl::edit::{self, Edit, Recalculate};
use cairn_core::access::acl::text::{Bits, Entry, Quoted, parse_entries};
use cairn_core::access::acl::{Acl, SET_GROUP_ID};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus, NodeAcls};
use runtime_real::client::Cluster;
use serde_json::{Value, json};

use super::attributes::{SEARCHABLE, change_recursively};
use crate::args::{Entries, GetfaclArgs, SetfaclArgs};
use crate::paths::join;
use crate::tally::{Tally, for_each_operand};

/// The most that `--set-file` reads. The largest valid pair of ACLs is much shorter.
const MAX_FILE_BYTES: u64 = 64 * 1024;
/// How often `setfacl` starts again because another client changed the same ACL.
const MAX_ATTEMPTS: usize = 100;

pub(crate) async fn getfacl(cluster: &Cluster, out: Output, args: GetfaclArgs) -> Result<()> {
    let show = |path: &str, status: &FileStatus| {
        if status.kind == FileKind::Link
            || args.skip_base && status.acl.is_none() && status.default_acl.is_none()
        {
            return Ok(());
        }
        out.print_result(&format_acls(&args, path, status), &acl_json(path, status))
    };
    let show_tree = async |top: &String| {
        let tally = Tally::default();
        let status = cluster.stat(top).await?;
        show(top, &status)?;
        let mut pending = if args.recursive && status.directory { vec![top.clone()] } else { Vec::new() };
        while let Some(directory) = pending.pop() {
            tally.add_entry();
            let mut directories = Vec::new();
            let listed = for_each_page(cluster, &directory, |entries| {
                for entry in entries {
                    let path = join(&directory, &entry.path);
                    show(&path, &entry)?;
                    directories.extend(entry.directory.then_some(path));
                }
                Ok(())
            });
            tally.record(out, listed.await)?;
            pending.extend(directories.into_iter().rev());
        }
        tally.finish("listed", None)
    };
    for_each_operand(out, &args.paths.all, "shown", show_tree).await
}

/// Formats the ACLs of a node as getfacl(1) does.
fn format_acls(args: &GetfaclArgs, path: &str, status: &FileStatus) -> String {
    let mut text = String::new();
    if !args.omit_header {
        text = format!(
            "# file: {path}\n# owner: {}\n# group: {}\n",
            Quoted(&status.owner),
            Quoted(&status.group)
        );
        // On a directory, the set-user-ID bit marks a public bucket.
        let flags = [(if status.directory { 0 } else { 0o4000 }, 's'), (SET_GROUP_ID, 's'), (0o1000, 't')];
        let flags =
            String::from_iter(flags.map(|(bit, letter)| if status.mode & bit != 0 { letter } else { '-' }));
        if flags != "---" {
            let _ = writeln!(text, "# flags: {flags}");
        }
    }
    let NodeAcls { access, default } = status.acls();
    let shows_both = args.access == args.default;
    if shows_both || args.access {
        push_entries(&mut text, "", &access);
    }
    if let Some(default) = default
        && (shows_both || args.default)
    {
        push_entries(&mut text, if shows_both { "default:" } else { "" }, &default);
    }
    text
}

fn push_entries(text: &mut String, prefix: &str, acl: &Acl) {
    for (tag, bits) in acl.entries() {
        let effective = match acl.mask() {
            Some(mask) if tag.is_masked() => bits & mask,
            _ => bits & 7,
        };
        let comment =
            if effective == bits { String::new() } else { format!("\t#effective:{}", Bits(effective)) };
        let _ = writeln!(text, "{prefix}{tag}{}{comment}", Bits(bits));
    }
}

fn acl_json(path: &str, status: &FileStatus) -> Value {
    let NodeAcls { access, default } = status.acls();
    json!({
        "path": path, "owner": status.owner, "group": status.group,
        "acl": access.to_string(), "default_acl": default.map(|acl| acl.to_string()),
    })
}

pub(crate) async fn setfacl(cluster: &Cluster, out: Output, args: SetfaclArgs) -> Result<()> {
    let edits = edits_of(&args).await?;
    let recalculate = match (args.no_mask, args.mask) {
        (true, _) => Recalculate::Never,
        (_, true) => Recalculate::Always,
        _ => Recalculate::UnlessGiven,
    };
    let edited_acls = |path: &str, status: &FileStatus| -> Result<NodeAcls> {
        if !status.directory && !args.recursive && edits.iter().any(Edit::has_default_entries) {
            return Err(usage(format!("{path}: only directories can have a default ACL")));
        }
        let old = status.acls();
        let new = edit::apply(&edits, recalculate, &old.access, old.default.as_ref(), status.directory);
        let (access, default) = new.map_err(|error| usage(format!("{path}: {error}")))?;
        Ok(NodeAcls { access, default })
    };
    let set = async |path: &str, mut status: FileStatus| {
        for attempt in 1..=MAX_ATTEMPTS {
            if status.kind == FileKind::Link {
                return Ok(());
            }
            let new = edited_acls(path, &status)?;
            if new == status.acls() {
                break;
            }
            match cluster.set_acls(&status, &new).await {
                Err(ClientError::Master(MasterError::Changed(_))) if attempt < MAX_ATTEMPTS => {
                    status = cluster.stat(path).await?;
                }
                result => {
                    status = result?;
                    break;
                }
            }
        }
        out.print_json(&acl_json(path, &status))
    };
    if !args.recursive {
        let change = async |path: &String| set(path, cluster.stat(path).await?).await;
        return for_each_operand(out, &args.paths.all, "changed", change).await;
    }
    let change = async |path: &str, status: &FileStatus| {
        // An ACL that stops the owner from traversing the directory has to wait until its contents are done.
        if status.directory && edited_acls(path, status)?.access.mode & SEARCHABLE != SEARCHABLE {
            return Ok(Some(status.clone()));
        }
        set(path, status.clone()).await.map(|()| None)
    };
    change_recursively(cluster, out, &args.paths.all, change, async |path, status| set(&path, status).await)
        .await
}

async fn edits_of(args: &SetfaclArgs) -> Result<Vec<Edit>> {
    let set = match args.set_file.clone() {
        Some(file) => Some(tokio::task::spawn_blocking(move || read_entries(&file)).await??),
        None => args.set.clone(),
    };
    let selected = |entries: &Entries| {
        let select = |entry: &Entry| Entry { is_default: entry.is_default || args.default, ..entry.clone() };
        entries.0.iter().map(select).collect()
    };
    let mut edits = Vec::from_iter(args.remove_all.then_some(Edit::RemoveAll));
    edits.extend(args.remove_default.then_some(Edit::RemoveDefault));
    edits.extend(set.iter().map(selected).map(Edit::Set));
    edits.extend(args.remove.iter().map(selected).map(Edit::Remove));
    edits.extend(args.modify.iter().map(selected).map(Edit::Modify));
    Ok(edits)
}

fn read_entries(file: &Path) -> Result<Entries> {
    let invalid =
        |reason: &dyn std::fmt::Display| usage(format!("--set-file {}: {reason}", display_path(file)));
    let input: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file).map_err(|error| invalid(&error))?)
    };
    let mut text = String::new();
    let length = input.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).map_err(|error| invalid(&error))?;
    if length as u64 > MAX_FILE_BYTES {
        return Err(invalid(&"longer than 64 KiB; give the ACLs of one file"));
    }
    Entries::of(parse_entries(&text)).map_err(|reason| invalid(&reason))
}
