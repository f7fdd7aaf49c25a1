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
    pub(super) fn plan_returns(&mut self, store: &Store, index: u16) {
        let cluster = store.volumes[index].identity().cluster;
        let retained_files = core::mem::take(&mut self.retained_files);
        for data in retained_files.iter().filter(|file| !file.meta) {
            let chunk = data.chunk;
            let sidecar = retained_files.iter().find(|file| file.meta && file.chunk == chunk);
            let found = self.files.entry(chunk).or_default();
            if found.data.is_some() || !found.meta && sidecar.is_none() {
                continue;
            }
            self.script.step(DiskRequest::MakeDir(names::dir(index, chunk)));
            let place = |meta| match meta {
                true => names::meta(index, cluster, chunk),
                false => names::data(index, cluster, chunk),
            };
            let moved = sidecar.filter(|_| !found.meta).into_iter().chain([data]);
            for file in moved {
                let from = DiskPath::new(index, &["quarantine/", &file.name].concat());
                self.script.step(DiskRequest::Rename { from, to: place(file.meta) });
                self.script.step(DiskRequest::SyncDir(names::dir(index, chunk)));
            }
            (found.data, found.meta) = (Some(data.length), true);
            self.dirs.insert((chunk.0 & 0xff) as u8);
        }
        self.files.retain(|_, found| found.data.is_some() || found.meta);
    }
}
