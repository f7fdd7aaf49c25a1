//! Sealed replicas that were put aside for good come back with the next start: releases before this one did so with each chunk that
//! a master did not know, also when that master was the wrong one. Whether they are of use their master says once it is told
//! of them; one that does not know them leaves them alone.
//!
//! The sidecar goes first. After a crash between the two the next start finds it in its place, and brings the bytes to it.

use super::scan::Recovery;
use crate::chunkserver::store::Store;
use crate::chunkserver::volume::names;
use crate::disk::{DiskPath, DiskRequest};

impl Recovery {
    /// The steps for all of them whose place is free.
    pub(super) fn plan_returns(&mut self, store: &Store, index: u16) {
        let cluster = store.volumes[index].identity().cluster;
        let set_aside = core::mem::take(&mut self.set_aside);
        for data in set_aside.iter().filter(|file| !file.meta) {
            let chunk = data.chunk;
            let sidecar = set_aside.iter().find(|file| file.meta && file.chunk == chunk);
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
