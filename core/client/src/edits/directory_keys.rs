//! The pack keys of directories in which small files are created. A new file has the storage class of its
//! directory, so one `Stat` per directory tells which pack takes the file. The request runs while the file is
//! being written.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::small_files::Draft;
use crate::action::Origin;
use crate::machine::{Client, ClientEffects};
use cairn_core_types::error::ClientError;
use cairn_core_types::id::CallId;
use cairn_core_types::message::{MasterReply, MasterRequest, PackKey};
use cairn_core_types::time::{Span, Time};

/// A client notices a new storage class after this time.
const KEY_TTL: Span = Span::from_ms(1_000);

#[derive(Debug)]
enum Entry {
    /// The request is in flight, and these closed files are waiting for the response.
    Requested(Vec<(CallId, Draft)>),
    Known {
        key: PackKey,
        until: Time,
    },
}

#[derive(Debug, Default)]
pub(super) struct DirectoryKeys {
    entries: BTreeMap<String, Entry>,
    next_sweep: Time,
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/')
        .map(|(directory, _)| directory)
        .filter(|directory| !directory.is_empty())
        .unwrap_or("/")
}

impl Client {
    /// Requests the key of a file's directory, unless it is known or requested already.
    pub(super) fn request_directory_key(&mut self, draft: &Draft, effects: &mut ClientEffects) {
        let keys = &mut self.packs.directory_keys;
        let path = directory_of(&draft.file.path);
        let is_current = |entry: &Entry| !matches!(entry, Entry::Known { until, .. } if self.now >= *until);
        if self.now >= keys.next_sweep {
            keys.next_sweep = self.now + KEY_TTL;
            keys.entries.retain(|_, entry| is_current(entry));
        }
        if !keys.entries.get(path).is_some_and(is_current) {
            keys.entries.insert(path.into(), Entry::Requested(Vec::new()));
            let body = MasterRequest::Stat { path: path.into() };
            self.request_master(draft.identity.clone(), body, Origin::DirectoryKey(path.into()), effects);
        }
    }

    /// Stores a closed file as soon as the key of its directory is known.
    pub(super) fn store_with_directory_key(
        &mut self,
        call: CallId,
        draft: Draft,
        effects: &mut ClientEffects,
    ) {
        if !self.packs.directory_keys.entries.contains_key(directory_of(&draft.file.path)) {
            self.request_directory_key(&draft, effects);
        }
        match self.packs.directory_keys.entries.get_mut(directory_of(&draft.file.path)) {
            Some(Entry::Requested(waiting)) => waiting.push((call, draft)),
            Some(&mut Entry::Known { key, .. }) => self.store_draft(call, draft, key, effects),
            None => self.store_draft(call, draft, PackKey::default(), effects),
        }
    }

    /// Handles the response to the `Stat` of a directory.
    pub(crate) fn on_directory_key(
        &mut self,
        path: String,
        result: &Result<MasterReply, ClientError>,
        effects: &mut ClientEffects,
    ) {
        // After an error the files are stored anyway, which reports the error that applies to each. The next
        // file asks again.
        let (key, until) = match result {
            Ok(MasterReply::Status(status)) => (status.pack_key, self.now + KEY_TTL),
            _ => (PackKey::default(), self.now),
        };
        let previous = self.packs.directory_keys.entries.insert(path, Entry::Known { key, until });
        if let Some(Entry::Requested(waiting)) = previous {
            for (call, draft) in waiting {
                self.store_draft(call, draft, key, effects);
            }
        }
    }
}
