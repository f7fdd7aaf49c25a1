//! The mounts through which a thread may have reached a file.

use super::{field, read};

/// A line of `mountinfo`.
struct Mount<'a> {
    id: &'a str,
    device: &'a str,
    is_id_mapped: bool,
    is_overlay: bool,
}

fn parse(table: &str) -> impl Iterator<Item = Mount<'_>> {
    table.lines().filter_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let fields: Vec<&str> = mount.split(' ').collect();
        Some(Mount {
            id: fields.first()?,
            device: fields.get(2)?,
            is_id_mapped: fields.get(5)?.split(',').any(|option| option == "idmapped"),
            is_overlay: file_system.starts_with("overlay "),
        })
    })
}

/// Returns false if a thread is known to use no ID-mapped mount, for this descriptor or else for any path.
pub(crate) fn may_map_ids(thread: u32, descriptor: Option<i32>) -> bool {
    let Some(table) = read(thread, "mountinfo") else { return true };
    let Some(descriptor) = descriptor else { return parse(&table).any(|mount| mount.is_id_mapped) };
    let description = read(thread, &format!("fdinfo/{descriptor}")).unwrap_or_default();
    // The table lacks detached mounts.
    let mount = parse(&table).find(|mount| Some(mount.id) == field(&description, "mnt_id"));
    mount.is_none_or(|mount| mount.is_id_mapped)
}

/// Returns whether a thread sees overlays, and only such that this process sees too. No user namespace has
/// created those.
pub(crate) fn sees_only_overlays_of_the_host(thread: u32) -> bool {
    let [theirs, own] = [thread, std::process::id()].map(|id| read(id, "mountinfo").unwrap_or_default());
    let own_devices: Vec<&str> = parse(&own).map(|mount| mount.device).collect();
    let mut overlays = parse(&theirs).filter(|mount| mount.is_overlay).peekable();
    overlays.peek().is_some() && overlays.all(|mount| own_devices.contains(&mount.device))
}
