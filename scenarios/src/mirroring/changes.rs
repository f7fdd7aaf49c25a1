//! Changes a directory tree at random, in every way that a mirror copies and a feed reports.

use bytes::Bytes;
use cairn_core::client::{AppendMode, ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::message::{FileKind, FileStatus, MasterRequest, Replaces, StorageOptions};
use cairn_core::rng::Rng;
use runtime_sim::ClientHandle;

use super::OUTSIDE;
use super::tree::stat;
use crate::shape::Shape;
use crate::workload::access::model::Acl;
use crate::workload::content::Content;
use crate::workload::mix::Mix;
use crate::workload::operation::{Operation, Outcome, Storage};
use crate::workload::perform::{RequestResult, list, master, perform};

/// In a listing `a-` follows `a`, but as a path it sorts before `a/b`.
const NAMES: [&str; 5] = ["a", "a-", "b", "c", "é"];
const RESTORE_POINT: &str = "restore-point";
/// A content's number also names its temporary files, so it must differ from those of other users.
const FIRST_NUMBER: u32 = 1 << 30;
/// Begins the names of directories that are created exactly once.
pub(super) const MARKER_PREFIX: &str = "marker";

pub(super) struct Writer {
    pub(super) client: ClientHandle,
    pub(super) rng: Rng,
    storage: Storage,
    mix: Mix,
    /// Numbers the contents, markers and snapshots.
    count: u32,
    /// The markers whose creation was acknowledged, in order.
    pub(super) markers: Vec<String>,
    /// A change has an unknown outcome, so it may still take effect.
    pub(super) is_uncertain: bool,
}

impl Writer {
    pub(super) fn new(client: ClientHandle, rng: Rng, shape: &Shape) -> Writer {
        Writer {
            client,
            rng,
            storage: shape.storage(),
            mix: shape.mix,
            count: FIRST_NUMBER,
            markers: Vec::new(),
            is_uncertain: false,
        }
    }

    /// Attempts `count` changes below `top`, and then creates a marker. The master rejects some of them.
    pub(super) async fn change(&mut self, top: &str, count: u64) {
        for _ in 0..count {
            let result = self.change_once(top).await;
            self.note(&result);
        }
        self.count += 1;
        let name = format!("{MARKER_PREFIX}{}", self.count);
        let path = format!("{top}/{name}");
        let created =
            self.request(MasterRequest::Mkdir { path: path.clone(), parents: false, mode: 0o755 }).await;
        self.note(&created);
        self.markers.extend(created.is_ok().then_some(name));
        let deleted = self.request(MasterRequest::Delete { path, recursive: true }).await;
        self.note(&deleted);
    }

    /// Exchanges two entries of `top`, which changes no data.
    pub(super) async fn exchange_entries(&mut self, top: &str) {
        if let [(first, ..), .., (second, ..)] = &list(&self.client, top, 100).await.unwrap_or_default()[..] {
            let (first, second) = (format!("{top}/{first}"), format!("{top}/{second}"));
            let result = self.request(MasterRequest::Exchange { first, second }).await;
            self.note(&result);
        }
    }

    fn note(&mut self, result: &RequestResult<()>) {
        use MasterError::*;
        self.is_uncertain |= !matches!(
            result,
            Ok(())
                | Err(ClientError::Master(
                    NotFound(_)
                        | AlreadyExists(_)
                        | NotADirectory(_)
                        | IsADirectory(_)
                        | NotEmpty(_)
                        | InvalidArgument(_)
                ))
        );
    }

    async fn request(&self, request: MasterRequest) -> RequestResult<()> {
        master(&self.client, request).await.map(drop)
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.rng.below(from.len() as u64) as usize].clone()
    }

    fn data(&mut self, max_length: u64) -> Bytes {
        self.count += 1;
        let length = self.rng.between(1, max_length);
        Content { number: self.count, length: length as u32 }.bytes(0, length)
    }

    async fn change_once(&mut self, top: &str) -> RequestResult<()> {
        use MasterRequest as R;
        let (mut directories, mut files, mut visited) = (vec![top.to_owned()], Vec::new(), 0);
        while let Some(directory) = directories.get(visited).cloned() {
            for (name, is_directory, _) in list(&self.client, &directory, 100).await? {
                if is_directory { &mut directories } else { &mut files }.push(format!("{directory}/{name}"));
            }
            visited += 1;
        }
        // This name may exist, with any type.
        let path = format!("{}/{}", self.pick(&directories), self.pick(&NAMES));
        let (options, mode) = (StorageOptions::default(), self.pick(&[0o755, 0o640, 0o6750, 0o1777]));
        if files.len() < 3 && self.rng.chance(2, 3) || files.is_empty() {
            return self.create_file(path).await;
        }
        let mkdir = R::Mkdir { path: path.clone(), parents: false, mode };
        if directories.len() < 3 && self.rng.chance(1, 2) {
            return self.request(mkdir).await;
        }
        let file = self.pick(&files);
        let entries = [&directories[1..], &files[..]].concat();
        let entry = if self.rng.chance(1, 2) {
            self.pick(&entries)
        } else {
            self.pick(&[&directories[1..], &files[..1]].concat())
        };
        let outside = format!("{OUTSIDE}/{}", self.pick(&NAMES[..2]));
        let request = match self.mix.roll(&mut self.rng, 30) {
            0..=1 => return self.create_file(path).await,
            2..=6 => {
                let file = stat(&self.client, &file).await?;
                return self.edit(file).await;
            }
            7 => return self.append(file).await,
            8 => mkdir,
            9..=11 => {
                let to = if self.rng.chance(1, 6) { outside } else { path };
                R::Link { file: stat(&self.client, &file).await?.node, to }
            }
            12 => {
                let kinds = [(FileKind::Link, "../a"), (FileKind::Fifo, ""), (FileKind::BlockDevice, "8:1")];
                let (kind, target) = self.pick(&kinds);
                R::MakeNode { path, mode, kind, target: target.into(), options }
            }
            13..=14 => R::Rename { from: entry, to: path, replace: true },
            15 => R::Rename { from: entry, to: outside, replace: true },
            16 => R::Rename { from: outside, to: path, replace: true },
            17..=18 => R::Exchange { first: entry, second: self.pick(&entries) },
            19 => R::Delete { path: entry, recursive: true },
            20 => {
                let notes = format!("etag {}", self.rng.below(100));
                R::Publish { from: file.clone(), to: file, replaces: Replaces::Anything, notes }
            }
            21 if self
                .request(R::CreateSnapshot { path: top.into(), name: RESTORE_POINT.into() })
                .await
                .is_ok() =>
            {
                return Ok(());
            }
            21 => {
                self.count += 1;
                R::RestoreSnapshot {
                    path: top.into(),
                    name: RESTORE_POINT.into(),
                    keep_as: format!("kept{}", self.count),
                }
            }
            22..=23 => return self.create_file(outside).await,
            24..=25 => R::Rename { from: outside, to: file, replace: true },
            _ => {
                let path = if self.rng.chance(1, 5) { top } else { &entry };
                let node = stat(&self.client, path).await?;
                self.draw_attributes(&node, mode)
            }
        };
        self.request(request).await
    }

    fn draw_attributes(&mut self, node: &FileStatus, mode: u16) -> MasterRequest {
        let file = node.node;
        match self.rng.below(3) {
            0 => {
                let (owner, group) = (Some(self.pick(&["ann", "bob"]).into()), Some("staff".into()));
                MasterRequest::SetAttributes { file, mode: Some(mode), owner, group, modified: None }
            }
            1 => {
                let value = self.rng.chance(3, 4).then(|| self.data(8).to_vec());
                MasterRequest::SetXattr {
                    file,
                    name: self.pick(&["user.a", "user.b"]).into(),
                    value,
                    exists: None,
                }
            }
            _ => {
                let has_default = node.directory && self.rng.chance(2, 3);
                let mut draw = || Acl::draw(&mut self.rng, &["ann"], &["staff"]).to_protocol();
                let (access, default) = (Some(draw()), has_default.then(draw));
                let remove_default = node.directory && !has_default;
                MasterRequest::SetAcl { file, access, default, remove_default, expected: None }
            }
        }
    }

    async fn create_file(&mut self, path: String) -> RequestResult<()> {
        self.count += 1;
        let content = Content { number: self.count, length: self.pick(&[0, 100, 3_000, 20_000]) };
        let outcome =
            perform(&self.client, &Operation::put(&path, content, true, 65_536, self.storage)).await;
        self.is_uncertain |= !matches!(outcome, Outcome::Stored { .. } | Outcome::Refused(_));
        Ok(())
    }

    async fn edit(&mut self, file: FileStatus) -> RequestResult<()> {
        let offset = self.rng.below(file.length + 1);
        let edits = match self.rng.below(6) {
            0..=1 => vec![FileEdit::Write { offset, data: self.data(500) }],
            2 => vec![FileEdit::Append { data: self.data(500) }],
            3 => vec![FileEdit::Hole { offset, length: self.rng.between(1, 5_000) }],
            4 => vec![FileEdit::Cut { length: offset }],
            _ => vec![
                FileEdit::Cut { length: offset },
                FileEdit::Grow { from: offset, length: file.length + 1 },
            ],
        };
        if file.kind != FileKind::Regular {
            return Ok(());
        }
        let (storage, pack_key) = ((file.replication, 0), file.pack_key);
        self.client.call(ClientRequest::Edit { file: file.node, storage, pack_key, edits }).await.map(drop)
    }

    /// Leaves the tail open, so that the next snapshot or demotion has to seal it.
    pub(super) async fn append(&mut self, path: String) -> RequestResult<()> {
        let mode = AppendMode { create: Some((0o644, self.storage.options())), exclusive: false };
        let record = self.data(200);
        if let ClientResponse::Appending { handle, .. } =
            self.client.call(ClientRequest::OpenAppend { path, mode }).await?
        {
            self.client.call(ClientRequest::Append { handle, record, expected: None }).await?;
        }
        Ok(())
    }
}
