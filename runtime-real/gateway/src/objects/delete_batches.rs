//! Combines one user's concurrent `DeleteObject` calls in one directory into one request to the master, and
//! one check whether the directory has become empty. A call never waits for others to arrive.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_client::{ClientError, MasterError};
use tokio::sync::oneshot;

use crate::access::User;
use crate::disconnects::Change;
use crate::names::ObjectPath;
use crate::store::parent;
use crate::versions::deleting::Deletion;

/// The result of the request, and within it that of one file.
type Deleted = cairn_client::Result<Result<Deletion, MasterError>>;

/// A directory, a user and the user's groups. A directory that is delegated or denied delays no other.
type Key = (String, String, Vec<String>);

#[derive(Debug)]
struct Waiting {
    path: String,
    change: Change,
    reply: oneshot::Sender<Deleted>,
}

/// For each key with a request in flight, the calls that the next request will carry.
#[derive(Debug, Default)]
pub(crate) struct DeleteBatches(Mutex<HashMap<Key, Vec<Waiting>>>);

impl DeleteBatches {
    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Vec<Waiting>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a call. Returns true if no task serves its key yet.
    fn push(&self, key: Key, waiting: Waiting) -> bool {
        let mut entries = self.lock();
        let entry = entries.entry(key);
        let is_first = matches!(entry, Entry::Vacant(_));
        entry.or_default().push(waiting);
        is_first
    }

    /// Takes the calls whose clients are still waiting. If there are none, the task for the key must end.
    fn take(&self, key: &Key) -> Option<Vec<Waiting>> {
        let mut entries = self.lock();
        let mut batch = std::mem::take(entries.get_mut(key)?);
        batch.retain(|waiting| !waiting.reply.is_closed() && !waiting.change.is_abandoned());
        if batch.is_empty() {
            entries.remove(key);
            return None;
        }
        Some(batch)
    }
}

impl User {
    /// Deletes a file, and then the directories that this leaves empty.
    pub(super) async fn delete_in_batch(&self, object: &ObjectPath) -> Deleted {
        let key = (parent(&object.path).to_owned(), self.name.clone(), self.groups.clone());
        let (reply, deleted) = oneshot::channel();
        let waiting = Waiting { path: object.path.clone(), change: self.change.clone(), reply };
        if self.deletes.push(key.clone(), waiting) {
            // Its own task, because the other calls must not depend on this client's connection.
            tokio::spawn(self.clone().send_batches(object.bucket.clone(), key));
        }
        deleted.await.unwrap_or(Err(ClientError::Closed))
    }

    async fn send_batches(self, bucket: String, key: Key) {
        while let Some(batch) = self.deletes.take(&key) {
            let results = self.delete_together(&batch).await;
            let user = self.clone();
            let bucket = bucket.clone();
            let directory = key.0.clone();
            tokio::spawn(async move {
                if results.iter().any(|result| matches!(result, Ok(Ok(_)))) {
                    user.prune(&bucket, &directory).await;
                }
                batch.into_iter().zip(results).for_each(|(waiting, result)| drop(waiting.reply.send(result)));
            });
        }
    }

    async fn delete_together(&self, batch: &[Waiting]) -> Vec<Deleted> {
        let results = self.delete_paths(batch).await;
        let is_invalid = |result: &Deleted| {
            matches!(
                result,
                Err(ClientError::Master(MasterError::InvalidPath { .. } | MasterError::InvalidArgument(_)))
            )
        };
        if batch.len() == 1 || !results.iter().any(is_invalid) {
            return results;
        }
        // One invalid name has caused the whole request to be rejected.
        let mut results = Vec::new();
        for single in batch.chunks(1) {
            results.extend(self.delete_paths(single).await);
        }
        results
    }

    async fn delete_paths(&self, batch: &[Waiting]) -> Vec<Deleted> {
        let files: Vec<_> = batch.iter().map(|waiting| (waiting.path.clone(), None)).collect();
        match self.delete_files(files).await {
            Ok(results) => results.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error); batch.len()],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_holds_the_calls_that_arrived_during_a_request_and_still_wait() {
        let batches = DeleteBatches::default();
        let key = |user: &str| ("/b".into(), user.into(), Vec::new());
        let push = |user, path: &str| {
            let (reply, deleted) = oneshot::channel();
            (
                batches.push(key(user), Waiting { path: path.into(), change: Change::default(), reply }),
                deleted,
            )
        };
        let take =
            |user| Some(Vec::from_iter(batches.take(&key(user))?.into_iter().map(|waiting| waiting.path)));
        let first = push("ann", "1");
        assert_eq!((first.0, take("ann").unwrap()), (true, vec!["1".into()]));
        let later = [push("ann", "2"), push("bob", "3"), push("ann", "4")];
        drop(push("ann", "cancelled"));
        assert_eq!(later.each_ref().map(|(is_first, _)| *is_first), [false, true, false]);
        assert_eq!([take("ann"), take("bob")].map(Option::unwrap), [vec!["2", "4"], vec!["3"]]);
        assert_eq!([take("ann"), take("bob")], [None, None]);
        assert!(batches.lock().is_empty());
    }
}
