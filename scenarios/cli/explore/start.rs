//! Builds a model's initial state: the servers are registered, an upload exists, and the writers hold the
//! grant for its first chunk.

use cairn_core::disk::DiskRequest;
use cairn_core::id::Address;

use super::disk::Snapshot;
use super::node::{Machine, MachineFactory, Node};
use super::scope::Scope;
use super::state::{MASTER, State};
use super::step::{Explorer, Step};
use super::world::{InternedInput, World};
use super::writer::Writer;

/// The directory of the chunk's files. It exists from the start, as in a cluster that already holds data.
const DIRECTORY: &str = "chunks/01";

impl Explorer {
    /// Returns a model's explorer and initial state. The setup runs in one fixed order, without delays.
    pub(super) fn start(scope: Scope) -> (Explorer, State) {
        let servers = usize::from(scope.replication + scope.spares);
        let mut names = vec!["master".to_owned()];
        names.extend((0..servers).map(|i| format!("cs{i}")));
        names.extend((0..scope.writers.len()).map(|i| format!("writer {i}")));
        let names: Vec<Address> = names.iter().map(|name| Address::new(name)).collect();
        let world = World::new(
            names,
            MachineFactory { waits_for_all_votes: scope.waits_for_all_votes },
            scope.prompt,
        );
        let members = Vec::new();
        let chunk_files = format!("{DIRECTORY}/chunk-");
        let mut explorer = Explorer { scope, world, members, chunk_files };
        let mut state = State::default();
        for node in 0..=servers {
            let mut initial = Node::new(Machine::Down);
            if node != MASTER {
                initial = explorer.formatted(node);
            }
            state.nodes.push(explorer.world.intern(initial));
        }
        for (number, script) in scope.writers.iter().enumerate() {
            let writer = Node::new(Machine::Writer(Writer::new(number as u8, *script)));
            state.nodes.push(explorer.world.intern(writer));
        }
        for node in 0..=servers {
            state = explorer.take(&state, Step::Return { node, variant: 0 }).state;
            state = explorer.drain(state);
        }
        state = explorer.obtain_grant(state);
        state.remaining = scope.budget;
        (explorer, state)
    }

    /// Returns a server with its disk as it is after the first start.
    fn formatted(&self, node: usize) -> Node {
        let name = &self.world.names[node].0;
        let (mut started, _) = Node::new(Machine::Down).restarted(self.world.factory, name);
        let directory = cairn_core::disk::DiskPath::new(0, DIRECTORY);
        let created = started.disk.perform(&DiskRequest::MakeDir(directory), &Snapshot::Nothing);
        assert!(created.is_ok(), "creating a directory succeeds");
        started.disk.make_durable();
        started.worst_crash(false)
    }

    /// Creates the upload and obtains the grant.
    fn obtain_grant(&mut self, state: State) -> State {
        let first_writer = self.servers() + 1;
        let Scope { replication, quorum, durability, .. } = self.scope;
        let first_request = self
            .world
            .node(state.nodes[first_writer])
            .writer()
            .map(|w| w.begin(replication, quorum, durability));
        let (_, request) = first_request.expect("writers follow servers");
        let mut state = state;
        let conn = state.dial(first_writer, MASTER, false);
        let request = self.world.intern_message(request);
        state.push(conn, false, request);
        let mut state = self.drain(state);
        let granted_writer = self.world.node(state.nodes[first_writer]).writer().cloned().expect("a writer");
        let grant = granted_writer.grant.clone().expect("the master granted the chunk");
        let index_of = |address: &Address| self.world.names.iter().position(|name| name == address);
        self.members = grant.addresses.iter().filter_map(index_of).collect();
        for node in first_writer..state.nodes.len() {
            let mut writer = self.world.node(state.nodes[node]).writer().cloned().expect("a writer");
            writer.adopt(&granted_writer);
            state.nodes[node] = self.world.intern(Node::new(Machine::Writer(writer)));
        }
        for node in 0..first_writer {
            let mut settled = Node::clone(self.world.node(state.nodes[node]));
            settled.disk.make_durable();
            state.nodes[node] = self.world.intern(settled);
        }
        state
    }

    /// Completes all in-flight messages and operations, in order.
    fn drain(&mut self, mut state: State) -> State {
        for _ in 0..10_000 {
            let is_writer_action =
                |step: &Step| matches!(step, Step::Own { input: InternedInput::Act(_), .. });
            let Some(step) = self.ordinary_steps(&state).into_iter().find(|step| !is_writer_action(step))
            else {
                return state;
            };
            let next = self.take(&state, step);
            assert!(next.fault.is_none(), "the fault-free setup failed: {:?}", next.fault);
            state = next.state;
        }
        panic!("the setup does not quiesce");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explore::scope::SCOPES;

    #[test]
    fn every_model_starts_with_a_full_grant_and_nothing_in_flight() {
        for scope in SCOPES {
            let (explorer, state) = Explorer::start(*scope);
            assert_eq!(explorer.members.len(), usize::from(scope.replication), "{}", scope.name);
            assert!(
                state.conns.iter().all(|c| c.up.is_empty() && c.down.is_empty() && !c.broken),
                "{}",
                scope.name
            );
            let server = explorer.world.node(state.nodes[1]).server().expect("a server");
            assert!(server.is_ready());
        }
    }
}
