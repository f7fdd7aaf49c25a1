//! Prints the entries of a checkpoint. The walk goes by id, because a path may lead elsewhere: through a
//! link, into the published snapshot of a standby, or nowhere if its name is reserved.

use std::io::Write;

use anyhow::Result;
use cairn_common::output::{mode_text, type_name};
use cairn_common::text::escaped;
use cairn_core::id::FileId;
use cairn_core::master::catalog::{Catalog, as_root};
use cairn_core::message::{FileKind, FileStatus};
use cairn_core::page::EntryPage;
use serde_json::{Value, json};

const ROOT: FileId = FileId(1);
const PAGE: usize = 1_000;

pub(super) fn print_entries(out: &mut impl Write, catalog: &Catalog, is_json: bool) -> Result<()> {
    let mut pending = vec![(String::new(), ROOT)];
    while let Some((directory, id)) = pending.pop() {
        let mut after = None;
        loop {
            let EntryPage { entries: page, more: has_more } =
                catalog.children_after(id, after.as_deref(), PAGE);
            for status in &page {
                let path = format!("{directory}/{}", status.path);
                if is_json {
                    print_json(out, catalog, &path, status)?
                } else {
                    writeln!(out, "{}", entry_text(&path, status))?
                }
                if status.directory {
                    pending.push((path, status.node));
                }
            }
            after = page.last().map(|status| status.path.clone());
            if !has_more {
                break;
            }
        }
    }
    Ok(())
}

fn print_json(out: &mut impl Write, catalog: &Catalog, path: &str, status: &FileStatus) -> Result<()> {
    let mut entry = json!({
        "path": path, "directory": status.directory, "type": type_name(status), "length": status.length,
        "mode": status.mode, "owner": status.owner, "group": status.group, "modified": status.modified.0,
        "replication": status.replication,
    });
    if status.directory {
        entry["extents"] = Value::Null;
        return Ok(writeln!(out, "{entry}")?);
    }
    if status.kind != FileKind::Regular {
        // The target of a link, or the device number.
        entry["target"] = status.notes.as_str().into();
    }
    // A file can have millions of extents, so they are printed in pages.
    let entry = entry.to_string();
    write!(out, r#"{},"extents":["#, entry.strip_suffix('}').unwrap_or(&entry))?;
    let mut offset = 0;
    while status.kind == FileKind::Regular && offset < status.length {
        let extents = catalog.list_extents(&as_root(), status.node, offset, PAGE)?.extents;
        if extents.is_empty() {
            break;
        }
        for extent in extents {
            let value = json!({
                "chunk": extent.chunk.chunk.0, "offset": extent.chunk_offset, "length": extent.length,
                "crc": extent.chunk.crc, "hole": extent.is_hole,
            });
            write!(out, "{}{value}", if offset == 0 { "" } else { "," })?;
            offset = extent.file_offset + extent.length;
        }
    }
    Ok(writeln!(out, "]}}")?)
}

fn entry_text(path: &str, status: &FileStatus) -> String {
    let kind = &mode_text(status)[..1];
    let owner = escaped(&status.owner);
    let group = escaped(&status.group);
    format!("{kind} {:04o} {owner}:{group} {:>12} {}", status.mode, status.length, escaped(path))
}
