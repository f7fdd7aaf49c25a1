//! A master's directory, in memory, with the latencies of an SSD.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use cairn_core_master::checkpoint;
use cairn_core_types::disk::{DiskError, DiskOk, DiskPath, DiskRequest, DiskResult, Entry};
use cairn_core_types::payload::Payload;
use cairn_core_types::time::Span;

const ACCESS_TIME: Span = Span(50_000);
const SYNC_TIME: Span = Span::from_ms(1);
/// 500 MB/s.
const NANOS_PER_BYTE: u64 = 2;
/// The name under which a master writes its own checkpoint. Only a restart would read it, so its bytes are
/// discarded.
const NEW_CHECKPOINT: &str = "checkpoint.new";

pub(crate) type Files = BTreeMap<String, File>;

pub(crate) enum File {
    InMemory(Vec<u8>),
    /// A generated checkpoint with its length. A large one would not fit in memory beside its catalog.
    Cached(std::fs::File, u64),
}

impl Default for File {
    fn default() -> File {
        File::InMemory(Vec::new())
    }
}

impl File {
    fn len(&self) -> u64 {
        match self {
            File::InMemory(bytes) => bytes.len() as u64,
            File::Cached(_, length) => *length,
        }
    }

    fn read(&self, offset: u64, length: u64) -> Bytes {
        let offset = offset.min(self.len());
        let length = length.min(self.len() - offset) as usize;
        match self {
            File::InMemory(bytes) => Bytes::copy_from_slice(&bytes[offset as usize..][..length]),
            File::Cached(file, _) => {
                let mut bytes = vec![0; length];
                file.read_exact_at(&mut bytes, offset).expect("the cache does not change during a run");
                bytes.into()
            }
        }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut Vec<u8> {
        let File::InMemory(bytes) = self else { panic!("a master does not change a finished checkpoint") };
        bytes
    }
}

#[derive(Default)]
pub(crate) struct Disk {
    files: Files,
    /// The number of checkpoints that the master has completed.
    pub(crate) checkpoints: u64,
}

impl Disk {
    pub(crate) fn new(files: Files) -> Disk {
        Disk { files, checkpoints: 0 }
    }

    pub(crate) fn is_writing_checkpoint(&self) -> bool {
        self.files.contains_key(NEW_CHECKPOINT)
    }

    /// Frees the memory of the checkpoints that the master has loaded.
    pub(crate) fn discard_checkpoints(&mut self) {
        let checkpoints = self.files.iter_mut().filter(|(name, _)| checkpoint::index(name).is_some());
        checkpoints.for_each(|(_, file)| *file = File::default());
    }

    /// Executes an operation, and returns its duration and its result.
    pub(crate) fn execute(&mut self, request: &DiskRequest) -> (Span, DiskResult) {
        let result = self.apply(request);
        let transfer = |bytes: u64| ACCESS_TIME + Span(bytes * NANOS_PER_BYTE);
        let duration = match (request, &result) {
            (DiskRequest::Sync(_) | DiskRequest::SyncDir(_) | DiskRequest::SyncAll { .. }, _) => SYNC_TIME,
            (DiskRequest::Write { data, .. }, _) => transfer(data.iter().map(|part| part.len() as u64).sum()),
            (_, Ok(DiskOk::Data(payload))) => transfer(payload.len()),
            _ => ACCESS_TIME,
        };
        (duration, result)
    }

    fn file(&mut self, path: &DiskPath) -> Result<&mut File, DiskError> {
        self.files.get_mut(&*path.name).ok_or(DiskError::NotFound)
    }

    fn apply(&mut self, request: &DiskRequest) -> DiskResult {
        match request {
            DiskRequest::List(_) => {
                let entry = |(name, file): (&String, &File)| Entry {
                    name: name.clone(),
                    length: file.len(),
                    directory: false,
                };
                return Ok(DiskOk::Entries(self.files.iter().map(entry).collect()));
            }
            DiskRequest::Read { path, offset, length } => {
                let bytes = self.file(path)?.read(*offset, (*length).into());
                return Ok(DiskOk::Data(Payload::new(*offset, bytes)));
            }
            DiskRequest::Write { path, offset, data, create } => {
                if *create {
                    self.files.entry(path.name.to_string()).or_default();
                }
                let file = self.file(path)?.bytes_mut();
                let mut at = *offset as usize;
                for part in data.iter().filter(|_| &*path.name != NEW_CHECKPOINT) {
                    file.resize(file.len().max(at + part.len()), 0);
                    file[at..at + part.len()].copy_from_slice(part);
                    at += part.len();
                }
            }
            DiskRequest::Truncate { path, length } => {
                self.file(path)?.bytes_mut().resize(*length as usize, 0)
            }
            DiskRequest::Rename { from, to } => {
                let bytes = self.files.remove(&*from.name).ok_or(DiskError::NotFound)?;
                self.files.insert(to.name.to_string(), bytes);
                self.checkpoints += u64::from(&*from.name == NEW_CHECKPOINT);
            }
            DiskRequest::Remove(path) => drop(self.files.remove(&*path.name).ok_or(DiskError::NotFound)?),
            DiskRequest::Sync(path) => _ = self.file(path)?,
            DiskRequest::DirectoryStamp(_) => return Ok(DiskOk::DirectoryStamp(None)),
            DiskRequest::Space { .. } => {
                return Ok(DiskOk::Space { total: 1 << 41, free: 1 << 40, files: u64::MAX });
            }
            DiskRequest::MakeDir(_) | DiskRequest::SyncDir(_) | DiskRequest::SyncAll { .. } => {}
        }
        Ok(DiskOk::Done)
    }
}
