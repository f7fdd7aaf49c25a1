//! Reads an access key from standard input. No error repeats any of the input, which holds a secret.

use std::io::IsTerminal;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_gateway::AccessKey;
use tokio::io::AsyncReadExt;

const MAX_INPUT_BYTES: usize = 4096;
/// The first line of the file that the AWS console offers for a new key.
const CSV_HEADER: &str = "Access key ID,Secret access key";
const FORMAT: &str = "give two lines, the access key id and then the secret";

pub(super) struct KeyInput {
    pub(super) id: String,
    pub(super) secret: String,
}

pub(super) async fn read() -> Result<KeyInput> {
    if std::io::stdin().is_terminal() {
        return Err(usage(format!(
            "standard input is a terminal, which would show the secret; in a file or a pipe, {FORMAT}"
        )));
    }
    let mut input = Vec::new();
    tokio::io::stdin()
        .take(MAX_INPUT_BYTES as u64 + 1)
        .read_to_end(&mut input)
        .await
        .context("standard input")?;
    parse(&input).map_err(|reason| usage(format!("standard input: {reason}")))
}

fn parse(input: &[u8]) -> Result<KeyInput, String> {
    if input.len() > MAX_INPUT_BYTES {
        return Err(format!("more than {MAX_INPUT_BYTES} bytes; {FORMAT}"));
    }
    let text = str::from_utf8(input).map_err(|_| format!("not UTF-8; {FORMAT}"))?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text).trim_end_matches(['\r', '\n']);
    let (id, secret) = match Vec::from_iter(text.lines())[..] {
        [header, row] if header.eq_ignore_ascii_case(CSV_HEADER) => row.split_once(',').ok_or(FORMAT)?,
        [id, secret] => (id, secret),
        _ => return Err(FORMAT.into()),
    };
    AccessKey::check_id(id)?;
    AccessKey::check_secret(secret)?;
    Ok(KeyInput { id: id.into(), secret: secret.into() })
}
