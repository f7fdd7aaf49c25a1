//! What of chunks is still needed: the leader goes through all files when that may have changed, frees what no snapshot needs any more, and answers who asks.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::Master;
use super::catalog::{Finder, Holders, Space, Survey, Uses};
use super::command::{Change, ChunkGoal, MAX_FREED, MAX_GOALS};
use super::machine::Fx;
use super::requests::MAX_PAGE;
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{ChunkId, ClientId, FileId, Peer, RequestId};
use crate::message::{ChunkUsers, Identity, LivePart, MasterReply, PartPlace};
use crate::reached;
use crate::time::{Span, Time};

/// A survey goes through so many entries for each that a background step looks at: they take much less time.
const ENTRIES: usize = 16;
const LEAST_ENTRIES: usize = 200;
/// The pause between its steps.
const BREATH: Span = Span::from_ms(10);
/// After one there is none for so many times as long as it took, if there may be chunks to free.
const REST: u64 = 4;
/// The same if only the figures may be others.
const LONG_REST: u64 = 20;
const LEAST_REST: Span = Span::from_ms(500);
/// Parts of files that are listed for one cleaning.
const MOST_PARTS: usize = 200_000;
/// A list of which nobody has asked for more for so long is forgotten.
const FORGOTTEN: Span = Span::from_ms(60_000);
/// Questions that wait.
const MOST_QUESTIONS: usize = 100;
/// Behind the last part, if there are more than were listed.
const MORE: u64 = u64::MAX;

/// When a survey is due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    kept: (u64, u64),
    parts: u64,
}

/// Whoever waits for an answer that takes a look at all files.
#[derive(Clone, Debug, Hash)]
struct Question {
    from: Peer,
    asked: (ClientId, RequestId),
    at: Time,
    about: About,
}

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum About {
    /// What lives in chunks of which so much is dead.
    Parts { dead_percent: u8, limit: usize },
    /// Who has parts of a chunk.
    Users(ChunkId),
    /// What goes with these snapshots.
    Snapshots(Vec<u16>),
}

#[derive(Clone, Debug, Hash)]
enum Job {
    Survey(Survey),
    Weigh(Survey),
    Find(Finder),
    Hold(Holders),
}

/// Parts to move, in order, as of the record after which they were searched for.
#[derive(Clone, Debug, Default, Hash)]
struct List {
    since: u64,
    parts: Vec<LivePart>,
    is_cut: bool,
    /// Bytes of those that nobody was told of yet.
    left: u64,
}

/// All that is known.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Surveyor {
    job: Option<Job>,
    questions: VecDeque<Question>,
    next_step: Time,
    /// The last survey: as of what, since when, until when.
    surveyed: Option<State>,
    began: Time,
    ended: Time,
    uses: Uses,
    /// What each snapshot would give back alone.
    pub(super) frees: BTreeMap<u16, u64>,
    list: List,
    /// When a part was asked for last.
    listed: Time,
    /// Bytes of all parts that were.
    handed_out: u64,
    /// See [`crate::message::ClusterStatus::cleanings_asked`].
    pub(super) asked: u64,
}

impl Surveyor {
    pub(super) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        let job = match &self.job {
            Some(Job::Survey(survey) | Job::Weigh(survey)) => survey.len(),
            Some(Job::Find(finder)) => finder.len(),
            Some(Job::Hold(holders)) => holders.free.len() + holders.held.len(),
            None => 0,
        };
        [("parts of chunks that are looked for", job + self.list.parts.len() + self.questions.len())]
    }

    /// Bytes that the cleaner has yet to ask for, and that it has.
    pub(super) fn cleaning(&self) -> (u64, u64) {
        (self.list.left, self.handed_out)
    }

    /// Whether what only snapshots kept may be about to go.
    pub(super) fn is_under_way(&self) -> bool {
        matches!(self.job, Some(Job::Survey(_)))
    }
}

fn bytes_of(parts: &[LivePart]) -> u64 {
    parts.iter().map(|part| u64::from(part.length)).sum()
}

impl Master {
    /// When the look at all files goes on.
    pub(super) fn next_survey_step(&self) -> Option<Time> {
        let Surveyor { job, questions, next_step, .. } = &self.surveyor;
        (job.is_some() || !questions.is_empty()).then_some(*next_step)
    }

    /// What there is on disks, each byte once.
    pub(super) fn space(&self) -> Space {
        let (space, uses) = (self.catalog.space(), &self.surveyor.uses);
        let with = |bytes: u64, more: i64| bytes.saturating_add_signed(more);
        Space {
            shared: with(space.shared, uses.shared),
            snapshots: with(space.snapshots, uses.kept),
            dead: with(space.dead, uses.dead),
            ..space
        }
    }

    /// Answers once all files were gone through.
    pub(super) fn on_question(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        about: About,
        fx: &mut Fx,
    ) {
        let questions = &mut self.surveyor.questions;
        // Who got no answer in time asks anew: the search that is under way is for them.
        let same = |question: &&mut Question| question.asked.0 == asked.0 && question.about == about;
        if let Some(question) = questions.iter_mut().find(same) {
            (question.from, question.asked) = (from, asked);
        } else if questions.len() < MOST_QUESTIONS {
            questions.push_back(Question { from, asked, at: now, about });
        } else {
            let why = "too many ask at once what is on the disks";
            self.reply(from, asked.1, Err(MasterError::Busy(why.into())), fx);
        }
    }

    /// [`crate::message::MasterRequest::ListParts`].
    pub(super) fn on_list_parts(
        &mut self,
        now: Time,
        from: Peer,
        asked: (ClientId, RequestId),
        identity: &Identity,
        (after, limit, dead_percent): (Option<PartPlace>, u32, u8),
        fx: &mut Fx,
    ) {
        if let Err(error) = self.catalog.require_root(identity) {
            return self.reply(from, asked.1, Err(error), fx);
        }
        self.note_cleaner(now, asked.0);
        self.surveyor.listed = now;
        let limit = limit.clamp(1, MAX_PAGE) as usize;
        match after.filter(|after| after.offset != MORE) {
            Some(after) => {
                let page = self.next_parts(after, limit);
                self.reply(from, asked.1, Ok(page), fx);
            }
            None => self.on_question(now, from, asked, About::Parts { dead_percent, limit }, fx),
        }
    }

    /// A page of [`About::Parts`].
    fn next_parts(&mut self, after: PartPlace, limit: usize) -> MasterReply {
        let list = &mut self.surveyor.list;
        let from = if after.file.0 == list.since { after.offset as usize } else { list.parts.len() };
        let parts: Vec<LivePart> = list.parts.iter().skip(from).take(limit).copied().collect();
        let bytes = bytes_of(&parts).min(list.left);
        list.left -= bytes;
        self.surveyor.handed_out += bytes;
        let (file, end) = (FileId(list.since), from.saturating_add(parts.len()));
        let next = match end < list.parts.len() {
            true => Some(PartPlace { file, offset: end as u64 }),
            false => (list.is_cut && !parts.is_empty()).then_some(PartPlace { file, offset: MORE }),
        };
        MasterReply::Parts { parts, next }
    }

    /// Goes on. A step takes some milliseconds, and there is a pause after each.
    pub(super) fn survey(&mut self, now: Time, fx: &mut Fx) {
        if now < self.surveyor.next_step {
            return;
        }
        self.surveyor.next_step = now + BREATH;
        if now > self.surveyor.listed + FORGOTTEN {
            self.surveyor.list = List::default();
        }
        let Some(mut job) = self.surveyor.job.take().or_else(|| self.next_job(now)) else { return };
        let budget = (self.config.step_budget as usize).saturating_mul(ENTRIES).max(LEAST_ENTRIES);
        let is_over = match &mut job {
            Job::Survey(survey) | Job::Weigh(survey) => survey.step(&self.catalog, budget),
            Job::Find(finder) => finder.step(budget),
            Job::Hold(holders) => holders.step(budget),
        };
        match job {
            job if !is_over => self.surveyor.job = Some(job),
            Job::Survey(survey) => self.end_survey(now, &survey),
            Job::Weigh(survey) => {
                let bytes = survey.rest(&self.catalog);
                self.answer_first(|_, _| MasterReply::Weight { bytes }, fx);
            }
            Job::Find(finder) => self.answer_first(|master, about| master.found(finder, about), fx),
            Job::Hold(holders) => self.end_holders(now, holders),
        }
    }

    fn answer_first(&mut self, answer: impl FnOnce(&mut Master, &About) -> MasterReply, fx: &mut Fx) {
        let Some(Question { from, asked, about, .. }) = self.surveyor.questions.pop_front() else { return };
        let answer = answer(self, &about);
        self.reply(from, asked.1, Ok(answer), fx);
    }

    fn next_job(&mut self, now: Time) -> Option<Job> {
        let state = State { kept: self.catalog.kept_state(), parts: self.catalog.parts_state() };
        let Surveyor { surveyed, began, ended, uses, questions, .. } = &self.surveyor;
        let is_known = *surveyed == Some(state);
        match questions.front() {
            // What was there when somebody asked is known.
            Some(Question { about: About::Parts { dead_percent, .. }, at, .. })
                if is_known || began >= at =>
            {
                let dead = self.catalog.mostly_dead(uses, *dead_percent);
                // Those first that give back most for each byte that moves.
                let wanted = dead.into_iter().map(|(chunk, dead)| (chunk, 100 - dead)).collect();
                return Some(Job::Find(Finder::new(&self.catalog, wanted, MOST_PARTS)));
            }
            Some(Question { about: About::Parts { .. }, .. }) => {}
            Some(Question { about: About::Users(chunk), .. }) => {
                let wanted = BTreeMap::from([(*chunk, 0)]);
                return Some(Job::Find(Finder::new(&self.catalog, wanted, MOST_PARTS)));
            }
            Some(Question { about: About::Snapshots(numbers), .. }) => {
                return Some(Job::Weigh(Survey::of_snapshots(&self.catalog, numbers)));
            }
            None if is_known
                || !self.is_survey_due(
                    now,
                    surveyed.is_none_or(|surveyed| state.kept != surveyed.kept),
                    (*began, *ended),
                ) =>
            {
                let spare = self.chunks.walk.doubtful();
                return (!spare.is_empty()).then(|| Job::Hold(Holders::new(&self.catalog, spare.clone())));
            }
            None => {}
        }
        (self.surveyor.surveyed, self.surveyor.began) = (Some(state), now);
        Some(Job::Survey(Survey::new(&self.catalog)))
    }

    fn is_survey_due(&self, now: Time, may_free: bool, (began, ended): (Time, Time)) -> bool {
        let took = ended.since(began).as_ms();
        match may_free {
            true => now >= ended + ms(took * REST),
            false => now >= ended + ms(took * LONG_REST).max(LEAST_REST),
        }
    }

    fn end_survey(&mut self, now: Time, survey: &Survey) {
        let catalog = &self.catalog;
        self.surveyor.ended = now;
        (self.surveyor.frees, self.surveyor.uses) = (survey.alone(catalog), survey.uses(catalog));
        let (since, free) = (survey.since, survey.unneeded(catalog));
        for chunks in free.chunks(MAX_FREED) {
            reached!("snapshots.freed");
            self.propose(now, Change::FreeKept { chunks: chunks.to_vec(), since });
        }
    }

    /// What no snapshot has is kept no better than its files need.
    fn end_holders(&mut self, now: Time, holders: Holders) {
        // Classes may have changed while it was searched.
        let doubtful = self.chunks.walk.doubtful();
        let is_wanted = |goal: &ChunkGoal| doubtful.get(&goal.chunk) == Some(goal);
        let free: Vec<ChunkGoal> = holders.free.values().copied().filter(is_wanted).collect();
        for chunks in free.chunks(MAX_GOALS) {
            self.propose(now, Change::LowerGoals { chunks: chunks.to_vec(), since: holders.since });
        }
        self.chunks.walk.on_searched(holders);
    }

    /// What comes of a search for parts.
    fn found(&mut self, finder: Finder, about: &About) -> MasterReply {
        let (since, is_cut) = (finder.since, finder.is_cut);
        match about {
            About::Parts { limit, .. } => {
                let parts = self.catalog.movable(finder);
                self.surveyor.list = List { since, left: bytes_of(&parts), parts, is_cut };
                self.next_parts(PartPlace { file: FileId(since), offset: 0 }, *limit)
            }
            About::Users(chunk) => {
                let group = self.group_plan(*chunk, false);
                MasterReply::Users(ChunkUsers { group, ..self.catalog.users_of(*chunk, finder) })
            }
            About::Snapshots(_) => MasterReply::Done,
        }
    }
}
