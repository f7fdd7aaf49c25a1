//! In-place file edits. The written bytes are first appended to a pack, and then the master is told where in
//! the file they belong.
//!
//! Many files share a pack, and edits that are ready go to the master in one request. Each pack has at most
//! one request in flight, so the edits of a file stay in order.

mod choice;
mod directory_keys;
mod outcome;
mod pack_end;
mod parts;
pub(super) mod small_files;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use self::directory_keys::DirectoryKeys;
use self::outcome::outcome;
use self::parts::{Part, parts_of};
use self::small_files::became_secure;
use super::action::Origin;
use super::appender::{Appender, Target};
use super::machine::{Client, Fx, unexpected};
use super::retry::pause;
use super::timers::Sleeper;
use super::{ClientResponse, ClientResult, FileEdit};
use cairn_core_types::config::ms;
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{CallId, ChunkId, ExclusiveWriter, FileId, HandleId, UploadId, WriterId};
use cairn_core_types::message::{
    Edit, Edited, Identity, MasterReply, MasterRequest, Pack as Begun, PackKey, Piece, StorageOptions,
};
use cairn_core_types::payload::MAX_BATCH;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The first call id used for the client's internal calls to its own appenders.
const FIRST_INTERNAL_CALL: u64 = 1 << 63;
/// A pack is ended after being unused for this long.
const IDLE_TIMEOUT: Span = Span::from_ms(5_000);
/// How often the client keeps a pack alive at the master while it has pending edits.
const KEEPALIVE_INTERVAL: Span = Span::from_ms(3_000);
/// The size at which a pack is replaced by a new one, because its chunks cannot be freed until it ends.
const MAX_PACK_BYTES: u64 = 256 << 20;
/// The master ends a pack that has expired, has lost its chunkservers or holds garbage. That can happen to several
/// packs in a row.
const MAX_PACK_RETRIES: u8 = 3;
/// The maximum number of edits per request.
const MAX_EDITS: usize = 1_000;
/// The maximum total length of the paths and object metadata in one request. Masters accept requests of up to 1 MiB.
const MAX_PATH_BYTES: usize = 512 << 10;
/// The maximum number of moved extents remembered per pack.
const MAX_MOVED: usize = 100_000;
/// How long to wait before retrying masters that do not support packs.
const UNSUPPORTED_TTL: Span = Span::from_ms(60_000);
/// How long the client assumes that files cannot share a pack. That restriction ends once every chunkserver
/// supports byte ranges in tokens.
const UNSHARED_TTL: Span = Span::from_ms(1_000);

/// All packs of a client.
#[derive(Debug, Default)]
pub(super) struct Packs {
    packs: BTreeMap<u64, Pack>,
    /// The last number assigned to a pack, a job or an internal call.
    last: u64,
    /// The piece that each internal call appends.
    pieces: BTreeMap<CallId, Place>,
    /// Until this time, assume that tokens have no byte ranges: each file then needs its own pack, and small
    /// files are not packed.
    separate_packs_until: Time,
    /// The number of files that could have been packed if a pack had been open.
    missed: u32,
    /// Until this time, assume that the masters do not support packs.
    unknown_until: Time,
    directory_keys: DirectoryKeys,
}

/// Identifies one piece of a job.
#[derive(Clone, Copy, Debug)]
struct Place {
    pack: u64,
    job: u64,
    part: usize,
}

#[derive(Debug, Default)]
struct Pack {
    identity: Arc<Identity>,
    /// Zero fields select the master's defaults.
    options: StorageOptions,
    /// The key of all data in it; `None` until it gets its first job.
    key: Option<PackKey>,
    /// The only file that may use this pack, if it is restricted to one.
    only: Option<FileId>,
    /// The pack holds only zeros. Large holes share a few such blocks, which must not keep other data alive.
    is_zeros: bool,
    /// Extents already moved into this pack, so that files that shared them before still share them.
    moved: BTreeMap<(ChunkId, u32, u32), Piece>,
    /// Set once the master has opened the pack.
    open: Option<Open>,
    jobs: VecDeque<Job>,
    /// The number of leading jobs in the request in flight.
    asked: usize,
    /// The error with which those jobs fail once the pack has ended.
    timed_out: Option<ClientError>,
    /// The number of leading jobs to send one by one, because they were rejected as a batch.
    singly: usize,
    /// When the last request about this pack was sent to the master.
    told: Time,
    /// The pack accepts no new jobs.
    is_full: bool,
    used: Time,
    retry_at: Option<Time>,
    attempt: u32,
}

#[derive(Clone, Copy, Debug)]
struct Open {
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
    file: FileId,
    key: PackKey,
    changes: Vec<FileEdit>,
    parts: Vec<Part>,
    /// The number of pieces not yet stored in the pack; `None` before the first is sent.
    missing: Option<usize>,
    /// How many more times the job may move to a new pack because its pack has ended.
    retries_left: u8,
    /// When the master first rejected the job as busy.
    busy_since: Option<Time>,
}

impl Job {
    fn is_buffered(&self) -> bool {
        matches!(self.changes.first(), Some(FileEdit::Batch { is_buffered: true, .. }))
    }
}

impl Packs {
    /// An internal call whose result is ignored.
    pub(super) const IGNORED_CALL: CallId = CallId(FIRST_INTERNAL_CALL);

    pub(super) fn len(&self) -> usize {
        self.packs.len()
    }

    pub(super) fn is_own(call: CallId) -> bool {
        call.0 >= FIRST_INTERNAL_CALL
    }

    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl Client {
    /// Handles [`super::ClientRequest::Edit`].
    pub(super) fn on_edit(
        &mut self,
        now: Time,
        call: CallId,
        identity: Arc<Identity>,
        (file, options, key): (FileId, StorageOptions, PackKey),
        changes: Vec<FileEdit>,
        fx: &mut Fx,
    ) {
        let number = self.packs.next();
        let job = Job {
            number,
            call,
            file,
            key,
            changes,
            parts: Vec::new(),
            missing: None,
            retries_left: MAX_PACK_RETRIES,
            busy_since: None,
        };
        self.enqueue(now, identity, options, job, fx);
    }

    /// Handles the response to [`MasterRequest::BeginPack`].
    pub(super) fn on_pack_begun(
        &mut self,
        now: Time,
        number: u64,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        if result.is_err() {
            self.packs.unknown_until = now + UNSUPPORTED_TTL;
        }
        let Begun { file, chunk_bytes, alone } = match result {
            Ok(MasterReply::Pack(begun)) => begun,
            Ok(reply) => {
                return self.fail_pack(now, number, &unexpected("opening a pack", &reply), fx);
            }
            Err(error) => return self.fail_pack(now, number, &error, fx),
        };
        let handle = self.next_handle();
        let writer = WriterId(self.rng.u64() | 1);
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let term = ExclusiveWriter::NONE;
        let target = Target { handle, path: "edited data".into(), file, term, writer, chunk_bytes };
        self.appenders.insert(handle, Appender::new(target, pack.identity.clone(), None, now));
        let record_bytes = MAX_BATCH.min(chunk_bytes).max(1);
        pack.open = Some(Open { file, handle, record_bytes, appended: 0 });
        let mut others = VecDeque::new();
        self.packs.separate_packs_until = if alone { now + UNSHARED_TTL } else { now };
        if alone {
            // New files cannot share a pack, and have no id yet to which one could be restricted.
            let is_new = |job: &Job| job.changes.first().and_then(FileEdit::created_path).is_some();
            let (new, jobs): (VecDeque<Job>, VecDeque<Job>) =
                core::mem::take(&mut pack.jobs).into_iter().partition(is_new);
            new.iter().for_each(|job| fx.reply(job.call, Err(became_secure())));
            pack.only = jobs.front().map(|job| job.file);
            (pack.jobs, others) = jobs.into_iter().partition(|job| Some(job.file) == pack.only);
        }
        let (identity, options) = (pack.identity.clone(), pack.options);
        // No shared pack may remain when `separate_packs_until` expires: neither this one nor one opened before the
        // cluster became secure.
        for pack in self.packs.packs.values_mut().filter(|pack| alone && pack.open.is_some()) {
            pack.is_full |= pack.only.is_none();
        }
        for job in others {
            self.enqueue(now, identity.clone(), options, job, fx);
        }
        self.pump_pack(now, number, fx);
    }

    /// Makes all progress that is currently possible on a pack.
    fn pump_pack(&mut self, now: Time, number: u64, fx: &mut Fx) {
        while let Some((handle, call, bytes)) = self.next_piece(number) {
            self.with_appender(now, handle, fx, |appender, cx| appender.on_append(cx, call, bytes, None));
        }
        self.send_edits(now, number, fx);
        self.maintain_pack(now, number, fx);
    }

    /// Returns the next bytes to append to a pack.
    fn next_piece(&mut self, number: u64) -> Option<(HandleId, CallId, Bytes)> {
        let pack = self.packs.packs.get_mut(&number).filter(|pack| pack.timed_out.is_none())?;
        let open = pack.open.as_mut()?;
        for job in &mut pack.jobs {
            if job.missing.is_none() {
                job.parts = job
                    .changes
                    .iter()
                    .flat_map(|change| {
                        let shares = matches!(change, FileEdit::Move { shares: true, .. });
                        let (parts, moved) = (parts_of(job.file, change, open.record_bytes), &pack.moved);
                        parts.into_iter().map(move |part| if shares { part.shared(moved) } else { part })
                    })
                    .collect();
                job.missing = Some(job.parts.iter().filter(|part| !part.bytes.is_empty()).count());
            }
            let Some(part) = job.parts.iter().position(|part| !part.bytes.is_empty()) else { continue };
            let bytes = core::mem::take(&mut job.parts[part].bytes);
            if let Some(piece) = job.parts[part].edit.piece_mut() {
                piece.crc = crc32fast::hash(&bytes);
            }
            open.appended += bytes.len() as u64;
            let (handle, job) = (open.handle, job.number);
            let call = CallId(FIRST_INTERNAL_CALL + self.packs.next());
            self.packs.pieces.insert(call, Place { pack: number, job, part });
            return Some((handle, call, bytes));
        }
        None
    }

    /// Handles the result of an internal call.
    pub(super) fn on_internal_reply(&mut self, now: Time, call: CallId, result: ClientResult, fx: &mut Fx) {
        let Some(Place { pack: number, job, part }) = self.packs.pieces.remove(&call) else { return };
        let offset = match result {
            Ok(ClientResponse::Appended { offset }) => offset,
            Ok(_) => return,
            Err(error) => return self.on_append_failed(now, number, error, fx),
        };
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        if let Some(job) = pack.jobs.iter_mut().find(|other| other.number == job) {
            let edit = &mut job.parts[part].edit;
            if let Some(piece) = edit.piece_mut() {
                piece.at = offset;
            }
            if let Edit::Move { chunk, from, piece, .. } = edit
                && pack.moved.len() < MAX_MOVED
            {
                pack.moved.insert((*chunk, *from, piece.length), *piece);
            }
            job.missing = job.missing.map(|missing| missing - 1);
        }
        self.send_edits(now, number, fx);
    }

    /// Handles a failed append. The pack accepts no more jobs. Jobs with missing data fail, and the others
    /// continue.
    fn on_append_failed(&mut self, now: Time, number: u64, error: ClientError, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        // The pack has expired. The caller would take `NotFound` to mean its own file.
        let error = match (error, pack.open) {
            (ClientError::Master(MasterError::NotFound(_)), Some(open)) => {
                ClientError::Master(MasterError::UploadGone(UploadId(open.file.0)))
            }
            (error, _) => error,
        };
        pack.is_full = true;
        let (whole, lacking): (VecDeque<Job>, VecDeque<Job>) =
            core::mem::take(&mut pack.jobs).into_iter().partition(|job| job.missing == Some(0));
        pack.jobs = whole;
        let (identity, options) = (pack.identity.clone(), pack.options);
        let is_lacking = |place: &Place| lacking.iter().any(|job| job.number == place.job);
        self.packs.pieces.retain(|_, place| !is_lacking(place));
        self.refuse(now, (&identity, options), lacking, &error, fx);
        // Other jobs may have been waiting behind the failed ones.
        self.pump_pack(now, number, fx);
    }

    /// Sends the master the leading jobs whose data is completely stored in the pack.
    fn send_edits(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get(&number) else { return };
        let Some(open) = pack.open else { return };
        if pack.asked > 0 || pack.retry_at.is_some_and(|at| at > now) {
            return;
        }
        // An older edit of the same file that is pending in another pack goes first.
        let others = self.packs.packs.iter().filter(|(other, _)| **other != number);
        let older: BTreeMap<FileId, u64> = others
            .flat_map(|(_, pack)| pack.jobs.iter().rev().map(|job| (job.file, job.number)))
            .filter(|(file, _)| file.0 != 0)
            .collect();
        let is_held = |job: &Job| older.get(&job.file).is_some_and(|older| *older < job.number);
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let (mut edits, mut count, mut bytes) = (Vec::new(), 0, 0);
        for job in pack.jobs.iter().take_while(|job| job.missing == Some(0) && !is_held(job)) {
            bytes += job.changes.iter().map(FileEdit::name_bytes).sum::<usize>();
            let is_long = edits.len() + job.parts.len() > MAX_EDITS || bytes > MAX_PATH_BYTES;
            if count > 0 && (is_long || pack.singly > 0) {
                break;
            }
            edits.extend(job.parts.iter().map(|part| part.edit.clone()));
            count += 1;
        }
        if count == 0 {
            return;
        }
        (pack.asked, pack.retry_at, pack.told) = (count, None, now);
        pack.singly = pack.singly.saturating_sub(1);
        let (identity, body) = (pack.identity.clone(), MasterRequest::Edit { pack: open.file, edits });
        let is_buffered = pack.jobs.iter().take(count).any(Job::is_buffered);
        let origin =
            if is_buffered { Origin::Flushed { pack: number, sent: now } } else { Origin::Edited(number) };
        self.ask(now, identity, body, origin, fx);
    }

    /// Handles the response to [`MasterRequest::Edit`].
    pub(super) fn on_edited(
        &mut self,
        now: Time,
        number: u64,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        pack.used = now;
        let rest = pack.jobs.split_off(core::mem::take(&mut pack.asked));
        let jobs = core::mem::replace(&mut pack.jobs, rest);
        let result = match result {
            Ok(MasterReply::Edited { edits }) => Ok(edits),
            Ok(reply) => Err(unexpected("file edits", &reply)),
            Err(error) => Err(error),
        };
        let mut edits = match result {
            Ok(edits) => edits.into_iter(),
            Err(error) => {
                let (identity, options) = (pack.identity.clone(), pack.options);
                let is_gone = is_gone(&error);
                if jobs.len() > 1 && !is_gone && matches!(error, ClientError::Master(_)) {
                    // One job caused the whole batch to be rejected, so retry them one by one.
                    pack.singly = jobs.len();
                    let rest = core::mem::replace(&mut pack.jobs, jobs);
                    pack.jobs.extend(rest);
                    return self.pump_pack(now, number, fx);
                }
                if matches!(error, ClientError::Timeout(_)) {
                    return self.end_timed_out_pack(now, number, jobs, error, fx);
                }
                pack.is_full |= is_gone;
                let rest = if is_gone { core::mem::take(&mut pack.jobs) } else { VecDeque::new() };
                self.refuse(now, (&identity, options), jobs, &error, fx);
                self.refuse(now, (&identity, options), rest, &error, fx);
                return self.pump_all(now, fx);
            }
        };
        // Once a log record rejects one edit of a file, it rejects that file's later edits too. Those may be
        // valid, so retry them.
        let (mut waits, mut unmade) = (VecDeque::new(), BTreeSet::new());
        let timeout = ms(self.config.operation_deadline_ms);
        for mut job in jobs {
            // Consume all results of this job, including those after a rejection: the following ones belong
            // to another call.
            let answers: Vec<Edited> = edits.by_ref().take(job.parts.len()).collect();
            let result = outcome(&job, answers);
            let is_behind = job.file.0 != 0 && result.is_err() && !unmade.insert(job.file);
            match result {
                Err(error @ MasterError::Busy(_)) if now >= *job.busy_since.get_or_insert(now) + timeout => {
                    fx.reply(job.call, Err(ClientError::Timeout(error.to_string())));
                }
                Err(error) if is_behind || matches!(error, MasterError::Busy(_)) => waits.push_back(job),
                result => {
                    // The master makes progress, so the remaining edits need no longer pause.
                    pack.attempt = 0;
                    fx.reply(job.call, result.map_err(ClientError::Master));
                }
            }
        }
        if waits.is_empty() {
            pack.attempt = 0;
        } else {
            reached!("client.edit_waits");
            pack.retry_at = Some(now + pause(pack.attempt, self.config.retry_ms, &mut self.rng));
            pack.attempt += 1;
            waits.append(&mut pack.jobs);
            pack.jobs = waits;
        }
        self.pump_all(now, fx);
    }

    /// Pumps all packs, because an edit that blocked a later one in another pack may have completed.
    fn pump_all(&mut self, now: Time, fx: &mut Fx) {
        let numbers: Vec<u64> = self.packs.packs.keys().copied().collect();
        for number in numbers {
            self.pump_pack(now, number, fx);
        }
    }

    /// Fails jobs that were not applied. If the only cause is that the master has ended the pack, retries
    /// them in another pack.
    fn refuse(
        &mut self,
        now: Time,
        (identity, options): (&Arc<Identity>, StorageOptions),
        jobs: VecDeque<Job>,
        error: &ClientError,
        fx: &mut Fx,
    ) {
        for mut job in jobs {
            if is_gone(error) && job.retries_left > 0 {
                reached!("client.edit_elsewhere");
                (job.parts, job.missing, job.retries_left) = (Vec::new(), None, job.retries_left - 1);
                self.enqueue(now, identity.clone(), options, job, fx);
            } else {
                fx.reply(job.call, Err(error.clone()));
            }
        }
    }

    /// Removes a pack that is no longer usable, and fails or retries its jobs.
    fn fail_pack(&mut self, now: Time, number: u64, error: &ClientError, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.remove(&number) else { return };
        self.packs.pieces.retain(|_, place| place.pack != number);
        self.timers.set(Sleeper::Pack(number), None);
        self.refuse(now, (&pack.identity, pack.options), pack.jobs, error, fx);
        self.close_pack(now, pack.open, pack.identity, fx);
    }

    fn close_pack(&mut self, now: Time, open: Option<Open>, identity: Arc<Identity>, fx: &mut Fx) {
        let Some(open) = open else { return };
        let call = CallId(FIRST_INTERNAL_CALL + self.packs.next());
        self.with_appender(now, open.handle, fx, |appender, cx| appender.on_close(cx, call));
        self.ask(now, identity, MasterRequest::EndPack { pack: open.file }, Origin::Ignored, fx);
    }

    /// Ends the pack if it is no longer needed, and otherwise sets its timer.
    fn maintain_pack(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        pack.is_full |= pack.open.is_some_and(|open| open.appended >= MAX_PACK_BYTES);
        let is_idle = pack.jobs.is_empty() && pack.asked == 0 && pack.open.is_some();
        if is_idle && (pack.is_full || now >= pack.used + IDLE_TIMEOUT) {
            let Some(pack) = self.packs.packs.remove(&number) else { return };
            self.timers.set(Sleeper::Pack(number), None);
            return self.close_pack(now, pack.open, pack.identity, fx);
        }
        let wake = pack.retry_at.unwrap_or(if is_idle {
            pack.used + IDLE_TIMEOUT
        } else {
            pack.told + KEEPALIVE_INTERVAL
        });
        // While the pack is being opened or ended, only the master's response can make progress.
        let waits = pack.open.is_none() || pack.timed_out.is_some();
        self.timers.set(Sleeper::Pack(number), Some(wake).filter(|_| !waits));
    }

    /// Handles a pack's timer.
    pub(super) fn on_pack_due(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        pack.retry_at = pack.retry_at.filter(|at| *at > now);
        let late = pack.open.filter(|_| !pack.jobs.is_empty() && now >= pack.told + KEEPALIVE_INTERVAL);
        if let Some(open) = late {
            pack.told = now;
            let (identity, upload) = (pack.identity.clone(), UploadId(open.file.0));
            self.ask(now, identity, MasterRequest::KeepUpload { upload }, Origin::Ignored, fx);
        }
        self.pump_pack(now, number, fx);
    }
}

/// Returns whether the error means that the pack has ended.
fn is_gone(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::UploadGone(_) | MasterError::NotFound(_)))
}
