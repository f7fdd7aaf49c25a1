//! Checks what the master reports about trees: usage, quotas, classes, the trash, snapshots and their
//! differences.

use cairn_core::error::{ClientError, Reason};
use cairn_core::message::{
    Capacity, Difference, DifferenceKind, Keeping, MasterReply, MasterRequest, TrashEntry,
};

use super::queries::{answered, decided, granted};
use super::{Checked, Library, Stop, Workspace, expect, violation};
use crate::file_system::model::rights::{READ, SEARCH};
use crate::file_system::model::{SNAPSHOTS, Totals, Tree, Trees, is_in_snapshot, is_within, parent};
use crate::file_system::{Attempt, identity};
use crate::operation::Outcome;
use crate::perform::{RequestResult, master, trash, unexpected};

impl Workspace {
    /// Asks what `du`, `quota list` and `df` ask.
    pub(super) async fn check_usage(&self, attempt: &Attempt, directory: &str) -> Checked<Outcome> {
        // The usage of a standby is that of its working tree.
        let is_in_cycle =
            self.state.has_open_cycle_below(self.state.standby_above(directory).unwrap_or(directory));
        if is_in_cycle
            || !self.state.look_up(&identity("root"), directory).is_ok_and(|entry| entry.node.is_directory())
        {
            return Ok(Outcome::Done);
        }
        // As for `du`, these are two checks, which different groups may satisfy.
        let allowed = self.state.look_up(&attempt.identity(), directory);
        let allowed = allowed.and_then(|entry| granted(granted(entry, attempt, READ)?, attempt, SEARCH));
        let result =
            master(&self.library(attempt), MasterRequest::Usage { path: self.absolute(directory) }).await;
        if let Err(error) = &result
            && error.reason() == Some(Reason::UsageUnknown)
        {
            return Ok(Outcome::Failed(error.clone()));
        }
        if let Some((reply, _)) = answered(directory, result, allowed)? {
            let MasterReply::Usage(usage) = reply else { return violation(directory, reply) };
            let expected = Totals::of(&self.state.tree(directory));
            // An incomplete response may count too few bytes, but never too many.
            let bytes = if usage.incomplete { usage.bytes.max(expected.bytes) } else { usage.bytes };
            if expected != (Totals { bytes, files: usage.files, directories: usage.directories }) {
                return violation(directory, format!("its usage is {usage:?}, expected {expected:?}"));
            }
        }
        if !is_in_snapshot(directory) && self.state.standby_above(directory).is_none() {
            self.check_quotas(directory).await?;
        }
        Ok(Outcome::Done)
    }

    async fn check_quotas(&self, directory: &str) -> Checked {
        let root = &self.root();
        let mut applicable =
            Vec::from_iter(self.state.quotas().filter(|(above, _)| is_within(directory, above)));
        applicable.reverse();
        let request = MasterRequest::ListQuotas { path: Some(self.absolute(directory)), after: None };
        let reply = expect(directory, master(root, request).await)?;
        let MasterReply::Quotas { quotas, .. } = reply else { return violation(directory, reply) };
        let expected = applicable.iter().map(|(above, limits)| (self.absolute(above), *limits));
        if !quotas.iter().map(|quota| (quota.path.clone(), quota.limits)).eq(expected) {
            return violation(directory, format!("its quotas are {quotas:?}, expected {applicable:?}"));
        }
        let Some((status, ())) = decided(directory, self.status_of(directory).await, Ok(()))? else {
            return Ok(());
        };
        let reply =
            expect(directory, master(root, MasterRequest::StatFileSystem { file: status.node }).await)?;
        let MasterReply::FileSystem(space) = reply else { return violation(directory, reply) };
        if applicable.iter().any(|(above, _)| self.state.has_open_cycle_below(above)) {
            return Ok(());
        }
        let totals =
            || applicable.iter().map(|(above, limits)| (Totals::of(&self.state.tree(above)), limits));
        let inodes = totals()
            .filter_map(|(used, limits)| Some(limits.inodes?.saturating_sub(used.files + used.directories)))
            .min();
        let bytes =
            totals().filter_map(|(used, limits)| Some(limits.bytes?.saturating_sub(used.bytes))).min();
        let has_tail = self.state.tree("").values().any(|entry| entry.node.may_have_tail());
        let free = |capacity: Option<Capacity>| capacity.as_ref().map(Capacity::free);
        if free(space.inodes) != inodes || free(space.bytes) != bytes && !has_tail {
            return violation(
                directory,
                format!("`df` shows {space:?}, expected {bytes:?} free bytes and {inodes:?} inodes"),
            );
        }
        Ok(())
    }

    pub(super) async fn check_class(&self, attempt: &Attempt, path: &str) -> Checked {
        // A file with several names has the highest of their classes.
        let is_known =
            self.state.node(path).is_some_and(|node| !node.was_linked) && self.state.classes.is_some();
        if !is_known || self.state.standby_above(path).is_some() {
            return Ok(());
        }
        let result =
            master(&self.library(attempt), MasterRequest::ListClasses { path: Some(self.absolute(path)) })
                .await;
        let Some((reply, _)) = answered(path, result, self.state.look_up(&attempt.identity(), path))? else {
            return Ok(());
        };
        let MasterReply::Classes { classes } = reply else { return violation(path, reply) };
        let found = classes.first().and_then(|class| Some((self.relative(&class.from)?, class.keeping)));
        let expected = self.state.class_at(path);
        let replicas = |class: Option<(_, Keeping)>| class.map(|(_, keeping)| keeping.replicas);
        let may_be_raised = self.state.may_have_floors || self.state.is_under_object_lock(path);
        if found == expected || may_be_raised && replicas(found) >= replicas(expected) {
            Ok(())
        } else {
            violation(path, format!("its class is {found:?}, expected {expected:?}"))
        }
    }

    /// Returns the entries of the trash that a user sees, with relative paths.
    async fn list_trash(&self, user: &Library) -> Checked<Vec<TrashEntry>> {
        let relative =
            |entry: TrashEntry| Some(TrashEntry { path: self.relative(&entry.path)?.into(), ..entry });
        Ok(expect(&self.top, trash(user).await)?.into_iter().filter_map(relative).collect())
    }

    pub(super) async fn compare_trash(&mut self) -> Checked {
        let listed = self.list_trash(&self.root()).await?;
        self.state.trash.check_listing(&listed, self.environment.keeps_trash()).map_err(Stop::Violation)
    }

    /// A user sees what it has deleted or owns.
    pub(super) async fn check_trash(&mut self, attempt: &Attempt) -> Checked {
        self.compare_trash().await?;
        let listed = self.list_trash(&self.library(attempt)).await?;
        for entry in self.state.trash.entries() {
            let is_listed = listed.iter().any(|other| Some(other.id) == entry.id);
            if entry.is_visible_to(&attempt.identity()) == Some(!is_listed)
                && (is_listed || self.environment.keeps_trash() && entry.is_known())
            {
                return violation(&entry.path, format!("the user's listing of the trash is {listed:?}"));
            }
        }
        Ok(())
    }

    /// A user sees the snapshots of the directories that it can reach.
    pub(super) async fn check_snapshot_list(&self, attempt: &Attempt) -> Checked {
        let mut listed = self.list_snapshots(&self.library(attempt)).await?;
        listed.sort();
        let mut expected = self.state.all_snapshots();
        expected.retain(|(directory, _)| self.state.check_search(&attempt.identity(), directory).is_ok());
        if listed == expected {
            Ok(())
        } else {
            violation(&self.top, format!("the user sees {listed:?}, expected {expected:?}"))
        }
    }

    async fn diff(
        &self,
        user: &Library,
        directory: &str,
        from: &str,
        to: Option<&str>,
    ) -> RequestResult<Vec<Difference>> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let request = MasterRequest::DiffSnapshots {
                path: self.absolute(directory),
                from: from.into(),
                to: to.map(Into::into),
                after,
            };
            match master(user, request).await {
                Ok(MasterReply::Differences { differences, next }) => {
                    all.extend(differences);
                    after = next;
                }
                Ok(other) => return Err(unexpected("DiffSnapshots", &other)),
                // The master has discarded the diff, for example at a failover.
                Err(error @ ClientError::Master(cairn_core::error::MasterError::Changed(_))) => {
                    return Err(ClientError::Timeout(error.to_string()));
                }
                Err(error) => return Err(error),
            }
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Compares one of the snapshots with its directory, or with another snapshot.
    pub(super) async fn check_diff(&self, attempt: &Attempt) -> Checked {
        let mut all = self.state.all_snapshots();
        all.retain(|(directory, _)| !self.state.has_standby_below(directory));
        let Some((directory, from)) =
            usize::from(attempt.variant).checked_rem(all.len()).map(|index| &all[index])
        else {
            return Ok(());
        };
        let other = all
            .iter()
            .find(|(other, name)| other == directory && name != from && attempt.variant.is_multiple_of(3));
        let to = other.map(|(_, name)| name.as_str());
        let old = self.state.tree(&format!("{directory}{SNAPSHOTS}{from}"));
        let new =
            self.state.tree(&to.map_or(directory.clone(), |name| format!("{directory}{SNAPSHOTS}{name}")));
        let user = &attempt.identity();
        let [old, new] = [old, new].map(|tree| tree.listed_for(user));
        let is_listable = |tree: &Tree, path: &str| {
            tree.get(path).is_none_or(|entry| {
                !entry.node.is_directory() || entry.node.rights.grants(user, READ | SEARCH)
            })
        };
        let reachable =
            self.state.look_up(user, directory).and_then(|entry| granted(entry, attempt, READ | SEARCH));
        let allowed = reachable
            .and_then(|_| granted(old[""].clone(), attempt, READ | SEARCH))
            .and_then(|_| granted(new[""].clone(), attempt, READ | SEARCH));
        let result = self.diff(&self.library(attempt), directory, from, to).await;
        let is_all_listable =
            [&old, &new].into_iter().all(|tree| tree.keys().all(|path| is_listable(tree, path)));
        if result.is_err() && !is_all_listable {
            return Ok(());
        }
        let Some((differences, _)) = answered(directory, result, allowed)? else { return Ok(()) };
        let absolute =
            |path: &str| if path == "." { String::new() } else { format!("/{}", path.trim_end_matches('/')) };
        for Difference { kind, path, from } in &differences {
            let path = absolute(path);
            let tree = if *kind == DifferenceKind::Deleted { &old } else { &new };
            let is_true = tree.contains_key(&path)
                && from.as_ref().is_none_or(|from| old.contains_key(&absolute(from)));
            if !is_true || !is_listable(tree, parent(&path)) {
                return violation(
                    directory,
                    format!("its diff has {kind:?} {path:?}, which is wrong or hidden from the user"),
                );
            }
        }
        let covers = |difference: &Difference, path: &str| match difference.kind {
            DifferenceKind::Changed => absolute(&difference.path) == path,
            _ => difference.from.iter().chain([&difference.path]).any(|top| is_within(path, &absolute(top))),
        };
        match old
            .differences(&new)
            .find(|path| !differences.iter().any(|difference| covers(difference, path)))
        {
            Some(path) => violation(
                directory,
                format!("its diff from {from} to {to:?} omits {path:?}: {differences:?}"),
            ),
            None => Ok(()),
        }
    }

    /// After a restore, a diff shows the same names. Compaction may make files appear as changed.
    pub(super) async fn check_restored(&self, directory: &str, snapshot: &str) -> Checked {
        // A directory with its own snapshots or limits survives a restore, even if it was moved there later.
        if self.state.below(directory).skip(1).any(|(path, _)| self.state.is_pinned(path)) {
            return Ok(());
        }
        let differences = expect(directory, self.diff(&self.root(), directory, snapshot, None).await)?;
        match differences.iter().find(|difference| difference.kind != DifferenceKind::Changed) {
            Some(difference) => {
                violation(directory, format!("it should match {snapshot}, but the diff shows {difference:?}"))
            }
            None => Ok(()),
        }
    }
}
