//! The first phase of applying a change, which validates it and only reads the catalog.

use alloc::string::{String, ToString};

use super::Plan;
use crate::acls::SetAcl;
use crate::changes::{DeleteScope, MissingParents};
use crate::changes::{NewAttributes, RenameArgs, Retention};
use crate::command::Change;
use crate::delegations::Steps;
use crate::files::ages::ColdAge;
use crate::files::chunks::OpenChunk;
use crate::files::deletes::DeleteFiles;
use crate::files::file::Extent;
use crate::files::holes::MergeHoles;
use crate::files::overwrite::Destination;
use crate::files::publish::PublishArgs;
use crate::files::streams::{Lease, OpenStreamArgs};
use crate::files::tails;
use crate::mounts::MakeNodeArgs;
use crate::principals::{InviteArgs, JoinArgs};
use crate::snapshots::{RestoreArgs, TemporarySnapshotArgs};
use crate::versions::ChangeVersions;
use crate::xattrs::SetXattr;
use crate::{Catalog, MasterEntry, Rules, ServerLocation};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClusterId, ExclusiveWriter};
use cairn_core_types::levels;
use cairn_core_types::message::MasterReply;

impl Catalog {
    pub(super) fn prepare<'a>(&self, change: &'a Change) -> Result<Plan<'a>, MasterError> {
        let [path, second_path] = Self::checked_user_and_paths(change)?.1;
        // A symbolic link may point into a snapshot.
        let is_target =
            matches!(change, Change::MakeNode { .. }) && self.rules.level >= levels::SNAPSHOT_MANAGEMENT;
        self.check_not_in_snapshot([path, if is_target { "" } else { second_path }])?;
        self.check_name_level([
            path,
            if matches!(change, Change::MakeNode { .. }) { "" } else { second_path },
        ])?;
        self.check_standby_rules(change)?;
        self.check_versioning_rules(change)?;
        match change {
            Change::SetVersioning { identity, path, action, undelete_ms } => {
                self.prepare_set_versioning(identity, path, *action, *undelete_ms)
            }
            &Change::ChangeVersions { ref identity, ref path, ref changes, options, undelete_ms } => {
                self.prepare_change_versions(ChangeVersions { identity, path, changes, options, undelete_ms })
            }
            &Change::PublishLocked {
                ref identity,
                ref from,
                ref to,
                replaces,
                ref notes,
                mode,
                lock,
                undelete_ms,
            } => {
                let args = PublishArgs { from, to, replaces, notes, undelete_ms };
                self.prepare_publish_new(identity, args, mode, Some(lock))
            }
            Change::SetFeed { identity, path, settings } => {
                self.prepare_set_feed(identity, path, settings.as_ref())
            }
            &Change::SetLifecycle { directory, pause_ms } => self.prepare_set_lifecycle(directory, pause_ms),
            Change::ReportGrowth { files } => Ok(Plan::ReportGrowth(files)),
            Change::Standby { identity, path, action } => self.prepare_standby(identity, path, action),
            Change::Format { cluster } => self.prepare_format(*cluster),
            Change::Start {} => Ok(Plan::Start),
            Change::Adopt {} => Ok(Plan::AcceptBackup(None)),
            Change::Accept { drawn } => Ok(Plan::AcceptBackup(Some(*drawn))),
            Change::SkipChunkIds { drawn } => Ok(Plan::SkipChunkIds(*drawn)),
            Change::RecordTime {} => Ok(Plan::Reply(MasterReply::Done)),
            Change::Reject { response } => crate::dedup::read(response).map(Plan::Reply),
            Change::EnableRangeTokens {} => Ok(Plan::EnableRangeTokens),
            Change::Lead { term } => Ok(Plan::Lead(*term)),
            &Change::Publish { ref identity, ref from, ref to, replaces, ref notes, undelete_ms } => {
                self.prepare_publish(identity, PublishArgs { from, to, replaces, notes, undelete_ms })
            }
            &Change::PublishNew {
                ref identity,
                ref from,
                ref to,
                replaces,
                ref notes,
                mode,
                undelete_ms,
            } => {
                let args = PublishArgs { from, to, replaces, notes, undelete_ms };
                self.prepare_publish_new(identity, args, mode, None)
            }
            &Change::CountEarlyDeletion { trash_entries, snapshots } => {
                Ok(Plan::CountEarlyDeletion { trash_entries, snapshots })
            }
            Change::ContinueRestore { entries } => Ok(Plan::ContinueRestore(*entries)),
            Change::Recount { nodes } => Ok(Plan::Recount(*nodes)),
            Change::SetQuota { identity, path, limits, merge } => {
                self.prepare_set_quota(identity, path, *limits, *merge)
            }
            &Change::SetAcl { ref identity, file, ref access, ref default, remove_default, ref expected } => {
                let access = access.as_ref();
                let default = default.as_ref();
                self.prepare_set_acl(
                    SetAcl { identity, file, access, default, remove_default },
                    expected.as_ref(),
                )
            }
            Change::SetMaster { master, address, role } => {
                Ok(Plan::SetMaster(*master, MasterEntry { address: address.clone(), role: *role }))
            }
            Change::RemoveMaster { master } => {
                self.check_voter_remains(*master).map(|()| Plan::RemoveMaster(*master))
            }
            Change::Invite { identity, hash, role, name, groups, valid_ms } => self.prepare_invite(
                identity,
                InviteArgs { hash, role: *role, name, groups, valid_ms: *valid_ms },
            ),
            Change::Join { hash, key, server, root_until } => {
                self.plan_join(JoinArgs { hash, key, server: *server, root_until: *root_until }, self.latest)
            }
            Change::Revoke { identity, name } => self.prepare_revoke(identity, name),
            Change::StepClock { forward, by_ms } | Change::AdjustClock { forward, by_ms, .. } => {
                Ok(Plan::StepClock { forward: *forward, by_ms: *by_ms })
            }
            Change::SetModified { identity, path, modified } => {
                self.prepare_set_modified(identity, path, *modified)
            }
            Change::PurgeTrash { identity, entries } => self.prepare_purge(identity, entries),
            Change::Mkdir { identity, path, parents, mode } => {
                let missing_parents = if *parents { MissingParents::Create } else { MissingParents::Fail };
                self.prepare_mkdir(identity, path, missing_parents, *mode)
            }
            Change::Chmod { identity, path, mode } => self.prepare_chmod(identity, path, *mode),
            Change::Chown { identity, path, owner, group } => {
                self.prepare_chown(identity, path, owner.as_deref(), group.as_deref())
            }
            Change::Rename { identity, from, to, replace, undelete_ms } => {
                let retention = Retention::restorable(*undelete_ms);
                self.prepare_rename(identity, RenameArgs { from, to, replace: *replace, retention })
            }
            Change::Concat { identity, sources, to, replace, mode, undelete_ms } => {
                let destination = Destination { path: to, replace: *replace, mode: *mode };
                self.prepare_concat(identity, sources, destination, *undelete_ms)
            }
            Change::Delete { identity, path, recursive, undelete_ms } => {
                let scope = if *recursive { DeleteScope::Tree } else { DeleteScope::Entry };
                self.prepare_delete(identity, path, scope, *undelete_ms)
            }
            Change::DeleteFiles { identity, files, undelete_ms } => {
                Ok(Plan::DeleteFiles(DeleteFiles { identity, files, undelete_ms: *undelete_ms }))
            }
            Change::Restore { identity, entry, path, to } => {
                self.prepare_restore(identity, *entry, path, to.as_deref())
            }
            Change::BeginUpload { identity, path, replace, mode, options } => self.prepare_begin_upload(
                identity,
                Destination { path, replace: *replace, mode: *mode },
                *options,
            ),
            Change::GrantChunk { upload, ordinal, members, replication, quorum, durability, capacity } => {
                let open = OpenChunk {
                    members: members.clone(),
                    quorum: *quorum,
                    durability: *durability,
                    capacity: *capacity,
                    term: ExclusiveWriter::NONE,
                };
                self.prepare_grant(*upload, *ordinal, open, *replication)
            }
            Change::CreateFile { identity, path, mode, options } => {
                self.prepare_create_file(identity, path, *mode, *options)
            }
            Change::GrantTail { identity, file, term, members } => {
                self.prepare_grant_tail(identity, *file, *term, members)
            }
            &Change::SealTail { chunk, version, length, crc, ref marks, modified } => {
                self.prepare_seal_tail(tails::SealTail { chunk, version, length, crc, marks, modified })
            }
            Change::TakeTail { identity, file } => self.prepare_take_tail(identity, *file),
            Change::ReleaseTail { identity, file, term } => self.prepare_release_tail(identity, *file, *term),
            &Change::OpenStream {
                ref identity,
                ref path,
                opening,
                mode,
                options,
                holder,
                term,
                undelete_ms,
            } => {
                let lease = Lease { holder, term };
                self.prepare_open_stream(
                    identity,
                    OpenStreamArgs { path, opening, mode, options, lease, undelete_ms },
                )
            }
            Change::CloseStream { identity, file, term } => {
                self.may_close_stream(identity, *file, *term).map(|()| Plan::CloseStream(identity, *file))
            }
            Change::ConcatInto { identity, files, undelete_ms } => {
                self.prepare_concat_into(identity, files, *undelete_ms)
            }
            Change::Raise { level, clients } if *level >= self.rules.level && *clients > 0 => {
                Ok(Plan::Raise(Rules { level: *level, clients: *clients }))
            }
            Change::Raise { .. } => Err(MasterError::Protocol(
                "the log's feature level cannot be lowered, nor its client limit set to 0".into(),
            )),
            Change::SealChunk { chunk, version, length, crc } => {
                self.prepare_seal(*chunk, *version, *length, *crc)
            }
            Change::CompleteUpload { identity, upload, length, undelete_ms } => {
                self.prepare_complete(identity, *upload, *length, *undelete_ms)
            }
            Change::AbortUpload { identity, upload } => {
                self.writable_upload(identity, *upload).map(|_| Plan::AbandonUpload(*upload))
            }
            Change::ExpireUpload { upload } => match self.upload(*upload) {
                Some(_) => Ok(Plan::AbandonUpload(*upload)),
                None => Err(MasterError::UploadGone(*upload)),
            },
            Change::ReclaimTrash { entry, budget } => match self.trash.entry(*entry) {
                Some(_) => Ok(Plan::Reclaim { entry: *entry, budget: *budget }),
                None => Err(MasterError::NotFound(entry.to_string())),
            },
            Change::DropReplicas { .. } => Ok(Plan::Reply(MasterReply::Done)),
            Change::SetServer { server, address, rack } => {
                Ok(Plan::SetServer(*server, ServerLocation { address: address.clone(), rack: rack.clone() }))
            }
            Change::ForgetServer { server } => Ok(Plan::ForgetServer(*server)),
            Change::Drain { identity, server, draining } => self.prepare_drain(identity, *server, *draining),
            Change::BeginPack { identity, options } => self.prepare_begin_pack(identity, *options),
            Change::EndPack { identity, pack } => self.prepare_end_pack(identity, *pack),
            Change::RevokeDelegations { holder } => Ok(Plan::RevokeDelegations(*holder)),
            &Change::MergeHoles { ref identity, file, offset, chunk, at, length } => {
                let zeros = Extent::new(chunk, at, length);
                self.prepare_merge_holes(identity, MergeHoles { file, offset, zeros })
            }
            Change::Edit { identity, pack, edits, undelete_ms } => {
                self.prepare_edit(identity, *pack, edits, *undelete_ms)
            }
            &Change::MakeNode { ref identity, ref path, mode, kind, ref target, options } => {
                self.prepare_make_node(identity, MakeNodeArgs { path, mode, kind, target, options })
            }
            Change::Unlink { identity, path, directory, keep_ms, undelete_ms } => {
                self.prepare_unlink(identity, path, *directory, Retention::of_unlink(*keep_ms, *undelete_ms))
            }
            Change::Move { identity, from, to, replace, keep_ms, undelete_ms }
            | Change::MoveWithWhiteout { identity, from, to, replace, keep_ms, undelete_ms } => {
                let retention = Retention::of_unlink(*keep_ms, *undelete_ms);
                self.prepare_move(identity, RenameArgs { from, to, replace: *replace, retention })
            }
            Change::SetXattr { identity, file, name, value, exists } => self.prepare_set_xattr(
                identity,
                SetXattr { file: *file, name, value: value.as_deref() },
                *exists,
            ),
            Change::SetClass { identity, path, keeping } => {
                self.prepare_set_class(identity, path, *keeping, None)
            }
            Change::SetCold { identity, path, replicas, after_ms, at_once } => {
                let before = if *at_once { self.next_chunk() } else { ChunkId::MIN };
                self.prepare_set_cold(identity, path, *replicas, ColdAge { after_ms: *after_ms, before })
            }
            Change::BeginStripe { data, parity } => self.prepare_begin_stripe(data, *parity),
            Change::SealStripe { group, crcs } => self.prepare_seal_stripe(*group, crcs),
            Change::EndStripe { group } => self.prepare_end_stripe(*group),
            Change::DissolveStripe { group } => Ok(Plan::DissolveStripe(*group)),
            Change::Snapshot { identity, path, name, by_schedule } => {
                self.prepare_snapshot(identity, path, name, *by_schedule)
            }
            Change::DropSnapshot { identity, path, name } => self.prepare_drop_snapshot(identity, path, name),
            Change::KeepSnapshots { identity, path, schedule } => {
                self.prepare_schedule(identity, path, *schedule)
            }
            Change::FreeSnapshotChunks { chunks, since } => Ok(Plan::FreeSnapshotChunks(chunks, *since)),
            Change::SetTargets { files, chunks } => Ok(Plan::SetTargets(files, chunks)),
            Change::ScheduledSnapshot { directory, period } => self.prepare_scheduled(*directory, *period),
            Change::RenameSnapshot { identity, path, from, to } => {
                self.prepare_rename_snapshot(identity, path, from, to)
            }
            Change::RestoreSnapshot { identity, path, name, keep_as, undelete_ms } => self
                .prepare_restore_snapshot(
                    identity,
                    RestoreArgs { path, name, keep_as, undelete_ms: *undelete_ms },
                ),
            Change::DeleteWithSnapshots { identity, path, recursive, undelete_ms } => {
                self.prepare_delete_with_snapshots(identity, path, *recursive, *undelete_ms)
            }
            Change::BorrowSnapshot { identity, path, name, pack, copy } => {
                self.prepare_temporary_snapshot(TemporarySnapshotArgs {
                    identity,
                    path,
                    name,
                    pack: *pack,
                    copy,
                })
            }
            Change::LowerTargets { chunks, since } => Ok(Plan::LowerTargets(chunks, *since)),
            Change::SetMemoryOnly { is_memory_only } => Ok(Plan::SetMemoryOnly(*is_memory_only)),
            &Change::Changes {
                ref identity,
                client,
                holder,
                pack,
                first,
                ref steps,
                options,
                undelete_ms,
            } => self.prepare_steps(Steps {
                identity,
                client,
                holder,
                pack,
                first,
                steps,
                options,
                undelete_ms,
            }),
            Change::Link { identity, file, to } => self.prepare_link(identity, *file, to),
            Change::SetLock { identity, holder, file, lock } => {
                self.prepare_lock(identity, *holder, *file, lock)
            }
            Change::SetAttributes { identity, file, mode, owner, group, modified } => {
                let owner = owner.as_deref();
                let group = group.as_deref();
                let requested = NewAttributes {
                    node: *file,
                    mode: *mode,
                    owner,
                    group,
                    modified: modified.map(Into::into),
                };
                self.prepare_set_attributes(identity, requested)
            }
            Change::SetAttributesNs { identity, file, mode, owner, group, modified } => {
                let owner = owner.as_deref();
                let group = group.as_deref();
                let requested =
                    NewAttributes { node: *file, mode: *mode, owner, group, modified: Some(*modified) };
                self.prepare_set_attributes(identity, requested)
            }
            Change::Exchange { identity, first, second } => self.prepare_exchange(identity, first, second),
            Change::MakeUnnamed { identity, directory, mode, options } => {
                self.prepare_make_unnamed(identity, directory, *mode, *options)
            }
            Change::HoldFiles { identity, holder, hold, release } => {
                self.prepare_holds(identity, *holder, hold, release)
            }
        }
    }

    fn prepare_format<'a>(&self, cluster: ClusterId) -> Result<Plan<'a>, MasterError> {
        if self.applied > 1 || self.cluster.non_zero().is_some() {
            return Err(MasterError::Protocol(String::from("only the first record of a log can format it")));
        }
        Ok(Plan::Format(cluster))
    }
}
