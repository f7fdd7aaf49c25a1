//! Helpers that build client requests for the test rig's master and unpack its responses.

use super::*;

pub(super) fn identity_of(user: &str) -> Identity {
    Identity { user: user.into(), groups: Vec::new() }
}

/// N = 3 and W = `quorum`.
pub(super) fn options_with_quorum(quorum: u8) -> StorageOptions {
    StorageOptions { replication: 3, quorum, ..StorageOptions::default() }
}

pub(super) fn mkdir(path: &str) -> MasterRequest {
    MasterRequest::Mkdir { path: path.into(), parents: false, mode: 0o755 }
}

pub(super) fn stat(path: &str) -> MasterRequest {
    MasterRequest::Stat { path: path.into() }
}

pub(super) fn open_chunk_request(upload: UploadId, ordinal: u32) -> MasterRequest {
    MasterRequest::OpenChunk { upload, ordinal, avoid: Vec::new() }
}

pub(super) fn seal(upload: UploadId, grant: &Grant) -> MasterRequest {
    MasterRequest::SealChunk { upload, chunk: grant.chunk, version: grant.version, length: None }
}

pub(super) fn open_tail_request(file: FileId) -> MasterRequest {
    MasterRequest::OpenTail { file, term: ExclusiveWriter::NONE, avoid: Vec::new() }
}

pub(super) fn seal_tail(file: FileId, grant: &Grant) -> MasterRequest {
    MasterRequest::SealTail { file, chunk: grant.chunk, version: grant.version, writer: WriterId(1) }
}

pub(super) fn status_in(answer: RequestResult) -> FileStatus {
    let Ok(MasterReply::Status(status)) = answer else { panic!("a file, not {answer:?}") };
    status
}

impl Rig {
    pub(super) fn mkdir(&mut self, path: &str) -> RequestResult {
        self.call(mkdir(path))
    }

    /// Returns whether `path` exists.
    pub(super) fn exists(&mut self, path: &str) -> bool {
        self.call(stat(path)).is_ok()
    }

    /// Begins an upload of `path` with N = 3 and W = `quorum`, and opens its first chunk.
    pub(super) fn open_chunk(&mut self, path: &str, quorum: u8) -> (UploadId, Grant) {
        let (upload, _) = self.begin_upload(path, false, options_with_quorum(quorum));
        match self.call(open_chunk_request(upload, 0)) {
            Ok(MasterReply::Grant(grant)) => (upload, grant),
            other => panic!("a grant, not {other:?}"),
        }
    }

    /// Begins an upload. Returns its id and the resolved storage options.
    pub(super) fn begin_upload(
        &mut self,
        path: &str,
        replace: bool,
        options: StorageOptions,
    ) -> (UploadId, StorageOptions) {
        match self.call(MasterRequest::BeginUpload { path: path.into(), replace, mode: 0o644, options }) {
            Ok(MasterReply::Upload { upload, options }) => (upload, options),
            other => panic!("an upload, not {other:?}"),
        }
    }

    pub(super) fn stat(&mut self, path: &str) -> FileStatus {
        status_in(self.call(stat(path)))
    }

    pub(super) fn create(&mut self, path: &str, options: StorageOptions) -> FileId {
        status_in(self.call(MasterRequest::CreateFile { path: path.into(), mode: 0o644, options })).id
    }

    /// Opens a file's tail. Returns the grant and the tail's offset in the file.
    pub(super) fn open_tail(&mut self, file: FileId) -> (Grant, u64) {
        match self.call(open_tail_request(file)) {
            Ok(MasterReply::Tail { grant, offset }) => (grant, offset),
            other => panic!("a tail, not {other:?}"),
        }
    }

    /// Creates a file and opens its tail.
    pub(super) fn open_log(&mut self, path: &str, quorum: u8) -> (FileId, Grant) {
        let file = self.create(path, options_with_quorum(quorum));
        (file, self.open_tail(file).0)
    }

    pub(super) fn delete(&mut self, path: &str, recursive: bool) -> TrashId {
        match self.call(MasterRequest::Delete { path: path.into(), recursive }) {
            Ok(MasterReply::Trashed(entry)) => entry,
            other => panic!("an entry of the trash, not {other:?}"),
        }
    }

    pub(super) fn set_class(&mut self, path: &str, class: Option<StorageClass>, replicas: u8) {
        self.call(MasterRequest::SetClass { path: path.into(), class, replicas }).unwrap();
    }

    pub(super) fn status(&mut self) -> ClusterStatus {
        match self.call(MasterRequest::ClusterStatus) {
            Ok(MasterReply::Cluster(status)) => status,
            other => panic!("a status, not {other:?}"),
        }
    }

    /// Returns a page of findings and the start of the next page.
    pub(super) fn fsck(&mut self, after: Option<ChunkId>, limit: u32) -> (Vec<Finding>, Option<ChunkId>) {
        match self.call(MasterRequest::Fsck { after, limit }) {
            Ok(MasterReply::Findings { findings, next }) => (findings, next),
            other => panic!("findings, not {other:?}"),
        }
    }
}

/// Returns the edit with which compaction moves an extent into a pack.
pub(super) fn move_edit(part: &LivePart) -> Edit {
    let LivePart { place: PartPlace { file, offset }, chunk, at: from, length, .. } = *part;
    Edit::Move { file, offset, chunk, from, piece: Piece { at: 0, length, crc: 0 }, keep: false }
}
