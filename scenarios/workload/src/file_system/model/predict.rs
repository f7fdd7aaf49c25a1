//! Applies the rule of each call, and collects the states that each kind of result implies.

use cairn_core::time::UnixNs;

use super::data::{Existing, data_changes};
use super::names::{Removal, Semantics};
use super::quotas::QuotaVerdict;
use super::{
    Allowed, File, Refusal, State, history_of, is_in_snapshot, is_reserved, lock_of, parent, require,
};
use crate::content::Content;
use crate::file_system::environment::Accuracy;
use crate::file_system::{Attempt, Call, EditStep, KeyAction, KeyChange};

/// The name that an unnamed file has while its quota is judged.
const UNNAMED: &str = "/unnamed";

/// What a call may do. A kind of result without a state is a violation.
#[derive(Debug, Default)]
pub(in crate::file_system) struct Prediction {
    pub(in crate::file_system) succeeded: Option<State>,
    pub(in crate::file_system) refused: Vec<State>,
    pub(in crate::file_system) over_quota: Vec<State>,
    /// Every state in which a failure may leave the call, in chronological order.
    pub(in crate::file_system) interrupted: Vec<State>,
    /// Why the call cannot succeed.
    pub(in crate::file_system) obstacle: String,
}

impl Prediction {
    /// Adds a step that leads from `before` to `after`. Returns whether the call can go on.
    fn step(&mut self, before: &State, after: Allowed<&State>, verdict: QuotaVerdict) -> bool {
        self.interrupted.push(before.clone());
        if verdict != QuotaVerdict::Fits {
            self.over_quota.push(before.clone());
        }
        match after {
            Err(refusal) => self.obstacle = format!("{refusal:?}"),
            Ok(_) if verdict == QuotaVerdict::Exceeds => self.obstacle = "it exceeds a quota".into(),
            Ok(_) => {}
        }
        if after.map_or(true, |after| after.may_be_refused) {
            self.refused.push(before.clone());
        }
        self.obstacle.is_empty()
    }

    /// Adds a step that must be rejected. If it is also too large, either reason may be given.
    fn refuse(mut self, before: &State, refusal: Refusal) -> Prediction {
        self.step(
            before,
            Err(refusal),
            if before.has_quotas() { QuotaVerdict::Uncertain } else { QuotaVerdict::Fits },
        );
        self
    }

    fn finish(mut self, after: State) -> Prediction {
        self.interrupted.push(after.clone());
        Prediction { succeeded: Some(after), ..self }
    }
}

impl State {
    pub(in crate::file_system) fn predict(&self, attempt: &Attempt) -> Prediction {
        let before = &State { new_names: Vec::new(), may_be_refused: false, ..self.clone() };
        if let Err(refusal) = before.check_guard(attempt) {
            return Prediction::default().refuse(before, refusal);
        }
        match &attempt.call {
            Call::ChangeVersions { bucket, changes } => {
                return before.predict_key_changes(attempt, bucket, changes);
            }
            Call::Edit { file, steps } => return before.predict_edit(attempt, file, steps),
            Call::Append { file, content, mistaken } => {
                return before.predict_append(attempt, file, *content, *mistaken);
            }
            _ => {}
        }
        let mut prediction = Prediction::default();
        let mut after = before.clone();
        if let Err(refusal) = after.apply(attempt) {
            return prediction.refuse(before, refusal);
        }
        let takes_snapshot = matches!(attempt.call, Call::Snapshot { .. } | Call::RestoreSnapshot { .. });
        let verdict = match attempt.call {
            // A promotion must work whatever the limits are.
            Call::Promote { .. } | Call::Demote { .. } => QuotaVerdict::Fits,
            _ => before.quota_verdict(&after, takes_snapshot),
        };
        after.names.retain(|path, _| !path.ends_with(UNNAMED));
        if prediction.step(before, Ok(&after), verdict) { prediction.finish(after) } else { prediction }
    }

    pub(in crate::file_system) fn predict_key_change(
        &self,
        attempt: &Attempt,
        bucket: &str,
        change: &KeyChange,
    ) -> Prediction {
        let mut prediction = Prediction::default();
        let mut after = State { new_names: Vec::new(), may_be_refused: false, ..self.clone() };
        if let Err(refusal) = after.change_key(&attempt.identity(), bucket, change) {
            return prediction.refuse(self, refusal);
        }
        // A full bucket can be emptied, so only a marker that retires no file needs room.
        let has_file = self.node(&format!("{bucket}{}", change.key)).is_some_and(|node| !node.is_directory());
        let needs_room = matches!(change.action, KeyAction::Delete(_)) && !has_file;
        let verdict = if needs_room { self.quota_verdict(&after, false) } else { QuotaVerdict::Fits };
        if prediction.step(self, Ok(&after), verdict) { prediction.finish(after) } else { prediction }
    }

    /// Predicts a request that fails as a whole. The session judges each result of one that succeeds.
    fn predict_key_changes(&self, attempt: &Attempt, bucket: &str, changes: &[KeyChange]) -> Prediction {
        if let Err(refusal) = self.check_version_changes(&attempt.identity(), bucket) {
            return Prediction::default().refuse(self, refusal);
        }
        let mut states = vec![self.clone()];
        for change in changes {
            let next = states.iter().flat_map(|state| {
                let Prediction { succeeded, refused, over_quota, .. } =
                    state.predict_key_change(attempt, bucket, change);
                refused.into_iter().chain(over_quota).take(1).chain(succeeded)
            });
            states = next.collect();
        }
        Prediction { interrupted: [vec![self.clone()], states].concat(), ..Prediction::default() }
    }

    /// The master seals the tail first, and then applies the changes up to the first one that it rejects.
    fn predict_edit(&self, attempt: &Attempt, path: &str, steps: &[EditStep]) -> Prediction {
        let mut prediction = Prediction::default();
        let id = match self.editable(attempt, path) {
            Ok(id) => id,
            Err(refusal) => return prediction.refuse(self, refusal),
        };
        prediction.interrupted.push(self.clone());
        let changes = data_changes(attempt, steps, self.nodes[&id].length());
        let mut state = self.clone();
        if !changes.is_empty() {
            state.node_mut(id).seal();
        }
        for change in &changes {
            let mut after = state.clone();
            if let Err(refusal) = after.change_data(attempt, id, change) {
                return prediction.refuse(&state, refusal);
            }
            let mut verdict = state.quota_verdict_for_file(&after, id);
            if attempt.is_native() && self.nodes[&id].may_have_tail() {
                // The room that a mount learns at `open` ignores the unsealed tail, and the master admits
                // what it has buffered.
                verdict = verdict.min(QuotaVerdict::Uncertain);
            }
            if !prediction.step(&state, Ok(&after), verdict) {
                return prediction;
            }
            state = after;
        }
        prediction.finish(state)
    }

    fn predict_append(
        &self,
        attempt: &Attempt,
        path: &str,
        record: Content,
        is_mistaken: bool,
    ) -> Prediction {
        let mut prediction = Prediction::default();
        let mut opened = self.clone();
        let id = match opened.open_tail(&attempt.identity(), path) {
            Ok(id) => id,
            Err(refusal) => return prediction.refuse(self, refusal),
        };
        let can_open = prediction.step(self, Ok(&opened), self.quota_verdict_for_append(id));
        if is_mistaken {
            // The client may notice the mistake before it asks for a tail.
            let mut unopened = self.clone();
            unopened.node_mut(id).kind = opened.nodes[&id].kind.clone();
            unopened.node_mut(id).modified = super::Time::Unknown;
            prediction.refused.push(unopened);
            return prediction.refuse(&opened, Refusal::PreconditionFails);
        }
        if !can_open {
            return prediction;
        }
        prediction.interrupted.push(opened.clone());
        opened.append_record(id, record);
        prediction.finish(opened)
    }

    /// Applies a call that takes effect in one step. After an error, the state may be partly changed.
    pub(super) fn apply(&mut self, attempt: &Attempt) -> Allowed {
        let user = &attempt.identity();
        let is_move = matches!(
            attempt.call,
            Call::Move { .. }
                | Call::Rename { .. }
                | Call::Exchange { .. }
                | Call::Publish { .. }
                | Call::Restore { .. }
        );
        self.may_have_floors |= is_move && attempt.user != "root";
        match &attempt.call {
            Call::Store { path, content, replace, overwrite, metadata } => {
                let file = File { data: content.all(), ..File::default() };
                let id = self.store(attempt, path, file, Existing::of(*replace, *overwrite))?;
                self.node_mut(id).metadata =
                    (!attempt.is_native()).then(|| metadata.clone().unwrap_or_default());
                self.add_version(user, path, None)
            }
            Call::Concat { sources, to, replace, overwrite, .. } => {
                let file = self.concatenate(user, sources)?;
                self.store(attempt, to, file, Existing::of(*replace, *overwrite)).map(drop)
            }
            Call::ConcatInto { target, sources } => self.concat_into(attempt, target, sources),
            // The session adds the data.
            Call::Stream { path, opening, .. } => self.open_stream(attempt, path, *opening),
            Call::Make { path, what } => self.make(attempt, path, what),
            Call::MakeAll { path } => self.make_all(attempt, path),
            Call::Link { file, to } => self.link(attempt, file, to),
            Call::Unlink { path, kept, mistaken } => {
                require(!mistaken, Refusal::WrongType)?;
                self.unlink(user, path, Removal::of(attempt, *kept))
            }
            Call::Delete { path, recursive } => self.delete(user, path, *recursive),
            Call::DeleteWithSnapshots { path, recursive } => {
                self.delete_with_snapshots(user, path, *recursive)
            }
            Call::DeleteFiles { files } => self.delete_files(user, files),
            Call::Move { from, to, replace, kept, whiteout } => {
                self.rename(user, (from, to), *replace, Semantics::Posix(Removal::of(attempt, *kept)))?;
                if *whiteout {
                    self.leave_whiteout(user, from);
                }
                Ok(())
            }
            Call::Rename { from, to, replace } => self.rename(user, (from, to), *replace, Semantics::Library),
            Call::Exchange { first, second } => self.exchange(user, first, second),
            Call::Publish { from, to, precondition, metadata, as_new, lock } => {
                let id = self.publish(user, (from, to), *precondition, metadata)?;
                if *as_new {
                    require(from != to, Refusal::Invalid("a file is renewed only by a move"))?;
                    self.renew_rights(attempt, id, to)?;
                    self.add_version(user, to, *lock)?;
                }
                Ok(())
            }
            Call::Restore { path, to } => {
                self.restore(user, path, to.as_ref().unwrap_or(path), attempt.is_by_id())
            }
            Call::Purge { path } => self.purge(user, path),
            Call::Mode { path, mode } => self.chmod(attempt, path, *mode),
            Call::Chown { path, owner, group } => {
                self.chown(attempt, path, owner.as_deref(), group.as_deref())
            }
            Call::Touch { path, seconds, nanos } => {
                self.touch(attempt, path, UnixNs { seconds: *seconds, nanos: *nanos })
            }
            Call::Xattr { path, name, value, exists } => {
                self.set_xattr(user, path, (name, value.as_deref()), *exists)
            }
            Call::SetAccessAcl { path, acl, mistaken } => {
                require(!mistaken, Refusal::PreconditionFails)?;
                self.set_access_acl(user, path, acl)
            }
            Call::SetDefaultAcl { path, acl } => self.set_default_acl(user, path, acl.as_ref()),
            Call::Snapshot { directory, name } => self.snapshot(user, directory, name),
            Call::DropSnapshot { directory, name } => self.take_snapshot(user, directory, name).map(drop),
            Call::RenameSnapshot { directory, name, to } => {
                let (id, tree) = self.take_snapshot(user, directory, name)?;
                self.add_snapshot(id, to, tree)
            }
            Call::RestoreSnapshot { directory, name, keep_as } => {
                self.restore_snapshot(user, directory, name, keep_as)
            }
            Call::Quota { directory, bytes, inodes, snapshots, merge } => {
                let limits = self.limits_with_headroom(directory, [*bytes, *inodes, *snapshots]);
                self.set_quota(user, directory, limits, *merge)
            }
            Call::Class { path, .. } => self.check_class(user, path),
            Call::Feed { directory, bytes, .. } => {
                // The session knows the feeds, except those of directories that a restore may have kept.
                self.may_be_refused = bytes.is_none();
                self.directory_for_root(user, directory).map(drop)
            }
            Call::Promote { directory, force } => self.promote(user, directory, *force),
            Call::Demote { directory } => self.demote(user, directory),
            Call::Hold { file, is_read_only } => self.hold(user, file, *is_read_only),
            Call::MakeUnnamed { directory } => self.make_unnamed(attempt, &format!("{directory}{UNNAMED}")),
            Call::Lock { file, owner, is_exclusive, range } => {
                self.lock(user, file, &lock_of(*owner, *is_exclusive, *range))
            }
            Call::Versioning { directory, action } => self.set_versioning(user, directory, *action),
            Call::Edit { .. } | Call::Append { .. } | Call::ChangeVersions { .. } => {
                unreachable!("these have several steps")
            }
            // The session checks these itself.
            Call::Mirror { .. }
            | Call::Open { .. }
            | Call::ReadHeld { .. }
            | Call::EndLease { .. }
            | Call::Clean { .. }
            | Call::Look
            | Call::Usage { .. }
            | Call::Query { .. } => Ok(()),
        }
    }

    /// Returns whether a call must fail regardless of its user and of quotas.
    pub(in crate::file_system) fn is_pointless(&self, attempt: &Attempt) -> bool {
        let user = &attempt.identity();
        let result = match &attempt.call {
            Call::Edit { file, .. } | Call::Append { file, .. } => {
                self.changeable(user, file, true).map(drop)
            }
            Call::ChangeVersions { bucket, .. } => self.check_version_changes(user, bucket),
            _ if self.check_guard(attempt).is_err() => return false,
            _ => self.clone().apply(attempt),
        };
        use Refusal::*;
        // A rename must not destroy its target, and a mount decides that alone under a delegation.
        let is_rename = matches!(attempt.call, Call::Move { .. } | Call::Rename { .. });
        !(is_rename && result == Err(Exists))
            && matches!(result, Err(Missing | Exists | WrongType | NotEmpty | ReadOnly | Invalid(_)))
    }

    /// Returns whether the manual and the model's knowledge determine the result of an attempt.
    pub(in crate::file_system) fn can_predict(&self, attempt: &Attempt) -> bool {
        let user = &attempt.identity();
        // Such requests see the working tree of a standby.
        let is_inside_standby = |path: &str| self.standby_above(path).is_some_and(|standby| standby != path);
        let is_in_cycle =
            |path: &str| self.standby_above(path).is_some_and(|standby| self.has_open_cycle_below(standby));
        // Whether a request by id still finds a noncurrent version depends on the clock and on its key's path.
        let may_have_left = |path: &String| {
            let names = self.id(path).into_iter().flat_map(|id| self.names_of(id));
            names
                .filter_map(|name| self.key_path(name))
                .any(|key| self.wall_time.accuracy == Accuracy::Stepped || !self.is_directory(parent(&key)))
        };
        // A marker never had that path.
        let is_marker = |path: &String| self.node(path).is_some_and(|node| node.version.is_marker);
        if attempt.user != "root"
            && attempt.call.paths().iter().any(|path| may_have_left(path) || is_marker(path))
        {
            return false;
        }
        match &attempt.call {
            // The design does not say what becomes of files that have reserved names already.
            Call::Versioning { directory, .. } if !self.is_guarded(directory) => {
                !self.below(directory).any(|(path, _)| is_reserved(path))
                    || self.id(&history_of(directory, "")).is_some()
            }
            Call::Publish { from, to, .. } if from == to && self.has_guarded_name(to) => {
                self.first_line_of_metadata(to).is_some()
            }
            Call::Restore { path, .. } => self.trash.is_predictable(user, path),
            Call::Purge { path } => {
                self.trash.is_predictable(user, path) && self.trash.latest(path).is_some()
            }
            Call::RestoreSnapshot { directory, .. } => !self.has_links_across(directory),
            Call::Demote { directory } => {
                let has_settings = self.below(directory).skip(1).any(|(path, _)| self.is_pinned(path));
                !directory.is_empty() && !self.has_links_across(directory) && !has_settings
            }
            // The mirror would create its target, and then fail to demote it.
            Call::Mirror { target, .. } if self.is_guarded(target) && self.id(target).is_none() => false,
            Call::Mirror { source, .. } => {
                let has_nested_standby =
                    self.below(source).skip(1).any(|(path, _)| self.standby(path).is_some());
                !has_nested_standby && !is_inside_standby(source) && !is_in_snapshot(source)
            }
            Call::Quota { directory: path, .. } | Call::Feed { directory: path, .. } => {
                !is_inside_standby(path)
            }
            Call::Class { path, .. } => !is_inside_standby(path) && !is_in_cycle(path),
            Call::Snapshot { directory, .. }
            | Call::DropSnapshot { directory, .. }
            | Call::RenameSnapshot { directory, .. } => attempt.user == "root" || !is_in_cycle(directory),
            // The library would follow the link.
            Call::Append { file, .. } | Call::Stream { path: file, .. } => !self.has_symlink(file),
            // A name in the trash counts as a hard link.
            Call::ConcatInto { target, .. } => self.node(target).is_none_or(|node| !node.was_linked),
            Call::Hold { file, .. } | Call::Lock { file, .. } => {
                !is_in_snapshot(file)
                    && self.standby_above(file).is_none()
                    && self.is_search_by_id_known(user, file)
                    && (attempt.user == "root" || !self.has_name_in_history(file))
            }
            _ => true,
        }
    }

    /// A name in the trash can make a file reachable by its id, and the model does not know all of those.
    pub(in crate::file_system) fn is_search_by_id_known(
        &self,
        user: &cairn_core::message::Identity,
        path: &str,
    ) -> bool {
        self.node(path).is_none_or(|node| !node.was_linked) || self.look_up_id(user, path).is_ok()
    }
}
