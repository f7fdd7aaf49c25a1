//! The order in which a volume's operations run, and which of them run as one.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_core::disk::{DiskHint, DiskPath, DiskRequest};
use cairn_core::id::OpId;

/// Limits on a merged write. The first of its operations completes only with the last.
const MAX_MERGED_BYTES: u64 = 4 << 20;
const MAX_MERGED_WRITES: usize = 64;

/// Operations that one request completes.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) ops: Vec<OpId>,
    pub(super) request: DiskRequest,
    pub(super) hint: DiskHint,
    /// The small writes that run first and complete with a log write, so that one thread does both.
    pub(super) journaled: Vec<(OpId, DiskRequest)>,
}

/// The operations that have not started.
#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<(OpId, DiskRequest, DiskHint)>,
    /// Files being written to. A second writer would only spin on the kernel's lock of the file, and direct
    /// writes rely on being alone.
    writing: Vec<DiskPath>,
}

impl Queue {
    pub(super) fn push(&mut self, op: OpId, request: DiskRequest, hint: DiskHint) {
        // Every commit waits for the log, which has one write in flight, so it overtakes bulk data.
        if matches!(hint, DiskHint::SyncFollows | DiskHint::Journaled) {
            self.waiting.push_front((op, request, hint));
        } else {
            self.waiting.push_back((op, request, hint));
        }
    }

    /// Returns whether an operation can start.
    pub(super) fn has_next(&self) -> bool {
        self.first_free().is_some()
    }

    /// Dequeues the first operation that is not blocked by a write to the same file, and those that it
    /// covers.
    pub(super) fn next(&mut self) -> Option<Task> {
        let (op, request, hint) = self.waiting.remove(self.first_free()?)?;
        let mut task = Task { ops: vec![op], request, hint, journaled: Vec::new() };
        match &mut task.request {
            DiskRequest::Write { path, offset, data, .. } => {
                self.writing.push(path.clone());
                // A direct write waits for the disk, which is faster with more data at once.
                while hint.is_uncached()
                    && length(data) < MAX_MERGED_BYTES
                    && task.ops.len() < MAX_MERGED_WRITES
                    && let Some((op, more_data)) = self.take_write_at(path, *offset + length(data))
                {
                    task.ops.push(op);
                    data.extend(more_data);
                }
            }
            // Identical syncs were requested before this one starts, so it covers all the writes that they
            // must.
            sync @ (DiskRequest::Sync(_) | DiskRequest::SyncDir(_)) => {
                self.waiting.retain(|(op, other, _)| {
                    let is_same = other == sync;
                    task.ops.extend(is_same.then_some(*op));
                    !is_same
                })
            }
            _ => {}
        }
        while hint == DiskHint::SyncFollows
            && let Some((op, write, _)) = self.waiting.pop_front_if(|(_, request, hint)| {
                *hint == DiskHint::Journaled
                    && write_path(request).is_some_and(|path| !self.writing.contains(path))
            })
        {
            self.writing.extend(write_path(&write).cloned());
            task.journaled.push((op, write));
        }
        Some(task)
    }

    /// Lets the next write to the same file go ahead.
    pub(super) fn ended(&mut self, request: &DiskRequest) {
        if let Some(path) = write_path(request) {
            self.writing.retain(|other| other != path);
        }
    }

    /// Replaces the data of the waiting writes by copies, which releases the buffers that it was received
    /// into.
    pub(super) fn copy_payloads(&mut self) {
        for (_, request, _) in &mut self.waiting {
            if let DiskRequest::Write { data, .. } = request {
                data.iter_mut().for_each(|bytes| *bytes = Bytes::copy_from_slice(bytes));
            }
        }
    }

    fn first_free(&self) -> Option<usize> {
        let is_free = |request| write_path(request).is_none_or(|path| !self.writing.contains(path));
        self.waiting.iter().position(|(_, request, _)| is_free(request))
    }

    /// Dequeues the next write to a file, if it is bulk data that starts at `end`.
    fn take_write_at(&mut self, path: &DiskPath, end: u64) -> Option<(OpId, Vec<Bytes>)> {
        let at = self.waiting.iter().position(|(_, request, _)| write_path(request) == Some(path))?;
        let (
            op,
            DiskRequest::Write { offset, data, create: false, .. },
            DiskHint::Uncached | DiskHint::Growing,
        ) = &mut self.waiting[at]
        else {
            return None;
        };
        if *offset != end {
            return None;
        }
        let taken = (*op, std::mem::take(data));
        self.waiting.remove(at);
        Some(taken)
    }
}

fn write_path(request: &DiskRequest) -> Option<&DiskPath> {
    if let DiskRequest::Write { path, .. } = request { Some(path) } else { None }
}

fn length(data: &[Bytes]) -> u64 {
    data.iter().map(|bytes| bytes.len() as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(name: &str) -> DiskPath {
        DiskPath::new(0, name)
    }

    fn write(name: &str, offset: u64, length: usize) -> DiskRequest {
        DiskRequest::Write { path: at(name), offset, data: vec![vec![0; length].into()], create: false }
    }

    /// Returns a queue whose operations are numbered from 0.
    fn queue_of(requests: impl IntoIterator<Item = DiskRequest>, hint: DiskHint) -> Queue {
        let mut queue = Queue::default();
        (0..).zip(requests).for_each(|(op, request)| queue.push(OpId(op), request, hint));
        queue
    }

    /// Runs the tasks one after the other, and returns their operations.
    fn drain(mut queue: Queue) -> Vec<Vec<u64>> {
        let run = || {
            let task = queue.next()?;
            queue.ended(&task.request);
            Some(task.ops.iter().map(|op| op.0).collect())
        };
        std::iter::from_fn(run).collect()
    }

    #[test]
    fn only_identical_queued_syncs_are_coalesced() {
        let sync = |name| DiskRequest::Sync(at(name));
        let list = || DiskRequest::List(at("b"));
        let requests = [sync("a"), sync("b"), DiskRequest::SyncDir(at("a")), sync("a"), list(), list()];
        assert_eq!(
            drain(queue_of(requests, DiskHint::None)),
            [vec![0, 3], vec![1], vec![2], vec![4], vec![5]]
        );
    }

    #[test]
    fn a_file_has_one_writer_at_a_time_and_others_go_ahead() {
        let mut queue = queue_of([write("a", 0, 1), write("a", 1, 1), write("b", 0, 1)], DiskHint::None);
        let first = queue.next().unwrap();
        assert_eq!(first.ops, [OpId(0)]);
        assert_eq!(queue.next().unwrap().ops, [OpId(2)]);
        assert!(!queue.has_next() && queue.next().is_none());
        queue.ended(&first.request);
        assert_eq!(queue.next().unwrap().ops, [OpId(1)]);
    }

    #[test]
    fn adjacent_bulk_writes_are_merged_up_to_a_limit() {
        let scattered =
            [write("a", 0, 5), write("b", 5, 5), write("a", 5, 2), write("a", 9, 1), write("a", 7, 2)];
        assert_eq!(drain(queue_of(scattered, DiskHint::Uncached)), [vec![0, 2], vec![1], vec![3], vec![4]]);
        let long = (0..6).map(|mib| write("a", mib << 20, 1 << 20));
        assert_eq!(drain(queue_of(long, DiskHint::Uncached)), [vec![0, 1, 2, 3], vec![4, 5]]);
    }

    #[test]
    fn a_journaled_write_runs_with_the_log_write_unless_its_file_is_busy() {
        let mut queue = queue_of([write("busy", 0, 1)], DiskHint::None);
        queue.next().unwrap();
        queue.push(OpId(1), write("busy", 1, 1), DiskHint::Journaled);
        queue.push(OpId(2), write("a", 0, 1), DiskHint::Journaled);
        queue.push(OpId(3), write("log", 0, 1), DiskHint::SyncFollows);
        let task = queue.next().unwrap();
        assert_eq!((task.ops, task.journaled), (vec![OpId(3)], vec![(OpId(2), write("a", 0, 1))]));
        queue.push(OpId(4), write("a", 1, 1), DiskHint::None);
        assert!(!queue.has_next());
    }

    #[test]
    fn a_log_write_overtakes_bulk_data() {
        let mut queue = queue_of([write("a", 0, 1)], DiskHint::Uncached);
        queue.push(OpId(1), write("log", 0, 1), DiskHint::SyncFollows);
        assert_eq!(drain(queue), [[1], [0]]);
    }
}
