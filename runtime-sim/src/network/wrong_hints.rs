//! Falsifies the hints that a leader sends to its followers. No guarantee may depend on them.

use cairn_core::hash::fnv1a;
use cairn_core::id::{ChunkId, ServerId, VolumeId};
use cairn_core::master::peer_messages::Envelope;
use cairn_core::message::Message;
use cairn_core::rng::Rng;

/// Changes some hints of half of all masters. The hints of the others are merely stale, so that their digests
/// can match. The choices follow from the message, so they do not disturb any other random stream.
pub(super) fn falsify(message: Message) -> Message {
    let Message::Masters(bytes) = &message else { return message };
    let Some(mut envelope) = Envelope::read(bytes) else { return message };
    let is_truthful = Rng::stream(envelope.sender(), "truthful master").chance(1, 2);
    let Some(chunks) = envelope.hints_mut().filter(|_| !is_truthful) else { return message };
    let mut rng = Rng::new(fnv1a(bytes));
    let places: Vec<(ServerId, VolumeId)> = chunks.iter().flat_map(|hints| hints.places.clone()).collect();
    for hints in chunks {
        let Some(&(server, volume)) = rng.pick(&places) else { break };
        match rng.below(16) {
            0 => _ = hints.places.pop(),
            1..=3 => hints.places.push((server, volume)),
            4 => hints.places = Vec::from([(server, volume)]),
            5 => hints.places.iter_mut().take(1).for_each(|place| place.1 = volume),
            6 => hints.places.push((ServerId(rng.u64()), volume)),
            // One chunk keeps its stale hints, and another gets wrong ones.
            7 => hints.chunk = ChunkId(hints.chunk.0.saturating_sub(rng.between(1, 3))),
            _ => {}
        }
    }
    Message::Masters(envelope.write())
}
