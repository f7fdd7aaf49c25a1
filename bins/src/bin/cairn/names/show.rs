//! Commands that inspect files: `stat`, `checksum`, `sha256sum`.

use std::cell::Cell;

use anyhow::{Context, Result};
use cairn_common::exit::{Exit, usage};
use cairn_common::output::{self, Output, status_json};
use cairn_common::query::extents;
use cairn_common::text::escaped;
use cairn_core::id::{ChunkUuid, ClusterId};
use cairn_core::message::{ExtentPlan, FileKind, FileStatus, Medium, ReplicaPlace};
use runtime_real::client::{ClassStatus, Cluster};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::args::{ChecksumArgs, Paths};
use crate::copy::results::each;
use crate::names::class;
use crate::operate::cold;

pub(crate) async fn stat(cluster: &Cluster, out: Output, args: Paths) -> Result<()> {
    // Only the leader knows where chunks are.
    let is_stale = cluster.tuning().stale_ms > 0;
    let id = if is_stale { ClusterId(0) } else { cluster.status().await?.cluster };
    let tell = async |path: &String| {
        let status = cluster.stat(path).await?;
        let extents = if is_stale || status.directory || status.kind != FileKind::Regular {
            Vec::new()
        } else {
            extents(cluster, path, status.length).await?
        };
        // Masters of earlier releases do not support storage classes.
        let class = cluster.class_of(path).await.ok().filter(|class| !class.from.is_empty());
        let mut value = status_json(&status);
        value["class"] = class.as_ref().map(|class| class::class_json(path, class)).into();
        value["chunks"] = extents.iter().map(|extent| extent_json(id, extent)).collect();
        out.result(&stat_text(id, &status, class.as_ref(), &extents), &value)
    };
    each(out, &args.all, "shown", tell).await
}

fn extent_json(cluster: ClusterId, extent: &ExtentPlan) -> Value {
    let replicas: Vec<Value> = extent
        .replicas
        .iter()
        .map(|r| {
            json!({
                "server": r.server.0.to_string(), "address": r.address.0.as_ref(), "rack": r.rack,
                "medium": r.medium.map(Medium::name),
            })
        })
        .collect();
    json!({
        "index": extent.index, "file_offset": extent.file_offset, "length": extent.length,
        "chunk": extent.chunk.chunk.0, "uuid": ChunkUuid::new(cluster, extent.chunk.chunk).to_string(),
        "version": extent.chunk.version.0, "crc32": format!("{:08x}", extent.chunk.crc),
        "replicas": replicas, "group": extent.group.as_deref().map(cold::stripe_json),
    })
}

fn stat_text(
    cluster: ClusterId,
    status: &FileStatus,
    class: Option<&ClassStatus>,
    extents: &[ExtentPlan],
) -> String {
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
        output::mode_in(status),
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
        text.push_str(&format!("\n  class {}, set on {}", class::kept(class), escaped(&class.from)));
    }
    if !extents.is_empty() {
        let rows = extents.iter().map(|extent| {
            let place = |r: &ReplicaPlace| match r.medium {
                Some(Medium::Ram) => format!("{} (memory)", r.address),
                _ => r.address.to_string(),
            };
            let places: Vec<String> = extent.replicas.iter().map(place).collect();
            vec![
                extent.index.to_string(),
                extent.file_offset.to_string(),
                extent.length.to_string(),
                ChunkUuid::new(cluster, extent.chunk.chunk).to_string(),
                extent.chunk.version.to_string(),
                match &extent.group {
                    _ if !places.is_empty() => places.join(" "),
                    Some(group) if group.there >= group.code.data => "none; readable from its stripe".into(),
                    _ => "NONE LIVE".into(),
                },
                extent.group.as_deref().map(cold::stripe_text).unwrap_or_default(),
            ]
        });
        let group = if extents.iter().any(|extent| extent.group.is_some()) { "STRIPE" } else { "" };
        let header = ["  #", "OFFSET", "LENGTH", "CHUNK", "VERSION", "REPLICAS", group];
        text.push('\n');
        text.push_str(&output::table(&header, rows.collect(), &[0, 1, 2]));
    }
    text
}

pub(crate) async fn checksum(cluster: &Cluster, out: Output, args: ChecksumArgs) -> Result<()> {
    let different = Cell::new(0);
    let sum = async |path: &String| {
        let status = file_at(cluster, path).await?;
        // The master has no checksum for a file that is still growing, and reveals one only to users that may
        // read the file.
        let (kept, mut read) = (status.known_crc(), None);
        if kept.is_none() || args.verify {
            let bar = out.progress(path, Some(status.length));
            read = Some(read_crc(cluster, path, &bar).await.with_context(|| format!("reading {path}"))?);
        }
        let crc = kept.or(read).unwrap_or(status.crc);
        let good = read.is_none_or(|read| read == crc);
        different.set(different.get() + u32::from(!good));
        let text = format!("{crc:08x}  {path}{}", if good { "" } else { "  DIFFERS FROM THE STORED BYTES" });
        let value = json!({
            "path": path, "crc32": format!("{crc:08x}"),
            "verified": if args.verify { Value::Bool(good) } else { Value::Null },
        });
        out.result(&text, &value)
    };
    let summed = each(out, &args.paths.all, "checksummed", sum).await;
    match different.get() {
        0 => summed,
        different => {
            // Read errors were already reported. A mismatch is more serious, so it determines the result.
            Err(Exit::Failed.because(format!("{different} files do not match their checksums")))
        }
    }
}

/// Returns the status of a file, following links. Fails for a directory.
async fn file_at(cluster: &Cluster, path: &str) -> Result<FileStatus> {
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
    let sum = async |path: &String| {
        let status = file_at(cluster, path).await?;
        let bar = out.progress(path, Some(status.length));
        let mut reader = cluster.open(path).await?;
        let mut hasher = Sha256::new();
        while let Some(bytes) = reader.next_bytes().await.with_context(|| format!("reading {path}"))? {
            hasher.update(&bytes);
            bar.inc(bytes.len() as u64);
        }
        drop(bar);
        let sum: String = hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        out.result(&format!("{sum}  {path}"), &json!({ "path": path, "sha256": sum }))
    };
    each(out, &args.all, "checksummed", sum).await
}
