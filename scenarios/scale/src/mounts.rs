//! An emulated mount: a client that sends a mix of requests, one at a time, and follows the leader.

use std::collections::VecDeque;

use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ClientId, ConnId, FileId, RequestId};
use cairn_core_types::message::{
    DelegatedChange, FileKind, Hold, Identity, Lock, LockKind, MasterReply, MasterRequest, Message, Step,
};
use cairn_core_types::path::numbered;
use cairn_core_types::time::{Span, Time};

use crate::catalog::{CREATED, STORAGE, directory_of, home_of, path_of, user};
use crate::network::{Caller, Event, Mail, MountEvent, Network};

/// The mean pause between two activities of a mount.
const THINK_TIME: Span = Span::from_ms(500);
/// The interval at which a holder of delegations renews them, and at which any client retries.
const SHORT_PAUSE: Span = Span::from_ms(100);
/// The number of mounts that fill the log, and the number and size of the attributes that each sets in a row.
const LOG_FILLERS: usize = 16;
const XATTRS_IN_A_ROW: usize = 32;
const XATTR_BYTES: usize = 16 * 1024;

/// What all mounts are doing.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Workload {
    Idle,
    /// Occasional reads, which show whether a master serves.
    Reads,
    /// Reads, namespace changes, uploads, holds, locks and renewals.
    Mixed,
    /// As `Reads`, but a few mounts fill the log with large extended attributes.
    FillLog,
}

pub(crate) fn request_message(
    client: ClientId,
    request: RequestId,
    identity: Identity,
    body: MasterRequest,
) -> Box<Message> {
    Box::new(Message::MasterRequest {
        client,
        request,
        identity,
        stale_ms: 0,
        time: None,
        age_ms: 0,
        writer_hosts: Vec::new(),
        body,
    })
}

#[derive(Default)]
pub(crate) struct Mount {
    index: usize,
    /// The number of generated files.
    files: u64,
    home_path: String,
    /// Whether this client only takes a delegation and renews it.
    is_holder: bool,
    home: Option<FileId>,
    /// The holder of its locks, holds and delegations.
    pack: FileId,
    /// The remaining requests of the current activity, with their names.
    script: VecDeque<(&'static str, MasterRequest)>,
    number: u64,
    master: usize,
    conn: Option<ConnId>,
    first_attempt: Option<Time>,
}

impl Mount {
    /// The clients from index `mounts` on are holders of delegations.
    pub(crate) fn start(index: usize, mounts: usize, files: u64, network: &mut Network) -> Mount {
        let delay = network.jitter(THINK_TIME);
        network.schedule(delay, Event::Mount(index, MountEvent::Timer));
        Mount {
            index,
            files,
            home_path: home_of(index % mounts),
            is_holder: index >= mounts,
            ..Mount::default()
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.script.is_empty()
    }

    pub(crate) fn handle(&mut self, event: MountEvent, workload: Workload, network: &mut Network) {
        let (conn, result) = match event {
            MountEvent::Timer => {
                if self.script.is_empty() {
                    self.choose_activity(workload, network);
                }
                return self.send_next(network);
            }
            MountEvent::Reply(conn, result) => (conn, *result),
            MountEvent::Closed(conn) => (conn, Err(MasterError::Unavailable(String::new()))),
        };
        if self.conn.take_if(|pending| *pending == conn).is_none() {
            return;
        }
        let must_retry = match &result {
            Err(MasterError::Unavailable(_)) => {
                self.master = (self.master + 1) % network.masters;
                true
            }
            Ok(MasterReply::Located(plan)) => plan.extents.iter().any(|extent| extent.replicas.is_empty()),
            result => matches!(result, Err(MasterError::Busy(_))),
        };
        if must_retry {
            let delay = SHORT_PAUSE + network.jitter(SHORT_PAUSE);
            return network.schedule(delay, Event::Mount(self.index, MountEvent::Timer));
        }
        let latency = network.now.since(self.first_attempt.take().unwrap_or(network.now));
        network.counts.longest_request = network.counts.longest_request.max(latency);
        self.number += 1;
        let name = self.script.pop_front().map_or("", |(name, _)| name);
        match result {
            Ok(reply) => self.on_reply(name, reply),
            Err(error) => {
                *network.counts.errors.entry(format!("{name}: {error}")).or_default() += 1;
                self.script.clear();
            }
        }
        self.send_next(network);
    }

    fn send_next(&mut self, network: &mut Network) {
        let Some((name, request)) = self.script.front() else {
            let delay = if self.is_holder { SHORT_PAUSE } else { network.jitter(THINK_TIME + THINK_TIME) };
            return network.schedule(delay, Event::Mount(self.index, MountEvent::Timer));
        };
        let conn = network.connect(self.master, Caller::Mount(self.index, name));
        let client = ClientId(self.index as u64 + 1);
        let message = request_message(client, RequestId(self.number + 1), user(), request.clone());
        network.send(self.master, Mail::Message(conn, message));
        self.conn = Some(conn);
        self.first_attempt.get_or_insert(network.now);
    }

    fn push(&mut self, name: &'static str, request: MasterRequest) {
        self.script.push_back((name, request));
    }

    fn choose_activity(&mut self, workload: Workload, network: &mut Network) {
        let file = network.rng.below(self.files);
        let dice = network.rng.below(100);
        let locate = || MasterRequest::Locate { path: path_of(file), offset: 0, length: STORAGE.chunk_bytes };
        let only_reads = workload == Workload::FillLog && self.index >= LOG_FILLERS;
        match (if only_reads { Workload::Reads } else { workload }, self.home) {
            (Workload::Reads, _) if dice < 10 && !self.is_holder => self.push("locate", locate()),
            (Workload::Idle | Workload::Reads, _) => {}
            (_, None) => self.push("mount", MasterRequest::Stat { path: self.home_path.clone() }),
            (_, Some(_)) if self.is_holder => self.push("renew", MasterRequest::Renew { holder: self.pack }),
            (Workload::FillLog, Some(file)) => {
                let name = "user.blob".into();
                let value = Some(vec![dice as u8; XATTR_BYTES]);
                let request = MasterRequest::SetXattr { file, name, value, exists: None };
                self.script.extend(std::iter::repeat_n(("setxattr", request), XATTRS_IN_A_ROW));
            }
            (Workload::Mixed, Some(home)) => match dice {
                0..40 => self.push("stat", MasterRequest::Stat { path: path_of(file) }),
                40..65 => self.push("locate", locate()),
                65..70 => self
                    .push("list", MasterRequest::List { path: directory_of(file), after: None, limit: 100 }),
                70..75 => self.push("statfs", MasterRequest::StatFileSystem { file: home }),
                75..80 => self.push("du", MasterRequest::Usage { path: directory_of(file) }),
                80..85 => self.push("open", MasterRequest::Stat { path: path_of(file) }),
                85..90 => self.make_move_and_remove_directory(home),
                90..95 => {
                    let path = format!("{}/{}", numbered(home), self.number);
                    let kind = FileKind::Regular;
                    let target = String::new();
                    let options = STORAGE;
                    self.push("create", MasterRequest::MakeNode { path, mode: 0o644, kind, target, options });
                }
                _ => {
                    let path = format!("{}/{}", self.home_path, self.number);
                    let begin =
                        MasterRequest::BeginUpload { path, replace: false, mode: 0o644, options: STORAGE };
                    self.push("begin upload", begin);
                }
            },
        }
    }

    fn make_move_and_remove_directory(&mut self, home: FileId) {
        let [from, to] = ["new", "old"].map(|name| format!("{}/{name}", numbered(home)));
        let path = format!("{from}/");
        let kind = FileKind::Regular;
        let target = String::new();
        self.push("mkdir", MasterRequest::MakeNode { path, mode: 0o755, kind, target, options: STORAGE });
        self.push("rename", MasterRequest::Move { from, to: to.clone(), replace: false, keep_ms: None });
        self.push("rmdir", MasterRequest::Unlink { path: to, directory: true, keep_ms: None });
    }

    /// Queues the requests that depend on a reply.
    fn on_reply(&mut self, name: &str, reply: MasterReply) {
        match (name, reply) {
            ("mount", MasterReply::Status(status)) => {
                self.home = Some(status.node);
                if self.is_holder {
                    self.acquire_delegation(status.node)
                } else {
                    self.push("begin pack", MasterRequest::BeginPack { options: STORAGE })
                }
            }
            ("open", MasterReply::Status(status)) => self.hold_and_lock(status.node),
            (_, MasterReply::Pack(pack)) => self.pack = pack.file,
            (_, MasterReply::Changed(changed)) => {
                self.pack = changed.loan.map_or(self.pack, |given| given.holder)
            }
            (_, MasterReply::Upload { upload, .. }) => {
                self.push("open chunk", MasterRequest::OpenChunk { upload, ordinal: 0, avoid: Vec::new() });
                self.push(
                    "complete upload",
                    MasterRequest::CompleteUpload { upload, length: STORAGE.chunk_bytes },
                );
            }
            _ => {}
        }
    }

    fn acquire_delegation(&mut self, home: FileId) {
        let path = format!("{}/delegated/", numbered(home));
        let host = format!("host-{}", self.index);
        let change = DelegatedChange::Borrow { path, mode: 0o755, host };
        let steps = vec![Step { number: Step::KNOWS_QUOTAS_AND_ACLS, at: CREATED, change, precise: None }];
        let holder = FileId(0);
        let pack = FileId(0);
        self.push("delegate", MasterRequest::Changes { holder, pack, first: 0, steps, options: STORAGE });
    }

    /// The hold stays, as that of a file that remains open.
    fn hold_and_lock(&mut self, file: FileId) {
        let holder = self.pack;
        let hold = vec![Hold { file, is_writable: false }];
        self.push("hold", MasterRequest::HoldFiles { holder, hold, release: Vec::new() });
        for kind in [LockKind::Shared, LockKind::Free] {
            let lock = Lock { owner: 1, kind, ..Lock::default() };
            self.push("lock", MasterRequest::SetLock { holder, file, lock });
        }
    }
}
