//! The open appenders. The application's calls use them, and so do packs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::{Appender, Target};
use crate::action::Context;
use crate::handles::BadHandle;
use crate::timers::{TimerOwner, Timers};
use cairn_core_types::config::ClientConfig;
use cairn_core_types::id::{ExclusiveWriter, HandleId, WriterId};
use cairn_core_types::message::Pack;

#[derive(Debug, Default)]
pub(crate) struct Appenders {
    by_handle: BTreeMap<HandleId, Appender>,
    by_writer: BTreeSet<(WriterId, HandleId)>,
}

impl Appenders {
    pub(crate) fn len(&self) -> usize {
        self.by_handle.len().max(self.by_writer.len())
    }

    pub(crate) fn contains(&self, handle: HandleId) -> bool {
        self.by_handle.contains_key(&handle)
    }

    pub(crate) fn handles_where(&self, predicate: impl Fn(&Appender) -> bool) -> Vec<HandleId> {
        self.by_handle.iter().filter(|(_, appender)| predicate(appender)).map(|(handle, _)| *handle).collect()
    }

    /// Like [`Appenders::handles_where`], but visits only the appenders with this writer id.
    pub(crate) fn handles_of(
        &self,
        writer: WriterId,
        predicate: impl Fn(&Appender) -> bool,
    ) -> Vec<HandleId> {
        let entries = self.by_writer.range((writer, HandleId(0))..=(writer, HandleId(u64::MAX)));
        let handles = entries.map(|(_, handle)| *handle);
        handles.filter(|handle| self.by_handle.get(handle).is_some_and(&predicate)).collect()
    }

    pub(crate) fn add(&mut self, appender: Appender) {
        self.by_writer.insert((appender.target.writer, appender.target.handle));
        self.by_handle.insert(appender.target.handle, appender);
    }

    /// Discards an appender without completing its calls.
    pub(crate) fn remove(&mut self, handle: HandleId, timers: &mut Timers) {
        if let Some(appender) = self.by_handle.remove(&handle) {
            self.by_writer.remove(&(appender.target.writer, handle));
        }
        timers.set(TimerOwner::Appender(handle), None);
    }

    /// Creates the appender that fills a pack. Log messages and errors call its data `label`.
    pub(crate) fn add_for_pack(&mut self, cx: &mut Context<'_>, handle: HandleId, pack: Pack, label: &str) {
        let target = Target {
            handle,
            path: label.into(),
            file: pack.file,
            term: ExclusiveWriter::NONE,
            writer: WriterId(cx.rng.u64() | 1),
            chunk_bytes: pack.chunk_bytes,
        };
        self.add(Appender::new(target, cx.identity.clone(), None, cx.now));
    }

    /// Runs one step of an appender under its own identity. Call [`Appenders::reschedule`] afterwards.
    pub(crate) fn run<T>(
        &mut self,
        cx: &mut Context<'_>,
        handle: HandleId,
        step: impl FnOnce(&mut Appender, &mut Context<'_>) -> T,
    ) -> Result<T, BadHandle> {
        let appender = self.by_handle.get_mut(&handle).ok_or(BadHandle)?;
        Ok(cx.with_identity(appender.identity.clone(), |cx| step(appender, cx)))
    }

    /// Sets an appender's timer, or removes the appender if it has finished.
    pub(crate) fn reschedule(&mut self, handle: HandleId, config: &ClientConfig, timers: &mut Timers) {
        let Some(appender) = self.by_handle.get(&handle) else { return };
        if appender.is_finished {
            self.remove(handle, timers);
        } else {
            timers.set(TimerOwner::Appender(handle), appender.next_wake(config));
        }
    }
}
