//! Words for the trace lines that report a change of a link or a disk.

use crate::conditions::{describe_disk_faults, describe_link};
use crate::disk::{Damage, DamageKind};
use crate::options::{DiskFaults, Link};

pub(crate) fn link(from: &str, to: &str, link: &Link, normal: &Link) -> String {
    let state = if link == normal { "normal".to_owned() } else { describe_link(link, normal) };
    format!("link {from} -> {to}: {state}")
}

pub(crate) fn disk(node: &str, volume: u16, faults: &DiskFaults, normal: &DiskFaults) -> String {
    format!("disk {node} {volume}: {}", describe_disk_faults(faults, normal).as_deref().unwrap_or("normal"))
}

pub(crate) fn damage(damage: &Damage) -> String {
    let Damage { node, volume, path, offset, .. } = damage;
    let what = match damage.kind {
        DamageKind::BitFlip => "a bit flips",
        DamageKind::BadSector => "a sector becomes unreadable",
        DamageKind::Misdirected => "a write is misdirected",
        DamageKind::HandEdit => "a file is changed externally",
        DamageKind::Wipe => return format!("volume {volume} of {node} is erased"),
        DamageKind::SyncFailed => return format!("a sync fails on volume {volume} of {node}"),
    };
    format!("{what} on {node} {volume}:{path} at byte {offset}")
}
