//! Changes of files: what is written anywhere in a file is appended to a pack first, then the master is told which bytes of it belong where.
//!
//! Many files share one pack, and what is ready goes to the master together. One request for each pack is under way at a time, so changes of
//! one file keep their order.

mod choice;
mod directory_keys;
mod pack_end;
mod parts;
pub(super) mod small_files;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use self::directory_keys::DirectoryKeys;
use self::parts::{Part, parts_of};
use self::small_files::was_closed;
use super::action::Origin;
use super::appender::{Appender, Target};
use super::machine::{Client, Fx, unexpected};
use super::retry::pause;
use super::timers::Sleeper;
use super::{ClientResponse, ClientResult, FileEdit};
use crate::error::{ClientError, MasterError};
use crate::id::{CallId, ChunkId, ExclusiveWriter, FileId, HandleId, UploadId, WriterId};
use crate::message::{
    Deletion, Edit, Edited, Identity, MasterReply, MasterRequest, Pack as Begun, PackKey, Piece,
    StorageOptions,
};
use crate::payload::MAX_BATCH;
use crate::reached;
use crate::time::{Span, Time};

/// Calls that the client makes to its own appenders have numbers from here on.
const OWN_CALLS: u64 = 1 << 63;
/// A pack that nobody has used for so long ends.
const IDLE: Span = Span::from_ms(5_000);
/// While bytes are on their way into a pack for longer, the master is told that its writer lives.
const TELL: Span = Span::from_ms(3_000);
/// A pack that has so much is followed by another one: its chunks can't be freed before it ends.
const MOST_BYTES: u64 = 256 << 20;
/// The most edits of one request.
const MOST_EDITS: usize = 1_000;
/// Bytes of paths in one request: masters take requests of 1 MiB.
const MOST_NAMES: usize = 512 << 10;
/// So many moved parts are remembered for each pack.
const MOST_MOVED: usize = 100_000;
/// Masters that know no packs are asked again after this time.
const UNKNOWN: Span = Span::from_ms(60_000);
/// That files can't share a pack is believed for so long: it ends when the last chunkserver has come with a release that knows windows.
const ALONE: Span = Span::from_ms(1_000);

/// All packs of a client.
#[derive(Debug, Default)]
pub(super) struct Packs {
    packs: BTreeMap<u64, Pack>,
    /// What packs and own calls were numbered last.
    last: u64,
    /// Whose piece each own call appends.
    pieces: BTreeMap<CallId, Place>,
    /// Until tokens have windows each file has a pack of its own, and small files none. That is known until then.
    alone_until: Time,
    /// Files that could have been packed, had there been a pack.
    missed: u32,
    /// The masters know no packs, as far as is known until then.
    unknown_until: Time,
    directory_keys: DirectoryKeys,
}

/// A piece of a change.
#[derive(Clone, Copy, Debug)]
struct Place {
    pack: u64,
    job: u64,
    part: usize,
}

#[derive(Debug, Default)]
struct Pack {
    identity: Arc<Identity>,
    /// How it is stored, with zeros for the master's settings.
    options: StorageOptions,
    /// The key of all data in it; `None` until it gets its first job.
    key: Option<PackKey>,
    /// The only file for which it may be used.
    only: Option<FileId>,
    /// It has zeros alone. A few of them are shared by whatever is long and empty, and nothing else may stay for their sake.
    is_zeros: bool,
    /// Parts of other chunks that it has, too: copies of a file share them here as they did there.
    moved: BTreeMap<(ChunkId, u32, u32), Piece>,
    /// Once it has begun.
    open: Option<Open>,
    jobs: VecDeque<Job>,
    /// How many of the first jobs the master is being told of.
    asked: usize,
    /// Why those jobs are given up, once the pack has ended.
    unheard: Option<ClientError>,
    /// So many of the first jobs go one by one: together they were refused.
    singly: usize,
    /// When the master last heard of it.
    told: Time,
    /// It takes nothing new.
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

/// One call.
#[derive(Debug)]
struct Job {
    number: u64,
    call: CallId,
    file: FileId,
    key: PackKey,
    changes: Vec<FileEdit>,
    parts: Vec<Part>,
    /// Pieces that are not in the pack yet; `None` before any was sent.
    missing: Option<usize>,
    /// The pack that it was in first has ended.
    is_again: bool,
}

impl Packs {
    /// An own call that nobody waits for.
    pub(super) const NOBODY: CallId = CallId(OWN_CALLS);

    pub(super) fn len(&self) -> usize {
        self.packs.len()
    }

    pub(super) fn is_own(call: CallId) -> bool {
        call.0 >= OWN_CALLS
    }

    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl Client {
    /// [`super::ClientRequest::Edit`].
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
        let job = Job { number, call, file, key, changes, parts: Vec::new(), missing: None, is_again: false };
        self.enqueue(now, identity, options, job, fx);
    }

    /// The master answered [`MasterRequest::BeginPack`].
    pub(super) fn on_pack_begun(
        &mut self,
        now: Time,
        number: u64,
        result: Result<MasterReply, ClientError>,
        fx: &mut Fx,
    ) {
        if result.is_err() {
            self.packs.unknown_until = now + UNKNOWN;
        }
        let Begun { file, chunk_bytes, alone } = match result {
            Ok(MasterReply::Pack(begun)) => begun,
            Ok(reply) => {
                return self.fail_pack(now, number, &unexpected("the beginning of a pack", &reply), fx);
            }
            Err(error) => return self.fail_pack(now, number, &error, fx),
        };
        let handle = self.next_handle();
        let writer = WriterId(self.rng.u64() | 1);
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        let term = ExclusiveWriter::NONE;
        let target = Target { handle, path: "what was changed".into(), file, term, writer, chunk_bytes };
        self.appenders.insert(handle, Appender::new(target, pack.identity.clone(), None, now));
        let record_bytes = MAX_BATCH.min(chunk_bytes).max(1);
        pack.open = Some(Open { file, handle, record_bytes, appended: 0 });
        let mut others = VecDeque::new();
        self.packs.alone_until = if alone { now + ALONE } else { now };
        if alone {
            // New files can't share one, and have no number yet.
            let is_new = |job: &Job| matches!(job.changes.first(), Some(FileEdit::Make { .. }));
            let (new, jobs): (VecDeque<Job>, VecDeque<Job>) =
                core::mem::take(&mut pack.jobs).into_iter().partition(is_new);
            new.iter().for_each(|job| fx.reply(job.call, Err(was_closed())));
            pack.only = jobs.front().map(|job| job.file);
            (pack.jobs, others) = jobs.into_iter().partition(|job| Some(job.file) == pack.only);
        }
        let (identity, options) = (pack.identity.clone(), pack.options);
        // Nobody may find a pack for all files when it is time to ask again: neither this one, nor one from before the cluster had members.
        for pack in self.packs.packs.values_mut().filter(|pack| alone && pack.open.is_some()) {
            pack.is_full |= pack.only.is_none();
        }
        for job in others {
            self.enqueue(now, identity.clone(), options, job, fx);
        }
        self.pump_pack(now, number, fx);
    }

    /// Does everything that can be done now.
    fn pump_pack(&mut self, now: Time, number: u64, fx: &mut Fx) {
        while let Some((handle, call, bytes)) = self.next_piece(number) {
            self.with_appender(now, handle, fx, |appender, cx| appender.on_append(cx, call, bytes, None));
        }
        self.send_edits(now, number, fx);
        self.tend_pack(now, number, fx);
    }

    /// The next bytes to append.
    fn next_piece(&mut self, number: u64) -> Option<(HandleId, CallId, Bytes)> {
        let pack = self.packs.packs.get_mut(&number).filter(|pack| pack.unheard.is_none())?;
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
            let call = CallId(OWN_CALLS + self.packs.next());
            self.packs.pieces.insert(call, Place { pack: number, job, part });
            return Some((handle, call, bytes));
        }
        None
    }

    /// An own call was answered.
    pub(super) fn on_own_answer(&mut self, now: Time, call: CallId, result: ClientResult, fx: &mut Fx) {
        let Some(Place { pack: number, job, part }) = self.packs.pieces.remove(&call) else { return };
        let offset = match result {
            Ok(ClientResponse::Appended { offset }) => offset,
            Ok(_) => return,
            Err(error) => return self.on_unappended(now, number, &error, fx),
        };
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        if let Some(job) = pack.jobs.iter_mut().find(|other| other.number == job) {
            let edit = &mut job.parts[part].edit;
            if let Some(piece) = edit.piece_mut() {
                piece.at = offset;
            }
            if let Edit::Move { chunk, from, piece, .. } = edit
                && pack.moved.len() < MOST_MOVED
            {
                pack.moved.insert((*chunk, *from, piece.length), *piece);
            }
            job.missing = job.missing.map(|missing| missing - 1);
        }
        self.send_edits(now, number, fx);
    }

    /// The pack takes nothing more. Changes whose bytes are not in it are not made; the others go on.
    fn on_unappended(&mut self, now: Time, number: u64, error: &ClientError, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        pack.is_full = true;
        let (whole, lacking): (VecDeque<Job>, VecDeque<Job>) =
            core::mem::take(&mut pack.jobs).into_iter().partition(|job| job.missing == Some(0));
        pack.jobs = whole;
        let (identity, options) = (pack.identity.clone(), pack.options);
        let is_lacking = |place: &Place| lacking.iter().any(|job| job.number == place.job);
        self.packs.pieces.retain(|_, place| !is_lacking(place));
        self.refuse(now, (&identity, options), lacking, error, fx);
        // Some may have waited behind those.
        self.pump_pack(now, number, fx);
    }

    /// Tells the master of all changes whose bytes are in the pack, up to the first one that lacks some.
    fn send_edits(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get(&number) else { return };
        let Some(open) = pack.open else { return };
        if pack.asked > 0 || pack.retry_at.is_some_and(|at| at > now) {
            return;
        }
        // A change that is older and still on its way through another pack goes first.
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
            let is_long = edits.len() + job.parts.len() > MOST_EDITS || bytes > MOST_NAMES;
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
        self.ask(now, identity, body, Origin::Edited(number), fx);
    }

    /// The master answered [`MasterRequest::Edit`].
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
            Ok(reply) => Err(unexpected("changes of files", &reply)),
            Err(error) => Err(error),
        };
        let mut edits = match result {
            Ok(edits) => edits.into_iter(),
            Err(error) => {
                let (identity, options) = (pack.identity.clone(), pack.options);
                let is_gone = is_gone(&error);
                if jobs.len() > 1 && !is_gone && matches!(error, ClientError::Master(_)) {
                    // One of them spoils it for the others.
                    pack.singly = jobs.len();
                    let rest = core::mem::replace(&mut pack.jobs, jobs);
                    pack.jobs.extend(rest);
                    return self.pump_pack(now, number, fx);
                }
                if matches!(error, ClientError::Timeout(_)) {
                    return self.end_unheard(now, number, jobs, error, fx);
                }
                pack.is_full |= is_gone;
                let rest = if is_gone { core::mem::take(&mut pack.jobs) } else { VecDeque::new() };
                self.refuse(now, (&identity, options), jobs, &error, fx);
                self.refuse(now, (&identity, options), rest, &error, fx);
                return self.pump_all(now, fx);
            }
        };
        // A record that does not make one change of a file makes no later one either, and those may be good.
        let (mut waits, mut unmade) = (VecDeque::new(), BTreeSet::new());
        for job in jobs {
            // All of its answers, also those behind a refusal: the next ones are another call's.
            let answers: Vec<Edited> = edits.by_ref().take(job.parts.len()).collect();
            let result = outcome(&job, answers);
            let is_behind = job.file.0 != 0 && result.is_err() && !unmade.insert(job.file);
            match result {
                Err(error) if is_behind || matches!(error, MasterError::Busy(_)) => waits.push_back(job),
                result => fx.reply(job.call, result.map_err(ClientError::Master)),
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

    /// Goes on with all packs: what was older than a change in another one may be done.
    fn pump_all(&mut self, now: Time, fx: &mut Fx) {
        let numbers: Vec<u64> = self.packs.packs.keys().copied().collect();
        for number in numbers {
            self.pump_pack(now, number, fx);
        }
    }

    /// Changes were not made. If that is only since the pack has ended, of which the master had not heard for a while, they go into another one.
    fn refuse(
        &mut self,
        now: Time,
        (identity, options): (&Arc<Identity>, StorageOptions),
        jobs: VecDeque<Job>,
        error: &ClientError,
        fx: &mut Fx,
    ) {
        for mut job in jobs {
            if is_gone(error) && !job.is_again {
                reached!("client.edit_elsewhere");
                (job.parts, job.missing, job.is_again) = (Vec::new(), None, true);
                self.enqueue(now, identity.clone(), options, job, fx);
            } else {
                fx.reply(job.call, Err(error.clone()));
            }
        }
    }

    /// Answers everybody who waits for a pack, which is gone.
    fn fail_pack(&mut self, now: Time, number: u64, error: &ClientError, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.remove(&number) else { return };
        self.packs.pieces.retain(|_, place| place.pack != number);
        self.timers.set(Sleeper::Pack(number), None);
        self.refuse(now, (&pack.identity, pack.options), pack.jobs, error, fx);
        self.close_pack(now, pack.open, pack.identity, fx);
    }

    fn close_pack(&mut self, now: Time, open: Option<Open>, identity: Arc<Identity>, fx: &mut Fx) {
        let Some(open) = open else { return };
        let call = CallId(OWN_CALLS + self.packs.next());
        self.with_appender(now, open.handle, fx, |appender, cx| appender.on_close(cx, call));
        self.ask(now, identity, MasterRequest::EndPack { pack: open.file }, Origin::Nobody, fx);
    }

    /// Ends a pack that is not needed, and sets its alarm.
    fn tend_pack(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        pack.is_full |= pack.open.is_some_and(|open| open.appended >= MOST_BYTES);
        let is_idle = pack.jobs.is_empty() && pack.asked == 0 && pack.open.is_some();
        if is_idle && (pack.is_full || now >= pack.used + IDLE) {
            let Some(pack) = self.packs.packs.remove(&number) else { return };
            self.timers.set(Sleeper::Pack(number), None);
            return self.close_pack(now, pack.open, pack.identity, fx);
        }
        let wake = pack.retry_at.unwrap_or(if is_idle { pack.used + IDLE } else { pack.told + TELL });
        // While it begins or ends, the master's answer is all that there is to wait for.
        let waits = pack.open.is_none() || pack.unheard.is_some();
        self.timers.set(Sleeper::Pack(number), Some(wake).filter(|_| !waits));
    }

    /// A pack's alarm went off.
    pub(super) fn on_pack_due(&mut self, now: Time, number: u64, fx: &mut Fx) {
        let Some(pack) = self.packs.packs.get_mut(&number) else { return };
        pack.retry_at = pack.retry_at.filter(|at| *at > now);
        let late = pack.open.filter(|_| !pack.jobs.is_empty() && now >= pack.told + TELL);
        if let Some(open) = late {
            pack.told = now;
            let (identity, upload) = (pack.identity.clone(), UploadId(open.file.0));
            self.ask(now, identity, MasterRequest::KeepUpload { upload }, Origin::Nobody, fx);
        }
        self.pump_pack(now, number, fx);
    }
}

/// The refusal of a new file, with its path, which the master left out.
fn named(error: MasterError, job: &Job) -> MasterError {
    let Some(FileEdit::Make { path, .. }) = job.changes.first() else { return error };
    match error {
        MasterError::NotFound(_) => MasterError::NotFound(path.clone()),
        MasterError::AlreadyExists(_) => MasterError::AlreadyExists(path.clone()),
        error => {
            Deletion::Refused(error).at(path).err().unwrap_or_else(|| MasterError::Changed(path.clone()))
        }
    }
}

/// Whether a pack has ended.
fn is_gone(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::UploadGone(_) | MasterError::NotFound(_)))
}

/// What came of all edits of one call.
fn outcome(job: &Job, edits: Vec<Edited>) -> Result<ClientResponse, MasterError> {
    let mut response = ClientResponse::Done;
    for edit in edits {
        response = match (edit, response) {
            (Edited::Refused(error), _) => return Err(named(error, job)),
            // The first one says where the bytes begin.
            (Edited::Done { length, content, .. }, ClientResponse::Edited { offset, .. })
            | (Edited::Done { offset, length, content }, _) => {
                ClientResponse::Edited { offset, length, content }
            }
            (Edited::Made(mut status), _) => {
                if let Some(FileEdit::Make { path, .. }) = job.changes.first() {
                    status.path.clone_from(path);
                }
                ClientResponse::Status(status)
            }
        };
    }
    Ok(response)
}
