//! Lists the extents of a file, for callers that need its layout and not its data.

use alloc::format;
use alloc::string::ToString;

use crate::{Caller, ClientRequest, ClientResponse};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FilePlan, MasterReply, MasterRequest};

/// Returns the next extents of the contents with this id, from the one that contains byte `offset`. A master
/// of an earlier release lists a hole as many extents.
///
/// # Errors
/// Fails with [`MasterError::NotFound`] if the file has been overwritten or freed.
pub async fn list<C: Caller>(caller: &C, content: FileId, offset: u64) -> Result<FilePlan, ClientError> {
    let request = |request| caller.call(ClientRequest::Master(request));
    let response = match request(MasterRequest::ListExtents { file: content, offset }).await {
        Err(ClientError::Master(MasterError::Protocol(_))) => {
            request(MasterRequest::LocateFile { file: content, offset, length: u64::MAX - offset }).await
        }
        response => response,
    };
    match response? {
        ClientResponse::Master(MasterReply::Located(plan)) if plan.file == content => Ok(plan),
        ClientResponse::Master(MasterReply::Located(_)) => {
            Err(MasterError::NotFound(content.to_string()).into())
        }
        other => {
            Err(MasterError::Protocol(format!("unexpected response to a list of extents: {other:?}")).into())
        }
    }
}
