//! Restores permanently quarantined sealed replicas at startup. Earlier releases quarantined every chunk that
//! a master did not know, even if that master was the wrong one. The master decides whether the restored
//! replicas are useful once they are reported, and leaves unknown ones alone.
//!
//! The sidecar is moved first. After a crash between the two moves, the next startup finds it in place and
//! moves the data file.

use super::scan::Recovery;
use crate::store::Store;
use crate::volume::names;
use cairn_core_types::disk::{DiskPath, DiskRequest};

impl Recovery {
    /// Adds the steps that restore each such replica, unless the volume has a data file for the chunk.
    pub(super) fn plan_restores(&mut self, store: &Store, volume: u16) {
        let cluster = store.volumes[volume].identity().cluster;
        let retained_files = core::mem::take(&mut self.retained_files);
        for data in retained_files.iter().filter(|file| !file.meta) {
            let chunk = data.chunk;
            let sidecar = retained_files.iter().find(|file| file.meta && file.chunk == chunk);
            let found = self.files.entry(chunk).or_default();
            if found.data.is_some() || !found.meta && sidecar.is_none() {
                continue;
            }
            self.script.step(DiskRequest::MakeDir(names::dir(volume, chunk)));
            let path_of = |meta| {
                if meta { names::meta(volume, cluster, chunk) } else { names::data(volume, cluster, chunk) }
            };
            let missing_sidecar = if found.meta { None } else { sidecar };
            for file in missing_sidecar.into_iter().chain([data]) {
                let from = DiskPath::new(volume, &["quarantine/", &file.name].concat());
                self.script.step(DiskRequest::Rename { from, to: path_of(file.meta) });
                self.script.step(DiskRequest::SyncDir(names::dir(volume, chunk)));
            }
            found.data = Some(data.length);
            found.meta = true;
            self.dirs.insert((chunk.0 & 0xff) as u8);
        }
        self.files.retain(|_, found| found.data.is_some() || found.meta);
    }
}
