//! The calls that compaction and defragmentation make, their concurrency and their counters.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::task::{Context, Poll, Waker};

use super::*;
use crate::Caller;
use crate::compaction::{Cleaned, clean, gather};

const MIB: u32 = 1 << 20;
/// The position with which the master reports that it has more candidates than it listed.
const NEXT_ROUND: Option<PartPlace> = Some(PartPlace { file: FileId(0), offset: u64::MAX });
const NEXT_PAGE: Option<PartPlace> = Some(PartPlace { file: FileId(50), offset: 0 });

type Page = (Vec<LivePart>, Option<PartPlace>);

/// A client that lists `pages` and serves all other calls, unless `script` returns a result. Each call
/// takes one poll, so calls with the same poll number are concurrent.
struct FakeClient<S> {
    script: S,
    pages: RefCell<VecDeque<Page>>,
    poll: Cell<u32>,
    calls: RefCell<Vec<(u32, ClientRequest)>>,
}

fn scripted<S: Fn(&ClientRequest) -> Option<ClientResult>>(pages: Vec<Page>, script: S) -> FakeClient<S> {
    FakeClient { script, pages: RefCell::new(pages.into()), poll: Cell::new(0), calls: RefCell::default() }
}

impl<S: Fn(&ClientRequest) -> Option<ClientResult>> Caller for FakeClient<S> {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        let started = self.poll.get();
        self.calls.borrow_mut().push((started, request.clone()));
        poll_fn(|_| if self.poll.get() > started { Poll::Ready(()) } else { Poll::Pending }).await;
        (self.script)(&request).unwrap_or_else(|| Ok(self.serve(request)))
    }
}

impl<S: Fn(&ClientRequest) -> Option<ClientResult>> FakeClient<S> {
    fn serve(&self, request: ClientRequest) -> ClientResponse {
        match request {
            ClientRequest::Master(MasterRequest::ListParts { .. } | MasterRequest::ListScattered { .. }) => {
                let (parts, next) = self.pages.borrow_mut().pop_front().expect("another page");
                ClientResponse::Master(MasterReply::Parts { parts, next })
            }
            ClientRequest::Master(MasterRequest::LocateFile { .. }) => located(plan(&[4, 6])),
            ClientRequest::Master(MasterRequest::StatFile { .. }) => {
                let status = FileStatus { id: FileId(200), ..FileStatus::default() };
                ClientResponse::Master(MasterReply::Status(status))
            }
            ClientRequest::Master(MasterRequest::LocateChunks { chunks }) => {
                let whole_chunk = |chunk: ChunkId| ExtentPlan {
                    chunk: sealed_chunk(chunk.0, 100),
                    ..plan(&[100]).extents[0].clone()
                };
                located(FilePlan { extents: chunks.into_iter().map(whole_chunk).collect(), ..plan(&[]) })
            }
            ClientRequest::Edit { .. } => ClientResponse::Moved { skipped: Vec::new() },
            ClientRequest::Fetch(plan) => zeros(plan.extents.iter().map(|extent| extent.length).sum()),
            _ => ClientResponse::Done,
        }
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        for poll in 0..1_000 {
            self.poll.set(poll);
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return output;
            }
        }
        panic!("the pass does not end");
    }

    fn compact(&self, max_bytes: u64) -> Result<Cleaned, ClientError> {
        self.run(clean(self, 40, max_bytes, true))
    }

    fn defragment(&self) -> Result<Cleaned, ClientError> {
        let mut total = Cleaned::default();
        self.run(gather(self, None, 0, false, &mut total)).map(|_| total)
    }

    fn requests(&self) -> Vec<ClientRequest> {
        self.calls.borrow().iter().map(|(_, request)| request.clone()).collect()
    }

    /// Returns the edited files, grouped into concurrent edits.
    fn batches(&self) -> Vec<Vec<u64>> {
        let edit = |(poll, request): &(u32, ClientRequest)| match request {
            ClientRequest::Edit { file, .. } => Some((*poll, file.0)),
            _ => None,
        };
        let edits: Vec<(u32, u64)> = self.calls.borrow().iter().filter_map(edit).collect();
        edits.chunk_by(|a, b| a.0 == b.0).map(|batch| batch.iter().map(|(_, file)| *file).collect()).collect()
    }
}

fn zeros(length: u64) -> ClientResponse {
    ClientResponse::Data(vec![vec![0; length as usize].into()])
}

/// Returns an extent at offset 7 of a file whose content id is 100 more than its node id.
fn extent(file: u64, chunk: u64, at: u32, length: u32) -> LivePart {
    LivePart {
        place: PartPlace { file: FileId(file), offset: 7 },
        content: FileId(100 + file),
        chunk: ChunkId(chunk),
        at,
        length,
        replication: 2,
        pack_key: PackKey(3),
        is_continued: false,
    }
}

/// Returns an extent of 10 bytes in a chunk of its own.
fn small(file: u64) -> LivePart {
    extent(file, file, 20, 10)
}

/// Returns consecutive extents from file offset 7, each at offset 20 of the chunk with its index.
fn plan(lengths: &[u64]) -> FilePlan {
    let extent = |index: usize| ExtentPlan {
        index: index as u32,
        file_offset: 7 + lengths[..index].iter().sum::<u64>(),
        chunk_offset: 20,
        length: lengths[index],
        chunk: sealed_chunk(index as u64, 100),
        replicas: Vec::new(),
        group: None,
        decode: None,
        corrupt: 0,
        is_hole: false,
    };
    FilePlan { file: FileId(101), length: 100, extents: (0..lengths.len()).map(extent).collect(), tail: None }
}

fn located(plan: FilePlan) -> ClientResponse {
    ClientResponse::Master(MasterReply::Located(plan))
}

fn counts(parts: u64, bytes: u64, left: u64) -> Result<Cleaned, ClientError> {
    Ok(Cleaned { parts, bytes, left })
}

fn list(after: Option<PartPlace>) -> ClientRequest {
    ClientRequest::Master(MasterRequest::ListParts { after, limit: 1_000, dead_percent: 40 })
}

fn locate(content: u64) -> ClientRequest {
    ClientRequest::Master(MasterRequest::LocateFile { file: FileId(content), offset: 7, length: 10 })
}

fn edit(edits: Vec<FileEdit>) -> ClientRequest {
    ClientRequest::Edit { file: FileId(1), storage: (2, 0), pack_key: PackKey(3), edits }
}

/// Returns the chunk, the offset and the length of each range that a request reads.
fn fetched(request: &ClientRequest) -> Vec<(u64, u64, u64)> {
    let ClientRequest::Fetch(FilePlan { file: FileId(0), extents, .. }) = request else { return Vec::new() };
    extents.iter().map(|extent| (extent.chunk.chunk.0, extent.chunk_offset, extent.length)).collect()
}

#[test]
fn extents_of_a_chunk_are_located_once_read_together_and_moved_in_one_edit() {
    // The file offset, the offset in the chunk, and the position in what is read.
    let positions = [(0, 20, 0), (100, 40, 20), (200, MIB, 30)];
    let part =
        |(offset, at, _)| LivePart { place: PartPlace { file: FileId(1), offset }, ..extent(1, 1, at, 10) };
    let client = scripted(vec![(positions.map(part).into(), None)], |request| match request {
        ClientRequest::Fetch(_) => Some(Ok(ClientResponse::Data(vec![slice(0..4), slice(4..40)]))),
        ClientRequest::Edit { .. } => Some(Ok(ClientResponse::Moved { skipped: vec![105] })),
        _ => None,
    });
    assert_eq!(client.compact(u64::MAX), counts(2, 20, 1));
    let requests = client.requests();
    let chunk = ChunkId(1);
    assert_eq!(
        requests[..2],
        [list(None), ClientRequest::Master(MasterRequest::LocateChunks { chunks: vec![chunk] })]
    );
    assert_eq!(fetched(&requests[2]), [(1, 20, 30), (1, MIB.into(), 10)]);
    let moves = positions.map(|(offset, at, read)| FileEdit::Move {
        offset,
        chunk,
        at,
        data: slice(read..read + 10),
        keep: true,
        shares: true,
    });
    assert_eq!(requests[3..], [edit(moves.into())]);
}

#[test]
fn compaction_works_with_a_master_that_locates_only_files() {
    let client = scripted(vec![(vec![extent(1, 0, 20, 10)], None)], |request| match request {
        ClientRequest::Master(MasterRequest::LocateChunks { .. } | MasterRequest::FreeRetained) => {
            Some(Err(MasterError::Protocol("unknown request".into()).into()))
        }
        request => (*request == locate(101)).then(|| Ok(located(plan(&[10])))),
    });
    assert_eq!(client.run(clean(&client, 40, u64::MAX, false)), counts(1, 10, 0));
    assert_eq!(client.requests()[0], ClientRequest::Master(MasterRequest::FreeRetained));
}

#[test]
fn concurrent_moves_are_limited_in_size() {
    for (lengths, expected) in
        [(vec![16 * MIB, 16 * MIB, 1, 1], vec![2, 2]), (vec![1, 33 * MIB, 1], vec![1, 1, 1])]
    {
        let parts = (1..).zip(lengths).map(|(file, length)| extent(file, file, 0, length)).collect();
        let client = scripted(vec![(parts, None)], |_| None);
        client.compact(u64::MAX).unwrap();
        assert_eq!(client.batches().iter().map(Vec::len).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn shared_bytes_are_moved_for_one_file_before_the_others() {
    let positions = [(1, 0, 20), (1, 0, 20), (1, 5, 5), (1, 10, 10), (1, 10, 11), (1, 11, 10), (2, 0, 5)];
    let parts = (1..).zip(positions).map(|(file, (chunk, at, length))| extent(file, chunk, at, length));
    let client = scripted(vec![(parts.collect(), None)], |_| None);
    assert_eq!(client.compact(u64::MAX), counts(7, 81, 0));
    assert_eq!(client.batches(), [vec![1, 5, 7], vec![2, 3, 4, 6]]);
}

#[test]
fn compaction_stops_at_its_byte_limit_but_not_inside_a_stripe() {
    // Only the last extent of a batch tells whether a stripe is open.
    for (max_bytes, continued, moved, pages_left) in [
        (640, &[][..], 64, 1),
        (640, &[1], 64, 1),
        (641, &[], 65, 1),
        (650, &[], 65, 1),
        (651, &[], 66, 0),
        (640, &[64], 65, 1),
        (640, &[64, 65], 66, 0),
    ] {
        let part = |file| LivePart { is_continued: continued.contains(&file), ..small(file) };
        let client =
            scripted(vec![((1..=65).map(part).collect(), NEXT_PAGE), (vec![part(66)], None)], |_| None);
        assert_eq!(client.compact(max_bytes), counts(moved, moved * 10, 0), "{max_bytes} {continued:?}");
        assert_eq!(client.pages.borrow().len(), pages_left);
    }
}

#[test]
fn compaction_stops_after_a_round_that_moves_nothing() {
    let pages = vec![
        (vec![small(1)], NEXT_PAGE),
        (Vec::new(), NEXT_ROUND),
        (vec![small(2)], NEXT_ROUND),
        (Vec::new(), NEXT_PAGE),
        (Vec::new(), NEXT_ROUND),
    ];
    let client = scripted(pages, |_| None);
    assert_eq!(client.compact(u64::MAX), counts(2, 20, 0));
    assert!(client.pages.borrow().is_empty());
}

#[test]
fn chunk_is_skipped_after_a_failed_read() {
    for (read, expected) in [
        (Ok(zeros(9)), counts(1, 10, 2)),
        (Err(ClientError::NoReplica(ChunkId(1))), counts(1, 10, 2)),
        (Ok(ClientResponse::Done), counts(1, 10, 2)),
        (Err(ClientError::Closed), Err(ClientError::Closed)),
    ] {
        let pages = vec![(vec![small(1)], NEXT_PAGE), (vec![extent(2, 1, 50, 10), small(3)], None)];
        let client = scripted(pages, |request| (fetched(request) == [(1, 20, 10)]).then(|| read.clone()));
        assert_eq!(client.compact(u64::MAX), expected, "{read:?}");
        assert!(!client.batches().concat().contains(&1));
    }
}

#[test]
fn extent_is_not_counted_as_moved_if_its_edit_fails() {
    let failing = || {
        scripted(vec![(vec![small(1)], None)], |request| {
            matches!(request, ClientRequest::Edit { .. }).then(|| Err(denied().into()))
        })
    };
    assert_eq!(failing().compact(u64::MAX), counts(0, 0, 1));
    assert_eq!(failing().defragment(), counts(0, 0, 1));
}

#[test]
fn failed_listing_fails_the_pass() {
    let client = scripted(Vec::new(), |_| Some(Err(denied().into())));
    assert_eq!(client.compact(1), Err(denied().into()));
    assert_eq!(client.defragment(), Err(denied().into()));
    let result = scripted(Vec::new(), |_| Some(Ok(ClientResponse::Done))).compact(1);
    assert!(matches!(result, Err(ClientError::Master(MasterError::Protocol(_)))), "{result:?}");
}

#[test]
fn defragmentation_moves_a_range_in_one_edit_without_the_tail_and_unshares_zeros() {
    for keep in [false, true] {
        let client = scripted(vec![(vec![small(1)], NEXT_PAGE)], |request| match request {
            ClientRequest::Master(MasterRequest::LocateFile { .. }) => {
                let plan = plan(&[4, 6, 5]);
                Some(Ok(located(FilePlan { tail: plan.extents.last().cloned(), ..plan })))
            }
            ClientRequest::Fetch(_) => Some(Ok(ClientResponse::Data(vec![slice(0..4), vec![0; 6].into()]))),
            _ => None,
        });
        let mut total = Cleaned { parts: 1, bytes: 1, left: 1 };
        assert_eq!(client.run(gather(&client, NEXT_ROUND, 30, keep, &mut total)), Ok(NEXT_PAGE));
        assert_eq!(Ok(total), counts(3, 11, 1));
        let moved = |offset, chunk, data, shares| FileEdit::Move {
            offset,
            chunk: ChunkId(chunk),
            at: 20,
            data,
            keep,
            shares,
        };
        let expected = [
            ClientRequest::Master(MasterRequest::ListScattered { from: NEXT_ROUND, rest_ms: 30 }),
            locate(101),
            edit(vec![moved(7, 0, slice(0..4), true), moved(11, 1, vec![0; 6].into(), false)]),
        ];
        let mut requests = client.requests();
        assert_eq!(fetched(&requests.remove(2)), [(0, 20, 4), (1, 20, 6)]);
        assert_eq!(requests, expected);
    }
}

#[test]
fn range_is_not_read_if_it_has_become_one_extent_or_too_large() {
    for (lengths, is_read) in [(&[10][..], false), (&[1, 32 << 20], false), (&[1, (32 << 20) - 1], true)] {
        let client = scripted(vec![(vec![small(1)], None)], |request| match request {
            ClientRequest::Fetch(_) => Some(Err(denied().into())),
            request => (*request == locate(101)).then(|| Ok(located(plan(lengths)))),
        });
        let Cleaned { parts, left, .. } = client.defragment().unwrap();
        assert_eq!((parts, left), (0, u64::from(is_read)));
        assert_eq!(client.requests().len(), 2 + usize::from(is_read));
    }
}

#[test]
fn defragmentation_continues_after_a_failed_range_unless_the_client_is_closed() {
    for (result, expected) in [
        (Err(denied().into()), counts(2, 10, 1)),
        (Ok(ClientResponse::Done), counts(2, 10, 1)),
        (Err(ClientError::Closed), Err(ClientError::Closed)),
    ] {
        let pages = vec![(vec![small(1), small(2)], None)];
        let client = scripted(pages, |request| (*request == locate(101)).then(|| result.clone()));
        assert_eq!(client.defragment(), expected);
    }
    let client = scripted(vec![(vec![small(1)], None)], |request| {
        matches!(request, ClientRequest::Fetch(_)).then(|| Ok(zeros(9)))
    });
    assert_eq!(client.defragment(), counts(0, 0, 1));
}

#[test]
fn changing_file_is_located_again_by_its_current_content_id_up_to_twenty_times() {
    let stat = ClientRequest::Master(MasterRequest::StatFile { file: FileId(1) });
    for (misses, expected) in [(20, counts(2, 10, 0)), (21, counts(0, 0, 1))] {
        let seen = Cell::new(0);
        let client = scripted(vec![(vec![small(1)], None)], |request| {
            let is_locate = matches!(request, ClientRequest::Master(MasterRequest::LocateFile { .. }));
            seen.set(seen.get() + u32::from(is_locate));
            (is_locate && seen.get() <= misses).then(|| Err(MasterError::NotFound("file".into()).into()))
        });
        assert_eq!(client.defragment(), expected);
        assert_eq!(client.requests()[1..4], [locate(101), stat.clone(), locate(200)]);
    }
}
