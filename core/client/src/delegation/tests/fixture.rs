//! A [`Delegated`] whose requests stay in flight until the test responds to them.
//!
//! The holder is 100, new delegated directories count from 101, packs from 200, and the ids that the mount
//! allocates from 1000. Smaller ids existed before.

use super::*;

pub(super) const TIMEOUT_MS: u64 = 30_000;
pub(super) const STORAGE_OPTIONS: StorageOptions =
    StorageOptions { replication: 3, quorum: 2, chunk_bytes: 1 << 20, durability: Durability::Async };
/// The master's wall clock at time zero.
const CLOCK_MS: u64 = 1_700_000_000_000;

struct InFlight {
    id: CallId,
    label: String,
    request: Result<ClientRequest, Pack>,
}

pub(super) struct Fixture {
    pub(super) delegated: Delegated,
    pub(super) now: Time,
    /// The immediate response to every renewal. With `None`, renewals stay in flight like other requests.
    pub(super) renewal: Option<ClientResult>,
    pub(super) holder: u64,
    pub(super) replies: BTreeMap<CallId, ClientResult>,
    user: Arc<Identity>,
    in_flight: Vec<InFlight>,
    log: Vec<String>,
    calls: u64,
    directories: u64,
    packs: u64,
    pack_length: u64,
}

fn label(id: CallId, request: &ClientRequest) -> String {
    match request {
        _ if id.0 < crate::call_ids::DELEGATIONS.start => "call".into(),
        ClientRequest::Append { handle, record, .. } => format!("append {} to {}", record.len(), handle.0),
        ClientRequest::Close { handle } => format!("close {}", handle.0),
        ClientRequest::Master(MasterRequest::FeatureLevel) => "level".into(),
        ClientRequest::Master(MasterRequest::Renew { holder }) => format!("renew {}", holder.0),
        ClientRequest::Master(MasterRequest::BeginPack { .. }) => "begin".into(),
        ClientRequest::Master(MasterRequest::EndPack { pack }) => format!("end {}", pack.0),
        ClientRequest::Master(MasterRequest::Stat { path }) => {
            let (directory, rest) = cairn_core_types::path::split_numbered(path).unwrap();
            format!("route {}{rest}", directory.0)
        }
        ClientRequest::Master(MasterRequest::Changes { holder, pack, first, steps, .. }) => {
            match steps[0].change {
                DelegatedChange::Borrow { .. } => format!("acquire new for {}", holder.0),
                DelegatedChange::BorrowTree { directory, .. } => {
                    format!("acquire {} for {}", directory.0, holder.0)
                }
                _ => format!("steps {first}..{} in {}", first + steps.len() as u64, pack.0),
            }
        }
        other => panic!("unexpected internal call: {other:?}"),
    }
}

impl Fixture {
    pub(super) fn as_user(user: &str) -> Fixture {
        Fixture {
            delegated: Delegated::new("host".into(), Span::from_ms(TIMEOUT_MS), StorageOptions::default()),
            now: Time::ZERO + Span::from_ms(10_000),
            renewal: Some(renewed(false)),
            holder: 100,
            replies: BTreeMap::new(),
            user: Arc::new(Identity { user: user.into(), groups: vec!["staff".into()] }),
            in_flight: Vec::new(),
            log: Vec::new(),
            calls: 0,
            directories: 100,
            packs: 199,
            pack_length: 0,
        }
    }

    pub(super) fn new() -> Fixture {
        Fixture::as_user("ann")
    }

    /// Holds the new directory 101, which is `delegation` in directory 5.
    pub(super) fn holding() -> Fixture {
        Fixture::new().with_new_directory(levels::QUOTAS, |_| {})
    }

    pub(super) fn with_new_directory(mut self, level: u32, change: impl FnOnce(&mut Delegation)) -> Fixture {
        self.call(create("5/top/"));
        self.respond("level", reply(MasterReply::FeatureLevel { level }));
        self.respond_with_changed("acquire", |changed| change(changed.loan.as_mut().unwrap()));
        self.take_sent();
        self
    }

    /// Holds directory 101 with the committed, empty file 1000, named `a`.
    pub(super) fn with_file() -> Fixture {
        let mut fixture = Fixture::holding();
        fixture.call_ok(create("101/a"));
        fixture.commit();
        fixture
    }

    /// Holds the existing directory 10, which is `old` in directory 5. It contains `a` (11, with content 21),
    /// `sub` (12) and `sub/b` (13).
    pub(super) fn with_tree() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.changes_until_acquire();
        fixture.succeed("level");
        fixture.succeed("acquire");
        fixture
    }

    /// Repeats a creation in directory 10 that fails because the name exists. Returns how many it takes until
    /// a delegation is requested.
    pub(super) fn changes_until_acquire(&mut self) -> Option<u32> {
        self.take_sent();
        (1..=200).find(|_| {
            self.call(create("10/a"));
            let is_forwarded = self.take_sent() == ["call"];
            if is_forwarded {
                self.respond("call", Err(MasterError::AlreadyExists("a".into()).into()));
            }
            !is_forwarded
        })
    }

    pub(super) fn clock(&self) -> UnixMs {
        UnixMs(CLOCK_MS + self.now.since(Time::ZERO).as_ms())
    }

    fn collect(&mut self) {
        while let Some(out) = self.delegated.next_action() {
            let (id, identity, label, request) = match out {
                Out::Reply(id, result) => {
                    assert!((1..=self.calls).contains(&id.0), "{id} is not a call of the mount");
                    assert_eq!(self.replies.insert(id, result), None, "{id} completed twice");
                    continue;
                }
                Out::Call(id, identity, request) => (id, identity, label(id, &request), Ok(request)),
                Out::Open(id, identity, pack) => (id, identity, format!("open {}", pack.file.0), Err(pack)),
            };
            assert!(label == "call" || identity == self.user, "{label} is sent as {identity:?}");
            assert!(self.in_flight.iter().all(|other| other.id != id), "{id} is in flight twice");
            if let Some(result) = self.renewal.clone().filter(|_| label.starts_with("renew")) {
                self.delegated.on_reply(self.now, id, result);
                continue;
            }
            self.log.push(label.clone());
            self.in_flight.push(InFlight { id, label, request });
        }
    }

    pub(super) fn call(&mut self, request: ClientRequest) -> CallId {
        self.calls += 1;
        self.delegated.on_call(self.now, CallId(self.calls), self.user.clone(), request);
        self.collect();
        CallId(self.calls)
    }

    /// Returns the result of a call if it completes at once.
    pub(super) fn call_now(&mut self, request: ClientRequest) -> Option<ClientResult> {
        let call = self.call(request);
        self.result(call)
    }

    pub(super) fn result(&self, call: CallId) -> Option<ClientResult> {
        self.replies.get(&call).cloned()
    }

    /// Makes a call that must succeed at once.
    #[track_caller]
    pub(super) fn call_ok(&mut self, request: ClientRequest) -> ClientResponse {
        self.call_now(request).expect("an immediate result").unwrap()
    }

    #[track_caller]
    pub(super) fn status(&mut self, request: ClientRequest) -> FileStatus {
        match self.call_ok(request) {
            ClientResponse::Master(MasterReply::Status(status)) => status,
            other => panic!("a status, not {other:?}"),
        }
    }

    pub(super) fn poll(&mut self, copy: bool) -> QueueReport {
        match self.call_ok(delegation_call(DelegationCall::Poll { copy })) {
            ClientResponse::Queue(report) => report,
            other => panic!("a report, not {other:?}"),
        }
    }

    /// Takes the labels of the requests sent since the last call.
    pub(super) fn take_sent(&mut self) -> Vec<String> {
        core::mem::take(&mut self.log)
    }

    #[track_caller]
    pub(super) fn expect(&mut self, labels: &[&str]) {
        assert_eq!(self.take_sent(), labels);
    }

    fn find(&self, prefix: &str) -> Option<usize> {
        self.in_flight.iter().position(|request| request.label.starts_with(prefix))
    }

    pub(super) fn is_in_flight(&self, prefix: &str) -> bool {
        self.find(prefix).is_some()
    }

    /// Returns the oldest request in flight whose label starts with `prefix`.
    #[track_caller]
    pub(super) fn request(&self, prefix: &str) -> ClientRequest {
        self.in_flight[self.find(prefix).expect(prefix)].request.clone().unwrap()
    }

    #[track_caller]
    pub(super) fn steps(&self) -> Vec<Step> {
        match self.request("steps") {
            ClientRequest::Master(MasterRequest::Changes { steps, .. }) => steps,
            other => panic!("steps, not {other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn respond(&mut self, prefix: &str, result: ClientResult) {
        let id = self.in_flight.remove(self.find(prefix).expect(prefix)).id;
        self.delegated.on_reply(self.now, id, result);
        self.collect();
    }

    #[track_caller]
    pub(super) fn succeed(&mut self, prefix: &str) {
        let result = self.success(self.find(prefix).expect(prefix));
        self.respond(prefix, result);
    }

    /// Responds to steps, or to a request for a delegation, with a variation of success.
    #[track_caller]
    pub(super) fn respond_with_changed(&mut self, prefix: &str, change: impl FnOnce(&mut Changed)) {
        let mut result = self.success(self.find(prefix).expect(prefix));
        let Ok(ClientResponse::Master(MasterReply::Changed(changed))) = &mut result else {
            panic!("{prefix}")
        };
        change(changed);
        self.respond(prefix, result);
    }

    fn success(&mut self, index: usize) -> ClientResult {
        match self.in_flight[index].request.clone() {
            Err(Pack { file, .. }) => {
                self.pack_length = 0;
                Ok(ClientResponse::Appending { handle: HandleId(file.0), file, length: 0, term: 0 })
            }
            Ok(ClientRequest::Append { record, .. }) => {
                let offset = self.pack_length;
                self.pack_length += record.len() as u64;
                Ok(ClientResponse::Appended { offset })
            }
            Ok(ClientRequest::Master(MasterRequest::FeatureLevel)) => {
                reply(MasterReply::FeatureLevel { level: levels::QUOTAS })
            }
            Ok(ClientRequest::Master(MasterRequest::BeginPack { .. })) => {
                self.packs += 1;
                reply(MasterReply::Pack(Pack {
                    file: FileId(self.packs),
                    chunk_bytes: 1 << 20,
                    alone: false,
                }))
            }
            Ok(ClientRequest::Master(MasterRequest::Changes { first, steps, .. })) => {
                reply(MasterReply::Changed(Box::new(Changed {
                    done: first + steps.len() as u64,
                    numbers: vec![Numbers { from: 1_000, to: 1_000_000 }],
                    clock: self.clock(),
                    loan: self.delegation(&steps[0].change),
                    ..Changed::default()
                })))
            }
            Ok(_) => DONE,
        }
    }

    pub(super) fn entry(&self, name: &str, node: u64, entries: Option<u64>) -> FileStatus {
        FileStatus {
            path: name.into(),
            id: FileId(node),
            node: FileId(node),
            directory: entries.is_some(),
            length: entries.unwrap_or(0),
            mode: 0o755,
            owner: self.user.user.clone(),
            group: "staff".into(),
            ..FileStatus::default()
        }
    }

    fn delegation(&mut self, change: &DelegatedChange) -> Option<Delegation> {
        let (parent, status, below) = match change {
            DelegatedChange::Borrow { path, .. } => {
                let (parent, rest) = cairn_core_types::path::split_numbered(path)?;
                self.directories += 1;
                (parent, self.entry(rest.trim_matches('/'), self.directories, Some(0)), Vec::new())
            }
            DelegatedChange::BorrowTree { directory, .. } => {
                let a = FileStatus { id: FileId(21), ..self.entry("a", 11, None) };
                let below = vec![a, self.entry("sub", 12, Some(1)), self.entry("b", 13, None)];
                (FileId(5), self.entry("old", directory.0, Some(2)), below)
            }
            _ => return None,
        };
        Some(Delegation {
            holder: FileId(self.holder),
            name: status.path.clone(),
            status,
            group: "staff".into(),
            options: STORAGE_OPTIONS,
            room: 100,
            user: self.user.user.clone(),
            parent,
            below,
        })
    }

    /// Lets all requests of the queue succeed, without advancing time.
    pub(super) fn serve_queue(&mut self) {
        let kinds = ["begin", "open", "append", "steps"];
        while let Some(kind) = kinds.into_iter().find(|kind| self.is_in_flight(kind)) {
            self.succeed(kind);
        }
    }

    /// Commits the queue, which takes 25 ms, and clears the log of requests.
    pub(super) fn commit(&mut self) {
        self.advance_ms(25);
        self.serve_queue();
        assert_eq!(self.delegated.unsent().0, 0);
        self.take_sent();
    }

    /// Fires timers for at most `ms`. Returns the time that it takes until `is_done` holds.
    fn run(&mut self, ms: u64, is_done: impl Fn(&Fixture) -> bool) -> Option<u64> {
        let start = self.now;
        let end = self.now + Span::from_ms(ms);
        while !is_done(self) {
            let Some(at) = self.delegated.next_wake().filter(|at| *at <= end) else {
                self.now = end;
                return None;
            };
            assert!(at > self.now, "the timer is set to a time that has already been handled");
            self.now = at;
            self.delegated.make_progress(at);
            self.collect();
        }
        Some(self.now.since(start).as_ms())
    }

    pub(super) fn advance_ms(&mut self, ms: u64) {
        self.run(ms, |_| false);
    }

    pub(super) fn ms_until_sent(&mut self, prefix: &str) -> Option<u64> {
        self.run(100_000, |fixture| fixture.is_in_flight(prefix))
    }

    pub(super) fn ms_until_result(&mut self, call: CallId) -> Option<u64> {
        self.run(100_000, |fixture| fixture.replies.contains_key(&call))
    }

    /// Makes a call and finds out what it has to wait for. No timer fires meanwhile.
    pub(super) fn handling(&mut self, request: ClientRequest) -> Handling {
        let call = self.call(request);
        let is_sent = |fixture: &Fixture| fixture.in_flight.iter().any(|request| request.id == call);
        match self.result(call) {
            Some(Ok(_)) => return Handling::Served,
            Some(Err(error)) => return Handling::Failed(error),
            None if is_sent(self) => return Handling::ForwardedAtOnce,
            None => self.serve_queue(),
        }
        match self.result(call) {
            Some(Ok(_)) => return Handling::ServedAfterCommit,
            _ if is_sent(self) => return Handling::ForwardedAfterCommit,
            _ => self.succeed("end 100"),
        }
        assert!(is_sent(self) || self.is_in_flight("acquire"), "the call is stuck");
        Handling::ForwardedAfterReturn
    }
}

/// How a call is served from memory, or when it goes to the master.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Handling {
    Served,
    ServedAfterCommit,
    Failed(ClientError),
    ForwardedAtOnce,
    ForwardedAfterCommit,
    ForwardedAfterReturn,
}

/// Checks the fate of each request on a fixture of its own.
#[track_caller]
pub(super) fn assert_handling(fixture: impl Fn() -> Fixture, rows: Vec<(ClientRequest, Handling)>) {
    for (row, (request, handling)) in rows.into_iter().enumerate() {
        assert_eq!(fixture().handling(request.clone()), handling, "row {row}: {request:.200?}");
    }
}
