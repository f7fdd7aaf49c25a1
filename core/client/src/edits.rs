//! In-place file edits. The written bytes are first appended to a pack, and then the master is told where in
//! the file they belong.
//!
//! Many files share a pack, and edits that are ready go to the master in one request. Each pack has at most
//! one request in flight, so the edits of a file stay in order. Other files overtake one that the master
//! reports as busy.

mod choice;

mod outcome;
mod pack_end;
mod parts;
mod small_files;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use self::outcome::outcome;
use self::parts::{Part, parts_of};
pub(crate) use self::small_files::MAX_SMALL_FILE_BYTES;
use self::small_files::became_secure;
use super::action::{Context, Origin, Requester, unexpected};
use super::appender::Appender;
use super::appender::table::Appenders;
use super::handles::Handles;
use super::retry::backoff_delay;
use super::timers::{TimerOwner, Timers};
use super::{ClientResponse, ClientResult, FileEdit, call_ids};
use cairn_core_types::config::ms;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, ChunkId, FileId, HandleId, UploadId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{
    Edit, Edited, Identity, MasterReply, MasterRequest, PackKey, Piece, StorageOptions,
};
use cairn_core_types::payload::MAX_BATCH;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant_violated, violation};

/// A pack is ended after being unused for this long.
const IDLE_TIMEOUT: Span = Span::from_ms(5_000);
/// How often the client keeps a pack alive at the master while it has pending edits.
const KEEPALIVE_INTERVAL: Span = Span::from_ms(3_000);
/// The size at which a pack is replaced by a new one, because its chunks cannot be freed until it ends.
const MAX_PACK_BYTES: Limit<u64> = Limit::new("edits.pack_bytes", 256 << 20, 4_096);
/// The master ends a pack that has expired, has lost its chunkservers or holds garbage. That can happen to
/// several packs in a row.
const MAX_PACK_RETRIES: u8 = 3;
/// The maximum number of edits per request.
const MAX_EDITS: Limit<usize> = Limit::new("edits.per_request", 1_000, 1);
/// The maximum total length of the paths and object metadata in one request. Masters accept requests of up to
/// 1 MiB.
const MAX_PATH_BYTES: usize = 512 << 10;
/// The maximum number of moved extents remembered per pack.
const MAX_MOVED: Limit<usize> = Limit::new("edits.moved_extents", 100_000, 1);
/// How long to wait before retrying masters that do not support packs.
const UNSUPPORTED_TTL: Span = Span::from_ms(60_000);
/// How long the client assumes that files cannot share a pack. That restriction ends once every chunkserver
/// supports byte ranges in tokens.
const UNSHARED_TTL: Span = Span::from_ms(1_000);

/// The context of [`Packs`], and the lower components that it uses.
pub(super) struct PackEnv<'a> {
    pub(super) cx: Context<'a>,
    pub(super) appenders: &'a mut Appenders,
    pub(super) handles: &'a mut Handles,
    pub(super) timers: &'a mut Timers,
}

impl PackEnv<'_> {
    pub(super) fn with_appender<T>(
        &mut self,
        handle: HandleId,
        step: impl FnOnce(&mut Appender, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let result = self.appenders.run(&mut self.cx, handle, step).ok();
        self.appenders.reschedule(handle, self.cx.config, self.timers);
        result
    }
}

/// All packs of a client.
#[derive(Debug, Default)]
pub(super) struct Packs {
    packs: BTreeMap<u64, Pack>,
    /// The last number assigned to a pack, a job or an internal call.
    last_number: u64,
    /// The piece that each internal call appends.
    pieces: BTreeMap<CallId, PieceOwner>,
    /// Until this time, assume that tokens have no byte ranges: each file then needs its own pack, and small
    /// files are not packed.
    separate_packs_until: Time,
    /// The number of files that could have been packed if a pack had been open.
    unpacked_files: u32,
    /// Until this time, assume that the masters do not support packs.
    unsupported_until: Time,
}

/// Identifies one piece of a job.
#[derive(Clone, Copy, Debug)]
struct PieceOwner {
    pack: u64,
    job: u64,
    part: usize,
}

/// The file that a call edits, and how the new data is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct EditTarget {
    pub(super) file: TargetFile,
    pub(super) options: StorageOptions,
    pub(super) key: PackKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TargetFile {
    /// The call creates the file.
    New,
    Existing(FileId),
}

impl TargetFile {
    /// The id for the master's edits. Those that create a file do not use it.
    fn id(self) -> FileId {
        match self {
            TargetFile::New => FileId::NONE,
            TargetFile::Existing(file) => file,
        }
    }
}

/// What a pack is opened with. Only jobs with the same settings share a pack.
#[derive(Clone, Debug, Default, PartialEq)]
struct PackSettings {
    identity: Arc<Identity>,
    /// Zero fields select the master's defaults.
    options: StorageOptions,
}

/// The data to which a pack is restricted. The default is a pack that all files share.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct PackScope {
    only_file: Option<TargetFile>,
    /// Large holes share a few blocks of zeros, which must not keep other data alive.
    only_zeros: bool,
}

#[derive(Debug, Default)]
struct Pack {
    settings: PackSettings,
    scope: PackScope,
    /// The key of all data in it; `None` until it gets its first job.
    key: Option<PackKey>,

    /// Extents already moved into this pack, so that files that shared them before still share them.
    moved: BTreeMap<(ChunkId, u32, u32), Piece>,
    /// Set once the master has opened the pack.
    open: Option<OpenPack>,
    jobs: VecDeque<Job>,
    /// These are the leading jobs.
    jobs_in_flight: usize,
    /// The error with which those jobs fail once the pack has ended.
    timed_out: Option<ClientError>,
    /// The number of leading jobs to send one by one, because they were rejected as a batch.
    jobs_to_send_singly: usize,

    last_request_at: Time,
    /// The pack accepts no new jobs.
    is_full: bool,
    last_used: Time,
    /// When the paused jobs are sent again.
    retry_at: Option<Time>,
    attempt: u32,
}

#[derive(Clone, Copy, Debug)]
struct OpenPack {
    file: FileId,
    handle: HandleId,
    record_bytes: u64,
    appended: u64,
}

/// The edits of one call.
#[derive(Debug)]
struct Job {
    number: u64,
    call: CallId,
    file: TargetFile,
    key: PackKey,
    changes: Vec<FileEdit>,
    parts: Vec<Part>,
    /// The number of pieces not yet stored in the pack; `None` before the first is sent.
    unstored_pieces: Option<usize>,
    /// How many more times the job may move to a new pack because its pack has ended.
    retries_left: u8,
    /// When the master first rejected the job as busy.
    busy_since: Option<Time>,
    is_paused: bool,
}

impl Pack {
    /// Takes back jobs that were in flight.
    fn requeue(&mut self, mut jobs: VecDeque<Job>) {
        self.jobs.append(&mut jobs);
        self.jobs.make_contiguous().sort_by_key(|job| job.number);
    }
}

impl Job {
    fn is_buffered(&self) -> bool {
        matches!(self.changes.first(), Some(FileEdit::Batch { is_buffered: true, .. }))
    }
}

impl Packs {
    /// An internal call whose result is ignored.
    pub(super) const IGNORED_CALL: CallId = CallId(call_ids::PACKS.start);

    pub(super) fn len(&self) -> usize {
        self.packs.len()
    }

    pub(super) fn is_internal_call(call: CallId) -> bool {
        call_ids::PACKS.contains(&call.0)
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Handles [`super::ClientRequest::Edit`].
    pub(super) fn on_edit(
        &mut self,
        env: &mut PackEnv<'_>,
        requester: Requester,
        target: EditTarget,
        changes: Vec<FileEdit>,
    ) {
        let Requester { call, identity } = requester;
        let EditTarget { file, options, key } = target;
        let number = self.next_number();
        let job = Job {
            number,
            call,
            file,
            key,
            changes,
            parts: Vec::new(),
            unstored_pieces: None,
            retries_left: MAX_PACK_RETRIES,
            busy_since: None,
            is_paused: false,
        };
        self.enqueue(env, &PackSettings { identity, options }, job);
    }

    /// Handles the response to [`MasterRequest::BeginPack`].
    pub(super) fn on_pack_begun(
        &mut self,
        env: &mut PackEnv<'_>,
        number: u64,
        result: Result<MasterReply, ClientError>,
    ) {
        if result.is_err() {
            self.unsupported_until = env.cx.now + UNSUPPORTED_TTL;
        }
        let begun = match result {
            Ok(MasterReply::Pack(begun)) => begun,
            Ok(reply) => {
                return self.fail_pack(env, number, &unexpected("opening a pack", &reply));
            }
            Err(error) => return self.fail_pack(env, number, &error),
        };
        let Some(mut pack) = self.packs.remove(&number) else {
            return invariant_violated!(env.cx, "pack {number} was removed while it was being opened");
        };
        let handle = env.handles.allocate();
        env.cx.with_identity(pack.settings.identity.clone(), |cx| {
            env.appenders.add_for_pack(cx, handle, begun, "edited data")
        });
        let record_bytes = MAX_BATCH.min(begun.chunk_bytes).max(1);
        pack.open = Some(OpenPack { file: begun.file, handle, record_bytes, appended: 0 });
        let mut displaced_jobs = VecDeque::new();
        self.separate_packs_until = if begun.alone { env.cx.now + UNSHARED_TTL } else { env.cx.now };
        if begun.alone {
            // New files cannot share a pack, and have no id yet to which one could be restricted.
            let is_new = |job: &Job| job.changes.first().and_then(FileEdit::created_path).is_some();
            let (new_files, jobs): (VecDeque<Job>, VecDeque<Job>) =
                core::mem::take(&mut pack.jobs).into_iter().partition(is_new);
            new_files.iter().for_each(|job| env.cx.reply(job.call, Err(became_secure())));
            pack.scope.only_file = jobs.front().map(|job| job.file);
            (pack.jobs, displaced_jobs) =
                jobs.into_iter().partition(|job| Some(job.file) == pack.scope.only_file);
        }
        let settings = pack.settings.clone();
        self.packs.insert(number, pack);
        // No shared pack may remain when `separate_packs_until` expires: neither this one nor one opened
        // before the cluster became secure.
        for pack in self.packs.values_mut().filter(|pack| begun.alone && pack.open.is_some()) {
            pack.is_full |= pack.scope.only_file.is_none();
        }
        for job in displaced_jobs {
            self.enqueue(env, &settings, job);
        }
        self.pump_pack(env, number);
    }

    /// Makes all progress that is currently possible on a pack.
    fn pump_pack(&mut self, env: &mut PackEnv<'_>, number: u64) {
        while let Some((handle, call, bytes)) = self.next_piece(number) {
            let accepted =
                env.with_appender(handle, |appender, cx| appender.try_append(cx, call, bytes, None));
            if let Some(Err(error)) = accepted {
                self.on_internal_reply(env, call, Err(error));
            }
        }
        self.send_edits(env, number);
        self.maintain_pack(env, number);
    }

    /// Returns the next bytes to append to a pack.
    fn next_piece(&mut self, number: u64) -> Option<(HandleId, CallId, Bytes)> {
        let pack = self.packs.get_mut(&number).filter(|pack| pack.timed_out.is_none())?;
        let open = pack.open.as_mut()?;
        for job in &mut pack.jobs {
            if job.unstored_pieces.is_none() {
                job.parts = job
                    .changes
                    .iter()
                    .flat_map(|change| {
                        let shares = matches!(change, FileEdit::Move { shares: true, .. });
                        let parts = parts_of(job.file.id(), change, open.record_bytes);
                        let moved = &pack.moved;
                        parts
                            .into_iter()
                            .map(move |part| if shares { part.reuse_moved_copy(moved) } else { part })
                    })
                    .collect();
                job.unstored_pieces = Some(job.parts.iter().filter(|part| !part.bytes.is_empty()).count());
            }
            let Some(part) = job.parts.iter().position(|part| !part.bytes.is_empty()) else { continue };
            let bytes = core::mem::take(&mut job.parts[part].bytes);
            if let Some(piece) = job.parts[part].edit.piece_mut() {
                piece.crc = crc32fast::hash(&bytes);
            }
            open.appended += bytes.len() as u64;
            let handle = open.handle;
            let job = job.number;
            let call = CallId(call_ids::PACKS.start + self.next_number());
            self.pieces.insert(call, PieceOwner { pack: number, job, part });
            return Some((handle, call, bytes));
        }
        None
    }

    /// Handles the result of an internal call.
    pub(super) fn on_internal_reply(&mut self, env: &mut PackEnv<'_>, call: CallId, result: ClientResult) {
        let Some(PieceOwner { pack: number, job, part }) = self.pieces.remove(&call) else { return };
        let offset = match result {
            Ok(ClientResponse::Appended { offset }) => offset,
            Ok(response) => {
                let error =
                    env.cx.raise_alarm(violation!("an append to pack {number} returned {response:?}"));
                return self.on_append_failed(env, number, error);
            }
            Err(error) => return self.on_append_failed(env, number, error),
        };
        let Some(pack) = self.packs.get_mut(&number) else { return };
        if let Some(job) = pack.jobs.iter_mut().find(|other| other.number == job) {
            let edit = &mut job.parts[part].edit;
            if let Some(piece) = edit.piece_mut() {
                piece.at = offset;
            }
            if let Edit::Move { chunk, from, piece, .. } = edit
                && pack.moved.len() < MAX_MOVED.get()
            {
                pack.moved.insert((*chunk, *from, piece.length), *piece);
            }
            job.unstored_pieces = job.unstored_pieces.map(|unstored_pieces| unstored_pieces - 1);
        }
        self.send_edits(env, number);
    }

    /// Handles a failed append. The pack accepts no more jobs. Jobs with missing data fail, and the others
    /// continue.
    fn on_append_failed(&mut self, env: &mut PackEnv<'_>, number: u64, error: ClientError) {
        let Some(pack) = self.packs.get_mut(&number) else { return };
        // The pack has expired. The caller would take `NotFound` to mean its own file.
        let error = match (error, pack.open) {
            (ClientError::Master(MasterError::NotFound(_)), Some(open)) => {
                ClientError::Master(MasterError::UploadGone(UploadId(open.file.0)))
            }
            (error, _) => error,
        };
        pack.is_full = true;
        let (complete, incomplete): (VecDeque<Job>, VecDeque<Job>) =
            core::mem::take(&mut pack.jobs).into_iter().partition(|job| job.unstored_pieces == Some(0));
        pack.jobs = complete;
        let settings = pack.settings.clone();
        let is_incomplete = |owner: &PieceOwner| incomplete.iter().any(|job| job.number == owner.job);
        self.pieces.retain(|_, owner| !is_incomplete(owner));
        self.fail_or_retry_jobs(env, &settings, incomplete, &error);
        // Other jobs may have been waiting behind the failed ones.
        self.pump_pack(env, number);
    }

    /// Sends the master the leading jobs whose data is completely stored in the pack, except those of paused
    /// files.
    fn send_edits(&mut self, env: &mut PackEnv<'_>, number: u64) {
        let Some(pack) = self.packs.get(&number) else { return };
        let Some(open) = pack.open else { return };
        if pack.jobs_in_flight > 0 {
            return;
        }
        // An older edit of the same file that is pending in another pack goes first.
        let others = self.packs.iter().filter(|(other, _)| **other != number);
        let oldest_job_by_file: BTreeMap<TargetFile, u64> = others
            .flat_map(|(_, pack)| pack.jobs.iter().rev().map(|job| (job.file, job.number)))
            .filter(|(file, _)| *file != TargetFile::New)
            .collect();
        let must_wait =
            |job: &Job| oldest_job_by_file.get(&job.file).is_some_and(|oldest| *oldest < job.number);
        let Some(pack) = self.packs.get_mut(&number) else { return };
        let mut edits = Vec::new();
        let mut count = 0;
        let mut name_bytes = 0;
        pack.retry_at = pack.retry_at.filter(|at| *at > env.cx.now);
        let mut paused_files = BTreeSet::new();
        for index in 0..pack.jobs.len() {
            let job = &mut pack.jobs[index];
            job.is_paused &= pack.retry_at.is_some();
            if job.is_paused || paused_files.contains(&job.file) {
                paused_files.insert(job.file);
                continue;
            }
            if job.unstored_pieces != Some(0) || must_wait(job) {
                break;
            }
            name_bytes += job.changes.iter().map(FileEdit::name_bytes).sum::<usize>();
            let exceeds_limits =
                edits.len() + job.parts.len() > MAX_EDITS.get() || name_bytes > MAX_PATH_BYTES;
            if count > 0 && (exceeds_limits || pack.jobs_to_send_singly > 0) {
                break;
            }
            edits.extend(job.parts.iter().map(|part| part.edit.clone()));
            (count..index).rev().for_each(|overtaken| pack.jobs.swap(overtaken, overtaken + 1));
            count += 1;
        }
        if count == 0 {
            return;
        }
        pack.jobs_in_flight = count;
        pack.last_request_at = env.cx.now;
        pack.jobs_to_send_singly = pack.jobs_to_send_singly.saturating_sub(1);
        let identity = pack.settings.identity.clone();
        let body = MasterRequest::Edit { pack: open.file, edits };
        let is_buffered = pack.jobs.iter().take(count).any(Job::is_buffered);
        let origin = if is_buffered {
            Origin::Flushed { pack: number, sent: env.cx.now }
        } else {
            Origin::Edited(number)
        };
        env.cx.request_as(identity, body, origin);
    }

    /// Handles the response to [`MasterRequest::Edit`].
    pub(super) fn on_edited(
        &mut self,
        env: &mut PackEnv<'_>,
        number: u64,
        result: Result<MasterReply, ClientError>,
    ) {
        let Some(pack) = self.packs.get_mut(&number) else {
            return invariant_violated!(env.cx, "pack {number} was removed while its edits were in flight");
        };
        pack.last_used = env.cx.now;
        let rest = pack.jobs.split_off(core::mem::take(&mut pack.jobs_in_flight));
        let jobs = core::mem::replace(&mut pack.jobs, rest);
        let result = match result {
            Ok(MasterReply::Edited { edits }) => Ok(edits),
            Ok(reply) => Err(unexpected("file edits", &reply)),
            Err(error) => Err(error),
        };
        let mut edits = match result {
            Ok(edits) => edits.into_iter(),
            Err(error) => {
                let settings = pack.settings.clone();
                let is_pack_gone = is_pack_gone(&error);
                if jobs.len() > 1 && !is_pack_gone && matches!(error, ClientError::Master(_)) {
                    // One job caused the whole batch to be rejected, so retry them one by one.
                    pack.jobs_to_send_singly = jobs.len();
                    pack.requeue(jobs);
                    return self.pump_pack(env, number);
                }
                if matches!(error, ClientError::Timeout(_)) {
                    return self.end_timed_out_pack(env, number, jobs, error);
                }
                pack.is_full |= is_pack_gone;
                let rest = if is_pack_gone { core::mem::take(&mut pack.jobs) } else { VecDeque::new() };
                self.fail_or_retry_jobs(env, &settings, jobs, &error);
                self.fail_or_retry_jobs(env, &settings, rest, &error);
                return self.pump_all(env);
            }
        };
        // Once a log record rejects one edit of a file, it rejects that file's later edits too. Those may be
        // valid, so retry them.
        let mut retries = VecDeque::new();
        let mut rejected_files = BTreeSet::new();
        let timeout = ms(env.cx.config.operation_deadline_ms);
        for mut job in jobs {
            // Consume all results of this job, including those after a rejection: the following ones belong
            // to another call.
            let results: Vec<Edited> = edits.by_ref().take(job.parts.len()).collect();
            let result = outcome(&job, results);
            let follows_rejection =
                job.file != TargetFile::New && result.is_err() && !rejected_files.insert(job.file);
            match result {
                Err(error @ MasterError::Busy(_))
                    if env.cx.now >= *job.busy_since.get_or_insert(env.cx.now) + timeout =>
                {
                    env.cx.reply(job.call, Err(ClientError::Timeout(error.to_string())));
                }
                Err(error) if follows_rejection || matches!(error, MasterError::Busy(_)) => {
                    retries.push_back(Job { is_paused: true, ..job })
                }
                result => {
                    // The master makes progress, so the remaining edits need no longer pause.
                    pack.attempt = 0;
                    env.cx.reply(job.call, result.map_err(ClientError::Master));
                }
            }
        }
        if retries.is_empty() {
            pack.attempt = 0;
        } else {
            reached!("client.edit_waits");
            let pause = backoff_delay(pack.attempt, env.cx.config.retry_ms, env.cx.rng);
            pack.retry_at = pack.retry_at.filter(|at| *at > env.cx.now).or(Some(env.cx.now + pause));
            pack.attempt += 1;
            pack.requeue(retries);
        }
        self.pump_all(env);
    }

    /// Pumps all packs, because an edit that blocked a later one in another pack may have completed.
    fn pump_all(&mut self, env: &mut PackEnv<'_>) {
        let numbers: Vec<u64> = self.packs.keys().copied().collect();
        for number in numbers {
            self.pump_pack(env, number);
        }
    }

    /// Fails jobs that were not applied. If the only cause is that the master has ended the pack, retries
    /// them in another pack.
    fn fail_or_retry_jobs(
        &mut self,
        env: &mut PackEnv<'_>,
        settings: &PackSettings,
        jobs: VecDeque<Job>,
        error: &ClientError,
    ) {
        for mut job in jobs {
            if is_pack_gone(error) && job.retries_left > 0 {
                reached!("client.edit_elsewhere");
                job.parts = Vec::new();
                job.unstored_pieces = None;
                job.retries_left -= 1;
                self.enqueue(env, settings, job);
            } else {
                env.cx.reply(job.call, Err(error.clone()));
            }
        }
    }

    /// Removes a pack that is no longer usable, and fails or retries its jobs.
    fn fail_pack(&mut self, env: &mut PackEnv<'_>, number: u64, error: &ClientError) {
        let Some(pack) = self.packs.remove(&number) else { return };
        self.pieces.retain(|_, owner| owner.pack != number);
        env.timers.set(TimerOwner::Pack(number), None);
        self.fail_or_retry_jobs(env, &pack.settings, pack.jobs, error);
        self.close_pack(env, pack.open, pack.settings.identity);
    }

    fn close_pack(&mut self, env: &mut PackEnv<'_>, open: Option<OpenPack>, identity: Arc<Identity>) {
        let Some(open) = open else { return };
        let call = CallId(call_ids::PACKS.start + self.next_number());
        env.with_appender(open.handle, |appender, cx| appender.on_close(cx, call));
        env.cx.request_as(identity, MasterRequest::EndPack { pack: open.file }, Origin::Ignored);
    }

    /// Ends the pack if it is no longer needed, and otherwise sets its timer.
    fn maintain_pack(&mut self, env: &mut PackEnv<'_>, number: u64) {
        let Some(pack) = self.packs.get_mut(&number) else { return };
        pack.is_full |= pack.open.is_some_and(|open| open.appended >= MAX_PACK_BYTES.get());
        let is_idle = pack.jobs.is_empty() && pack.jobs_in_flight == 0 && pack.open.is_some();
        if is_idle && (pack.is_full || env.cx.now >= pack.last_used + IDLE_TIMEOUT) {
            let Some(pack) = self.packs.remove(&number) else { return };
            env.timers.set(TimerOwner::Pack(number), None);
            return self.close_pack(env, pack.open, pack.settings.identity);
        }
        let wake = pack.retry_at.unwrap_or(if is_idle {
            pack.last_used + IDLE_TIMEOUT
        } else {
            pack.last_request_at + KEEPALIVE_INTERVAL
        });
        // While the pack is being opened or ended, only the master's response can make progress.
        let awaits_master = pack.open.is_none() || pack.timed_out.is_some();
        env.timers.set(TimerOwner::Pack(number), if awaits_master { None } else { Some(wake) });
    }

    /// Handles a pack's timer.
    pub(super) fn on_pack_due(&mut self, env: &mut PackEnv<'_>, number: u64) {
        let Some(pack) = self.packs.get_mut(&number) else { return };
        pack.retry_at = pack.retry_at.filter(|at| *at > env.cx.now);
        if let Some(open) = pack.open
            && !pack.jobs.is_empty()
            && env.cx.now >= pack.last_request_at + KEEPALIVE_INTERVAL
        {
            pack.last_request_at = env.cx.now;
            let identity = pack.settings.identity.clone();
            let upload = UploadId(open.file.0);
            env.cx.request_as(identity, MasterRequest::KeepUpload { upload }, Origin::Ignored);
        }
        self.pump_pack(env, number);
    }
}

/// Returns whether the error means that the pack has ended.
fn is_pack_gone(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::UploadGone(_) | MasterError::NotFound(_)))
}
