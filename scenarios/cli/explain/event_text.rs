//! Formats an event as one line, with node names and chunk numbers in place of long identifiers.

use cairn_core::client::{ClientRequest, ClientResponse, ClientResult};
use cairn_core::id::{ChunkUuid, ServerId};
use cairn_core::mount::QueueReport;
use cairn_trace::describe_message;
use runtime_sim::record::{EventDetails, Record, TraceEvent};

use super::subject::Subjects;

/// Formats an event. A received message has the same text as its send event.
pub(crate) fn describe_event(record: &Record, subjects: &Subjects, trace_event: &TraceEvent) -> String {
    let text = match &trace_event.details {
        EventDetails::Woken { reason } => format!("wakes: {reason}"),
        EventDetails::Received { message: Some(message), .. } => describe_message(message),
        EventDetails::Received { message: None, .. } => {
            match trace_event.cause.map(|c| &record.trace_events[c as usize].details) {
                Some(EventDetails::Sent { message, .. }) => describe_message(message),
                _ => String::new(),
            }
        }
        EventDetails::DiskCompleted { result, .. } => runtime_sim::disk_result(result),
        EventDetails::Called { request: Some(request), .. } => describe_call(request),
        EventDetails::Called { request: None, call } => format!("{call}"),
        EventDetails::PeerLost { .. } => "connection lost".into(),
        EventDetails::Sent { message, .. } => describe_message(message),
        EventDetails::DiskStarted { request, .. } => request.to_string(),
        EventDetails::Replied { response: Some(response), .. } => describe_result(response),
        EventDetails::Replied { response: None, call, .. } => format!("{call}"),
        EventDetails::Logged { text } | EventDetails::World { text } => text.clone(),
        EventDetails::Violation { checker, text } => format!("{checker}: {text}"),
    };
    shorten(&text, |server| {
        subjects.servers.get(&server).map(|node| record.nodes[usize::from(*node)].as_str())
    })
}

/// Formats a user's call.
fn describe_call(request: &ClientRequest) -> String {
    match request {
        ClientRequest::As { identity, request } => format!("{} as {}", describe_call(request), identity.user),
        ClientRequest::Master(request) => request.to_string(),
        ClientRequest::Create { path, replace, .. } => format!("Create path={path:?} replace={replace}"),
        ClientRequest::Write { handle, data } => format!("Write {handle} len={}", data.len()),
        ClientRequest::Close { handle } => format!("Close {handle}"),
        ClientRequest::Abort { handle } => format!("Abort {handle}"),
        ClientRequest::Open { path } => format!("Open path={path:?}"),
        ClientRequest::Read { handle, offset, length } => format!("Read {handle} at={offset} len={length}"),
        ClientRequest::Release { handle } => format!("Release {handle}"),
        ClientRequest::OpenAppend { path, mode } => {
            format!("OpenAppend path={path:?} exclusive={}", mode.exclusive)
        }
        ClientRequest::Append { handle, record, .. } => format!("Append {handle} len={}", record.len()),
        ClientRequest::SetPackKey { handle, .. } => format!("SetPackKey {handle}"),
        ClientRequest::Flush { handle } => format!("Flush {handle}"),
        ClientRequest::Follow { handle, offset, .. } => format!("Follow {handle} at={offset}"),
        ClientRequest::Fetch(plan) => format!("Fetch {} parts={}", plan.file, plan.extents.len()),
        ClientRequest::Delegations(delegation_call) => format!("Delegations {delegation_call:?}"),
        ClientRequest::PublishSmall { file, .. } => {
            format!("PublishSmall path={:?} len={}", file.path, file.data.len())
        }
        ClientRequest::SetHost(host) => format!("SetHost {host:?}"),
        ClientRequest::OpenStream { path, opening, .. } => format!("OpenStream path={path:?} {opening:?}"),
        ClientRequest::Age => "Age".into(),
        ClientRequest::SetClock { at_zero, .. } => format!("SetClock {}", at_zero.as_nanos()),
        ClientRequest::OpenFile { file } => format!("OpenFile {file}"),
        ClientRequest::Edit { file, edits, .. } => format!("Edit {file} changes={}", edits.len()),
    }
}

/// Formats the result of a user's call.
fn describe_result(response: &ClientResult) -> String {
    match response {
        Ok(ClientResponse::Done) => "Done".into(),
        Ok(ClientResponse::Master(reply)) => reply.to_string(),
        Ok(ClientResponse::Created { handle, .. }) => format!("Created {handle}"),
        Ok(ClientResponse::Status(status)) => format!("Status path={:?} len={}", status.path, status.length),
        Ok(ClientResponse::Opened { handle, length, .. }) => format!("Opened {handle} len={length}"),
        Ok(ClientResponse::Data(pieces)) => {
            format!("Data len={}", pieces.iter().map(|piece| piece.len()).sum::<usize>())
        }
        Ok(ClientResponse::Appending { handle, length, .. }) => format!("Appending {handle} len={length}"),
        Ok(ClientResponse::Queue(QueueReport::Lost(loss))) => format!("Lost count={}", loss.affected.len()),
        Ok(ClientResponse::Batch(batch)) => {
            format!("Batch stored={} refusal={:?}", batch.stored_bytes, batch.refusal)
        }
        Ok(ClientResponse::Moved { skipped }) => format!("Moved skipped={}", skipped.len()),
        Ok(ClientResponse::Streaming { handle, status }) => {
            format!("Streaming {handle} len={}", status.length)
        }
        Ok(ClientResponse::Queue(_)) => "Queue".to_owned(),
        Ok(ClientResponse::Age(ms)) => format!("Age ms={ms:?}"),
        Ok(ClientResponse::Appended { offset }) => format!("Appended at={offset}"),
        Ok(ClientResponse::Edited { offset, length, .. }) => format!("Edited at={offset} len={length}"),
        Err(error) => format!("error: {error}"),
    }
}

/// Replaces long identifiers: a chunk's file name with `chunk-7`, and a server id with its node's name.
pub(crate) fn shorten<'a>(text: &str, node: impl Fn(ServerId) -> Option<&'a str>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((at, prefix)) = ["chunk-", "server-", "ServerId("]
        .into_iter()
        .filter_map(|prefix| rest.find(prefix).map(|at| (at, prefix)))
        .min()
    {
        let (before, from) = rest.split_at(at);
        out.push_str(before);
        let body = &from[prefix.len()..];
        let digits = body.len() - body.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        if let Some((_, chunk)) = body.get(..36).and_then(ChunkUuid::parse).and_then(ChunkUuid::parts) {
            out.push_str(&chunk.to_string());
            rest = &body[36..];
        } else if prefix != "chunk-"
            && let Some(name) = body[..digits].parse().ok().and_then(|id| node(ServerId(id)))
        {
            out.push_str(name);
            rest = body[digits..].strip_prefix(')').unwrap_or(&body[digits..]);
        } else {
            out.push_str(prefix);
            rest = body;
        }
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::id::{ChunkId, ClusterId};

    #[test]
    fn long_identifiers_become_names() {
        let uuid = ChunkUuid::new(ClusterId(9), ChunkId(7));
        let name = |server: ServerId| (server.0 == 12).then_some("cs1");
        let text =
            format!("Write 0:chunks/07/chunk-{uuid}.meta on server-12, ServerId(12), server-13, chunk-4");
        assert_eq!(shorten(&text, name), "Write 0:chunks/07/chunk-7.meta on cs1, cs1, server-13, chunk-4");
    }
}
