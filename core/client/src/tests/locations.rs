//! Block locations across pages, changes of the file, and masters of earlier releases.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::task::{Context, Poll, Waker};

use super::fixture::reads::{EXTENT, FILE, plan};
use super::*;
use crate::Caller;
use crate::locations::{BlockLocation, LocatedPages, of_file};

/// A master with one file, which lists one extent per page. The file has one extent on each server of the
/// current version, and changes to the next version after each page until the last.
struct FakeMaster {
    versions: Vec<Vec<u64>>,
    pages: Cell<usize>,
    is_old: bool,
    requests: RefCell<Vec<&'static str>>,
}

impl FakeMaster {
    fn new(versions: Vec<Vec<u64>>) -> FakeMaster {
        FakeMaster { versions, pages: Cell::new(0), is_old: false, requests: RefCell::default() }
    }

    fn current(&self) -> FilePlan {
        let version = self.pages.get().min(self.versions.len() - 1);
        let extents: Vec<&[u64]> = self.versions[version].chunks(1).collect();
        FilePlan { file: FileId(100 + version as u64), ..plan(&extents) }
    }

    fn status(&self) -> FileStatus {
        let FilePlan { file, length, .. } = self.current();
        FileStatus { id: file, node: FILE, length, chunk_bytes: EXTENT, ..FileStatus::default() }
    }
}

impl Caller for FakeMaster {
    async fn call(&self, request: ClientRequest) -> ClientResult {
        let ClientRequest::Master(request) = request else { panic!("unexpected {request:?}") };
        self.requests.borrow_mut().push(request.name());
        Ok(ClientResponse::Master(match request {
            MasterRequest::ListLocated { .. } | MasterRequest::ListExtents { .. } if self.is_old => {
                return Err(MasterError::Protocol("unknown".into()).into());
            }
            MasterRequest::Stat { .. } => MasterReply::Status(self.status()),
            MasterRequest::List { .. } => MasterReply::Entries { entries: vec![self.status()], more: false },
            MasterRequest::ListExtents { offset, .. } | MasterRequest::LocateFile { offset, .. } => {
                let mut page = self.current();
                page.extents.retain(|extent| extent.file_offset == offset / EXTENT * EXTENT);
                self.pages.set(self.pages.get() + 1);
                MasterReply::Located(page)
            }
            other => panic!("unexpected {other}"),
        }))
    }
}

fn finished<T>(future: impl Future<Output = Result<T, ClientError>>) -> T {
    match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result.unwrap(),
        Poll::Pending => panic!("the fake master responds at once"),
    }
}

fn describe(blocks: &[BlockLocation]) -> Vec<std::string::String> {
    let host = |block: &BlockLocation| block.replicas.first().map(|replica| replica.host.clone());
    blocks
        .iter()
        .map(|block| format!("{}+{} {}", block.offset, block.length, host(block).unwrap_or_default()))
        .collect()
}

#[test]
fn range_takes_only_the_pages_around_it() {
    let master = FakeMaster::new(vec![(1..=9).collect()]);
    assert_eq!(describe(&finished(of_file(&master, "/f", 399..401))), ["300+100 s4", "400+100 s5"]);
    assert_eq!(master.pages.get(), 2);
    for empty in [450..450, 900..u64::MAX] {
        assert_eq!(finished(of_file(&master, "/f", empty)), []);
    }
}

#[test]
fn file_that_changes_between_pages_is_scanned_again() {
    let master = FakeMaster::new(vec![vec![1, 2, 3], vec![4, 5]]);
    assert_eq!(describe(&finished(of_file(&master, "/f", 0..u64::MAX))), ["0+100 s4", "100+100 s5"]);
}

#[test]
fn file_that_keeps_changing_still_gets_contiguous_blocks() {
    let master = FakeMaster::new((1..20).map(|server| vec![server; 2]).collect());
    assert_eq!(describe(&finished(of_file(&master, "/f", 0..u64::MAX))), ["0+100 s5", "100+100 s6"]);
}

#[test]
fn listing_falls_back_to_the_requests_of_earlier_releases() {
    let master = FakeMaster { is_old: true, ..FakeMaster::new(vec![vec![7]]) };
    let mut pages = LocatedPages::new("/".into(), 10);
    let page = finished(pages.next(&master)).unwrap();
    assert_eq!(describe(&page[0].blocks), ["0+100 s7"]);
    assert_eq!(finished(pages.next(&master)), None);
    assert_eq!(master.requests.borrow()[..2], ["ListLocated", "List"]);
}
