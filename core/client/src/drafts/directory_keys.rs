//! The pack keys of directories in which small files are created. A new file has the storage class of its
//! directory, so one `Stat` per directory tells which pack takes the file. The request runs while the file is
//! being written.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::Draft;
use crate::action::{Context, Origin};
use crate::edits::{PackEnv, Packs};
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

impl DirectoryKeys {
    /// Requests the key of a file's directory, unless it is known or requested already.
    pub(super) fn request(&mut self, cx: &mut Context<'_>, draft: &Draft) {
        let path = directory_of(&draft.file.path);
        let is_current = |entry: &Entry| !matches!(entry, Entry::Known { until, .. } if cx.now >= *until);
        if cx.now >= self.next_sweep {
            self.next_sweep = cx.now + KEY_TTL;
            self.entries.retain(|_, entry| is_current(entry));
        }
        if !self.entries.get(path).is_some_and(is_current) {
            self.entries.insert(path.into(), Entry::Requested(Vec::new()));
            let body = MasterRequest::Stat { path: path.into() };
            cx.request_as(draft.identity.clone(), body, Origin::DirectoryKey(path.into()));
        }
    }

    /// Stores a closed file as soon as the key of its directory is known.
    pub(super) fn store_when_known(
        &mut self,
        env: &mut PackEnv<'_>,
        packs: &mut Packs,
        call: CallId,
        draft: Draft,
    ) {
        if !self.entries.contains_key(directory_of(&draft.file.path)) {
            self.request(&mut env.cx, &draft);
        }
        match self.entries.get_mut(directory_of(&draft.file.path)) {
            Some(Entry::Requested(waiting)) => waiting.push((call, draft)),
            Some(&mut Entry::Known { key, .. }) => draft.store(env, packs, call, key),
            None => draft.store(env, packs, call, PackKey::default()),
        }
    }

    /// Handles the response to the `Stat` of a directory.
    pub(super) fn on_response(
        &mut self,
        env: &mut PackEnv<'_>,
        packs: &mut Packs,
        path: String,
        result: &Result<MasterReply, ClientError>,
    ) {
        // After an error the files are stored anyway, which reports the error that applies to each. The next
        // file asks again.
        let (key, until) = match result {
            Ok(MasterReply::Status(status)) => (status.pack_key, env.cx.now + KEY_TTL),
            _ => (PackKey::default(), env.cx.now),
        };
        let previous = self.entries.insert(path, Entry::Known { key, until });
        if let Some(Entry::Requested(waiting)) = previous {
            for (call, draft) in waiting {
                draft.store(env, packs, call, key);
            }
        }
    }
}
