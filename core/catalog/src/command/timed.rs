//! Stores a command's precise times. Released records have no field for them, so such a command is wrapped in
//! a record of its own op code.

use alloc::vec::Vec;

use super::{Change, Command, CommandError};
use cairn_core_types::codec;
use cairn_core_types::id::{ClientId, RequestId};
use cairn_core_types::log::MAX_RECORD;
use cairn_core_types::message::StepTimes;
use cairn_core_types::time::{UnixMs, UnixNs};

/// The op code of the wrapper. No [`Change`] may use it.
const TIMED: u8 = 101;

/// Origin and time as in every record; the client's time and that of each step; the op code and fields of the
/// change.
type Timed = (Option<(ClientId, RequestId)>, UnixMs, Option<UnixNs>, Vec<Option<StepTimes>>, u8, Vec<u8>);

impl Command {
    /// Encodes the command as a log record: op code and payload.
    pub fn encode(&self) -> (u8, Vec<u8>) {
        let (op, mut payload) = self.encode_plain();
        let steps = match &self.change {
            Change::Changes { steps, .. } if steps.iter().any(|step| step.precise.is_some()) => &steps[..],
            _ if self.client_time.is_none() => return (op, payload),
            _ => &[],
        };
        payload.drain(..codec::encode(&(self.origin, self.at)).len());
        let timed: Timed = (
            self.origin,
            self.at,
            self.client_time,
            steps.iter().map(|step| step.precise).collect(),
            op,
            payload,
        );
        (TIMED, codec::encode(&timed))
    }

    /// Decodes a log record.
    pub fn decode(op: u8, payload: &[u8]) -> Result<Command, CommandError> {
        if op != TIMED {
            return Command::decode_plain(op, payload);
        }
        let (origin, at, client_time, times, inner, fields) = codec::decode::<Timed, MAX_RECORD>(payload)
            .map_err(|error| CommandError::Malformed { op, error })?;
        let mut command = Command {
            client_time,
            ..Command::decode_plain(inner, &[codec::encode(&(origin, at)), fields].concat())?
        };
        if let Change::Changes { steps, .. } = &mut command.change {
            steps.iter_mut().zip(times).for_each(|(step, times)| step.precise = times);
        }
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::id::FileId;
    use cairn_core_types::message::{DelegatedChange, Step};

    #[test]
    fn precise_times_survive_the_log() {
        assert!(!Command::OPS.contains(&TIMED));
        let time = UnixNs { seconds: -2, nanos: 3 };
        let origin = Some((ClientId(4), RequestId(5)));
        let command = Command {
            origin: None,
            at: UnixMs(1),
            client_time: Some(time),
            change: Change::Lead { term: 9 },
        };
        let golden = "00 0100000000000000 01 feffffffffffffff 03000000 0000000000000000 20 0800000000000000 0900000000000000";
        let (op, payload) = command.encode();
        let hex: alloc::string::String = payload.iter().map(|byte| alloc::format!("{byte:02x}")).collect();
        assert_eq!((op, hex), (TIMED, golden.replace(' ', "")));

        let step = |precise| Step {
            number: FileId(7),
            at: UnixMs(8),
            change: DelegatedChange::Edits { edits: Vec::new() },
            precise,
        };
        let change = Change::Changes {
            identity: Default::default(),
            client: ClientId(4),
            holder: FileId(2),
            pack: FileId(3),
            first: 0,
            steps: Vec::from([step(None), step(Some(StepTimes { at: time, modified: Some(time) }))]),
            options: Default::default(),
            undelete_ms: 0,
        };
        for command in [command, Command { origin, at: UnixMs(1), client_time: None, change }] {
            let (op, payload) = command.encode();
            assert_eq!(super::super::requested_at(&payload), command.origin.map(|_| UnixMs(1)));
            assert_eq!(Command::decode(op, &payload), Ok(command));
            assert!((0..payload.len()).all(|length| Command::decode(op, &payload[..length]).is_err()));
        }
    }
}
