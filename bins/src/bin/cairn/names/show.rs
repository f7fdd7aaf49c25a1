//! Commands that inspect files: `stat`, `checksum`, `sha256sum`.

use std::cell::Cell;

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::output::{self, Output, status_json};
use cairn_common::query::for_each_extent_page;
use cairn_common::text::escaped;
use cairn_core::id::{ChunkUuid, ClusterId};
use cairn_core::message::{ExtentPlan, FileKind, FileStatus, Medium, ReplicaPlace};
use runtime_real::client::{ClassStatus, Cluster};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::args::{ChecksumArgs, Paths};
use crate::cluster_summary::ClusterSummary;
use crate::names::class;
use crate::operate::cold;
use crate::tally::for_each_operand;

const CHUNKS_START: &str = r#""chunks":["#;

pub(crate) async fn stat(cluster: &Cluster, out: Output, args: Paths) -> Result<()> {
    // Only the leader knows where chunks are.
    let is_stale = cluster.tuning().stale_ms > 0;
    let cluster_id = if is_stale { ClusterId(0) } else { ClusterSummary::of(cluster).await?.id };
    let print_status = async |path: &String| {
        let status = cluster.stat(path).await?;
        // Masters of earlier releases do not support storage classes.
        let class = cluster.class_of(path).await.ok().filter(|class| !class.from.is_empty());
        let mut value = status_json(&status);
        value["class"] = class.as_ref().map(|class| class::class_json(path, class)).into();
        value["chunks"] = json!([]);
        let text = if out.json { value.to_string() } else { stat_text(&status, class.as_ref()) };
        // A file can have millions of extents, so each page is printed as it arrives.
        let list = text.find(CHUNKS_START).filter(|_| out.json);
        let (head, tail) = text.split_at(list.map_or(text.len(), |start| start + CHUNKS_START.len()));
        let mut head = Some(head);
        let print_page = |extents: &[ExtentPlan]| {
            let head = head.take();
            let page = if out.json {
                extents_json(cluster_id, extents, head.is_some())
            } else {
                extents_text(cluster_id, extents, head.is_some())
            };
            out.print_part(&format!("{}{page}", head.unwrap_or_default()))
        };
        if !is_stale && !status.directory && status.kind == FileKind::Regular {
            let listed = for_each_extent_page(cluster, path, &status, print_page).await;
            if listed.is_err() && head.is_none() {
                out.print_part("\n")?;
            }
            listed?;
        }
        out.print_part(&format!("{}{tail}\n", head.unwrap_or_default()))
    };
    for_each_operand(out, &args.all, "shown", print_status).await
}

fn extents_json(cluster: ClusterId, extents: &[ExtentPlan], is_first_page: bool) -> String {
    let items: Vec<String> = extents.iter().map(|extent| extent_json(cluster, extent).to_string()).collect();
    format!("{}{}", if is_first_page { "" } else { "," }, items.join(","))
}

fn extent_json(cluster: ClusterId, extent: &ExtentPlan) -> Value {
    let replicas: Vec<Value> = extent
        .replicas
        .iter()
        .map(|replica| {
            json!({
                "server": replica.server.0.to_string(), "address": replica.address.0.as_ref(), "rack": replica.rack,
                "medium": replica.medium.map(Medium::name),
            })
        })
        .collect();
    json!({
        "index": extent.index, "file_offset": extent.file_offset, "length": extent.length, "hole": extent.is_hole,
        "chunk": extent.chunk.chunk.0, "uuid": ChunkUuid::new(cluster, extent.chunk.chunk).to_string(),
        "version": extent.chunk.version.0, "crc32": format!("{:08x}", extent.chunk.crc),
        "replicas": replicas, "group": extent.group.as_deref().map(cold::stripe_json),
    })
}

fn stat_text(status: &FileStatus, class: Option<&ClassStatus>) -> String {
    let content = if status.directory {
        format!("{} entries", status.length)
    } else if status.kind == FileKind::Link {
        format!("link to {}", cairn_core::name::target_as_path(&status.notes))
    } else if status.kind != FileKind::Regular {
        format!("device, pipe or socket {}", status.notes).trim_end().to_owned()
    } else if status.growing {
        format!("{} bytes, open for appends", status.length)
    } else if let Some(crc) = status.known_crc() {
        format!("{} bytes, crc32 {crc:08x}", status.length)
    } else {
        format!("{} bytes, checksum unknown", status.length)
    };
    let mut text = format!(
        "{}\n  {}  {}:{}  {content}  modified {}\n  changed {}",
        status.path,
        output::mode_text(status),
        status.owner,
        status.group,
        output::precise_time(status.modified_at()),
        output::precise_time(status.changed_at()),
    );
    if !status.directory && status.kind == FileKind::Regular {
        let chunk = output::size(status.chunk_bytes);
        text.push_str(&format!("\n  replication {}, chunks of {chunk}", status.replication));
    }
    if status.holes > 0 {
        text.push_str(&format!("\n  {} of the bytes are holes", status.holes));
    }
    if status.acl.is_some() {
        text.push_str(&format!("\n  ACL {}", status.acls().access));
    }
    if let Some(default) = &status.default_acl {
        text.push_str(&format!("\n  default ACL {default}"));
    }
    if let Some(class) = class {
        text.push_str(&format!("\n  class {}, set on {}", class::class_text(class), escaped(&class.from)));
    }
    text
}

fn extents_text(cluster: ClusterId, extents: &[ExtentPlan], is_first_page: bool) -> String {
    let rows = extents.iter().map(|extent| {
        let location = |replica: &ReplicaPlace| match replica.medium {
            Some(Medium::Ram) => format!("{} (memory)", replica.address),
            _ => replica.address.to_string(),
        };
        let locations: Vec<String> = extent.replicas.iter().map(location).collect();
        vec![
            extent.index.to_string(),
            extent.file_offset.to_string(),
            extent.length.to_string(),
            ChunkUuid::new(cluster, extent.chunk.chunk).to_string(),
            extent.chunk.version.to_string(),
            match &extent.group {
                _ if !locations.is_empty() => locations.join(" "),
                Some(group) if group.there >= group.code.data => "none; readable from its stripe".into(),
                _ => "NONE LIVE".into(),
            },
            extent.group.as_deref().map(cold::stripe_text).unwrap_or_default(),
            if extent.is_hole { "hole" } else { "" }.to_owned(),
        ]
    });
    let stripe_header = if extents.iter().any(|extent| extent.group.is_some()) { "STRIPE" } else { "" };
    let header = ["  #", "OFFSET", "LENGTH", "CHUNK", "VERSION", "REPLICAS", stripe_header, ""];
    let table = output::table(&header, rows.collect(), &[0, 1, 2]);
    // Every page is laid out with the header, so that the columns stay in place.
    let rows = table.split_once('\n').filter(|_| !is_first_page).map_or(&*table, |(_, rows)| rows);
    format!("\n{rows}")
}

pub(crate) async fn checksum(cluster: &Cluster, out: Output, args: ChecksumArgs) -> Result<()> {
    let mismatches = Cell::new(0);
    let print_checksum = async |path: &String| {
        let status = stat_file(cluster, path).await?;
        // The master has no checksum for a file that is still growing, and reveals one only to users that may
        // read the file.
        let recorded_crc = status.known_crc();
        let mut computed_crc = None;
        if recorded_crc.is_none() || args.verify {
            let bar = out.progress(path, Some(status.length));
            computed_crc =
                Some(read_crc(cluster, path, &bar).await.with_context(|| format!("reading {path}"))?);
        }
        let crc = recorded_crc.or(computed_crc).unwrap_or(status.crc);
        let is_match = computed_crc.is_none_or(|computed_crc| computed_crc == crc);
        mismatches.set(mismatches.get() + u32::from(!is_match));
        let text =
            format!("{crc:08x}  {path}{}", if is_match { "" } else { "  DIFFERS FROM THE STORED BYTES" });
        let value = json!({
            "path": path, "crc32": format!("{crc:08x}"),
            "verified": if args.verify { Value::Bool(is_match) } else { Value::Null },
        });
        out.print_result(&text, &value)
    };
    let result = for_each_operand(out, &args.paths.all, "checksummed", print_checksum).await;
    match mismatches.get() {
        0 => result,
        mismatches => {
            // Read errors were already reported. A mismatch is more serious, so it determines the result.
            Err(Exit::Failed.because(format!("{mismatches} files do not match their checksums")))
        }
    }
}

/// Returns the status of a file, following links. Fails for a directory.
async fn stat_file(cluster: &Cluster, path: &str) -> Result<FileStatus> {
    match cluster.stat_target(path).await? {
        status if status.directory => Err(usage(format!("{path}: is a directory; specify files"))),
        status => Ok(status),
    }
}

/// Reads a whole file and returns its CRC32.
pub(crate) async fn read_crc(cluster: &Cluster, path: &str, bar: &indicatif::ProgressBar) -> Result<u32> {
    let mut reader = cluster.open(path).await?;
    let mut hasher = crc32fast::Hasher::new();
    while let Some(bytes) = reader.next_bytes().await? {
        hasher.update(&bytes);
        bar.inc(bytes.len() as u64);
    }
    Ok(hasher.finalize())
}

pub(crate) async fn sha256sum(cluster: &Cluster, out: Output, args: Paths) -> Result<()> {
    let print_digest = async |path: &String| {
        let status = stat_file(cluster, path).await?;
        let bar = out.progress(path, Some(status.length));
        let mut reader = cluster.open(path).await?;
        let mut hasher = Sha256::new();
        while let Some(bytes) = reader.next_bytes().await.with_context(|| format!("reading {path}"))? {
            hasher.update(&bytes);
            bar.inc(bytes.len() as u64);
        }
        drop(bar);
        let digest: String = hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        out.print_result(&format!("{digest}  {path}"), &json!({ "path": path, "sha256": digest }))
    };
    for_each_operand(out, &args.all, "checksummed", print_digest).await
}
