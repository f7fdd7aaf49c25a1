//! Checks that, after healing, every user's files are in a state consistent with the responses it received
//! (invariant 2).

use cairn_core::error::ClientError;

use super::durability;
use crate::content::Content;
use crate::generate::home;
use crate::model::Model;
use crate::operation::{Operation, Outcome};
use crate::perform::{Caller, PAGE, list, perform};
use crate::tree::Node;
use crate::violation::Violations;

/// The checker name for violations.
pub const NAME: &str = "namespace";

/// The page size of the final listings. It is small, so that most directories need several pages.
const SMALL_PAGE: u32 = 3;

/// Checks the files of `user`. No other operation may be in flight.
pub async fn check(client: &impl Caller, user: usize, model: &mut Model, violations: &Violations) {
    // Check the required files first, so that a loss is reported as such and not as a difference between
    // listings.
    durability::check(client, model, violations).await;
    match walk(client, &home(user)).await {
        Ok(found) => {
            if let Err(text) = model.settle(&found) {
                violations.add(NAME, format!("user {user}: {text}"));
            }
        }
        Err(text) => violations.add(NAME, format!("cannot list the files of user {user}: {text}")),
    }
}

/// Returns everything at and below `root`, reading each file to identify its content.
async fn walk(client: &impl Caller, root: &str) -> Result<Vec<(String, Node)>, String> {
    let mut found = Vec::new();
    match list(client, root, PAGE).await {
        Ok(_) => found.push((root.to_owned(), Node::Directory)),
        Err(ClientError::Master(cairn_core::error::MasterError::NotFound(_))) => return Ok(found),
        Err(error) => return Err(format!("{root}: {error}")),
    }
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        let names =
            list(client, &directory, SMALL_PAGE).await.map_err(|error| format!("{directory}: {error}"))?;
        for (name, is_directory, length) in names {
            let path = format!("{directory}/{name}");
            if is_directory {
                directories.push(path.clone());
                found.push((path, Node::Directory));
            } else {
                let content = identify(client, &path, length).await?;
                found.push((path, Node::File(content)));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Identifies a file's content. Files too short for a header are distinguished only by their length.
async fn identify(client: &impl Caller, path: &str, length: u64) -> Result<Content, String> {
    match perform(client, &Operation::Get { path: path.to_owned() }).await {
        Outcome::Read { content: Some(content), .. } => Ok(content),
        Outcome::Read { length: read, content: None, .. } if read == length => {
            Ok(Content { number: 0, length: length as u32 })
        }
        other => Err(format!("{path}: {}", truncated_debug(&other))),
    }
}

/// Formats an outcome, truncated for a violation message.
pub fn truncated_debug(outcome: &Outcome) -> String {
    let mut text = format!("{outcome:?}");
    text.truncate(text.floor_char_boundary(400));
    text
}
