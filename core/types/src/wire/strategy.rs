//! Proptest strategies that generate every valid message.
//!
//! Messages are generated from their `Deserialize` implementations, so a new variant or field needs no change
//! here. The exceptions are fields with consistency rules (`shape.rs`) and fields that serde skips.

mod random_value;

use proptest::prelude::{Strategy, any};

use self::random_value::RandomDeserializer;
use crate::access::{Ticket, Tokens};
use crate::config::MAX_REPLICATION;
use crate::erasure::Code;
use crate::message::{
    AppendMessage, Edited, ExtentPlan, FileStatus, Grant, GroupPlan, MasterReply, Message, ReadMessage,
    StorageClass, ToServer,
};
use crate::payload::{MAX_PAYLOAD, Payload};
use crate::rng::Rng;

/// Any message of the control plane.
pub(super) fn control() -> impl Strategy<Value = Message> {
    generated(|generator| {
        loop {
            let mut message = generator.any();
            match &mut message {
                Message::Append(_) | Message::Read(_) => continue,
                Message::MasterReply { result: Ok(reply), .. } => generator.make_reply_valid(reply),
                Message::ToServer(command) => make_command_valid(command),
                _ => {}
            }
            return message;
        }
    })
}

/// Any message of the data plane, payloads up to `max_payload` bytes.
pub(super) fn data(max_payload: u64) -> impl Strategy<Value = Message> {
    generated(move |generator| {
        if generator.0.chance(2, 3) {
            generator.append(max_payload).into()
        } else {
            generator.read(max_payload).into()
        }
    })
}

fn generated(generate: impl Fn(&mut RandomDeserializer) -> Message) -> impl Strategy<Value = Message> {
    // Shrinking the seed would not shrink the message.
    any::<u64>().no_shrink().prop_map(move |seed| generate(&mut RandomDeserializer(Rng::new(seed))))
}

impl RandomDeserializer {
    fn append(&mut self, max_payload: u64) -> AppendMessage {
        let mut message = self.any();
        match &mut message {
            AppendMessage::Open { grant, position, .. } | AppendMessage::OpenTail { grant, position } => {
                self.make_grant_valid(grant);
                *position %= grant.members.len() as u8;
            }
            AppendMessage::Join { grant, .. } => self.make_grant_valid(grant),
            AppendMessage::Data { payload, .. }
            | AppendMessage::Batch { payload, .. }
            | AppendMessage::Merged { payload, .. } => *payload = self.payload(max_payload),
            _ => {}
        }
        message
    }

    fn read(&mut self, max_payload: u64) -> ReadMessage {
        let mut message = self.any();
        match &mut message {
            ReadMessage::Request { offset, length, .. } | ReadMessage::Next { offset, length, .. } => {
                *offset %= 1 << 40;
                *length %= MAX_PAYLOAD + 1;
            }
            ReadMessage::Decode { offset, length, ticket, .. } => {
                *offset %= 1 << 40;
                *length %= MAX_PAYLOAD + 1;
                self.make_ticket_valid(ticket);
            }
            ReadMessage::Reply { result: Ok(payload), .. } => *payload = self.payload(max_payload),
            ReadMessage::Reply { result: Err(_), .. } => {}
        }
        message
    }

    fn payload(&mut self, max_payload: u64) -> Payload {
        let seed: u8 = self.any();
        let bytes = (0..self.0.between(0, max_payload)).map(|i| (i as u8).wrapping_mul(31) ^ seed).collect();
        Payload::new(self.0.below(1 << 40), bytes)
    }

    fn make_reply_valid(&mut self, reply: &mut MasterReply) {
        match reply {
            MasterReply::Grant(grant) | MasterReply::Tail { grant, .. } => self.make_grant_valid(grant),
            MasterReply::Status(status) => self.make_status_valid(status),
            MasterReply::Entries { entries, .. } => {
                entries.iter_mut().for_each(|entry| self.make_status_valid(entry))
            }
            MasterReply::LocatedEntries(page) => {
                page.entries.iter_mut().for_each(|entry| self.make_status_valid(&mut entry.status))
            }
            MasterReply::Edited { edits } => {
                for edit in edits {
                    if let Edited::Made(status) = edit {
                        self.make_status_valid(status);
                    }
                }
            }
            MasterReply::Changed(changed) => {
                changed.recall = self.any();
                if let Some(delegation) = &mut changed.loan {
                    delegation
                        .below
                        .iter_mut()
                        .chain([&mut delegation.status])
                        .for_each(|status| self.make_status_valid(status));
                }
            }
            MasterReply::Located(plan) | MasterReply::SmallFiles(crate::message::SmallFiles { plan, .. }) => {
                plan.extents
                    .iter_mut()
                    .chain(&mut plan.tail)
                    .for_each(|extent| self.make_extent_valid(extent));
            }
            MasterReply::Users(users) => {
                users.group.iter_mut().for_each(|group| self.make_stripe_valid(group))
            }
            MasterReply::Cluster(status) => {
                let codes =
                    status.cold.iter_mut().flat_map(|cold| cold.code.iter_mut().chain(&mut cold.codes));
                codes.for_each(|code| *code = self.code());
            }
            MasterReply::Classes { classes } => {
                let cold = classes.iter_mut().filter(|status| status.keeping.class == StorageClass::Cold);
                cold.for_each(|status| status.cold_after_ms = self.any());
            }
            _ => {}
        }
    }

    fn make_grant_valid(&mut self, grant: &mut Grant) {
        let members = self.0.between(1, MAX_REPLICATION.into());
        grant.members.resize_with(members as usize, || self.any());
        grant.addresses.resize_with(members as usize, || self.any());
        grant.tokens = (0..members).map(|_| self.any()).collect();
        grant.quorum = self.0.between(1, members) as u8;
    }

    fn make_status_valid(&mut self, status: &mut FileStatus) {
        (status.notes, status.node, status.kind, status.changed, status.names) = self.any();
        status.unsummed = !status.growing && self.any();
        (status.acl, status.default_acl) = self.any();
    }

    fn make_extent_valid(&mut self, extent: &mut ExtentPlan) {
        // Halve the values so that their sums cannot overflow.
        extent.file_offset /= 2;
        extent.chunk_offset /= 2;
        extent.length /= 2;
        extent.chunk.length = extent.chunk.length.max(extent.chunk_offset + extent.length);
        extent.group.iter_mut().for_each(|group| self.make_stripe_valid(group));
        extent.decode.iter_mut().for_each(|plan| self.make_ticket_valid(&mut plan.ticket));
    }

    fn make_ticket_valid(&mut self, ticket: &mut Ticket) {
        ticket.code = self.code();
        ticket.wanted %= ticket.code.width() as u8;
        ticket.shards.resize_with(ticket.code.width(), || self.any());
        ticket.servers.push(self.any());
        for source in ticket.shards.iter_mut().flat_map(|shard| &mut shard.sources) {
            source.server %= ticket.servers.len() as u16;
        }
    }

    fn make_stripe_valid(&mut self, stripe: &mut GroupPlan) {
        stripe.code = self.code();
        stripe.place %= stripe.code.width() as u8;
        if !stripe.members.is_empty() {
            stripe.members.resize_with(stripe.code.width(), || self.any());
        }
    }

    fn code(&mut self) -> Code {
        let parity = self.0.between(2, Code::MOST.parity.into());
        Code { data: self.0.between(parity, Code::MOST.data.into()) as u8, parity: parity as u8 }
    }
}

/// Normalizes token lists: a list without any token must be empty.
fn make_command_valid(command: &mut ToServer) {
    let collect = |tokens: &mut Tokens| *tokens = (0..tokens.len()).map(|index| tokens.at(index)).collect();
    match command {
        ToServer::Complete { tokens, .. } | ToServer::Copy { tokens, .. } => collect(tokens),
        ToServer::Derive { terms, .. } | ToServer::Try { terms, .. } => {
            terms.iter_mut().for_each(|term| collect(&mut term.tokens));
        }
        _ => {}
    }
}
