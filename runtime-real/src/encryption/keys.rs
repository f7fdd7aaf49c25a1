//! Fetches keys from a file or a command. They exist only in buffers that never grow and are erased, and no
//! error quotes them.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::fscrypt::KEY_BYTES;
use crate::config::{ConfigError, without_keys};

const MAX_TEXT_BYTES: usize = 16 * 1024;
/// A user may add only 200 keys to the kernel, for all disks together.
const MAX_KEYS: usize = 8;
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the output of a command that has exited is still read. An agent that it has started may keep the
/// pipes open.
const OUTPUT_GRACE: Duration = Duration::from_secs(1);
/// How much of a command's standard error is quoted, in characters.
const MAX_QUOTED: usize = 300;

/// Where a daemon gets its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    File(PathBuf),
    /// A program and its arguments. It prints what a file would hold.
    Command(Vec<String>),
}

/// Why no keys could be fetched.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the key file {} can't be read: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("the key command can't be run: {0}")]
    Spawn(io::Error),
    #[error("the key command failed ({status}): {message:?}")]
    Command { status: ExitStatus, message: String },
    #[error("no key has arrived within {} s", FETCH_TIMEOUT.as_secs())]
    Timeout,
    #[error(
        "line {0} of the key file or output is not a key of 128 hexadecimal digits, as from `openssl rand -hex 64`"
    )]
    Malformed(usize),
    #[error("the key file or output has no key; create one with `openssl rand -hex 64`")]
    Empty,
    #[error("the key file or output is too long; it can hold {MAX_KEYS} keys, one per line")]
    TooLong,
}

impl KeyError {
    /// Returns whether a key service may just be down.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, KeyError::Command { .. } | KeyError::Timeout)
    }
}

/// At least one key. The first encrypts new directories.
pub(super) struct Keys(Zeroizing<Vec<[u8; KEY_BYTES]>>);

impl Keys {
    pub(super) fn all(&self) -> &[[u8; KEY_BYTES]] {
        &self.0
    }

    /// Parses one key per line. Blank lines and comments are skipped. This reads byte by byte, because a
    /// search through vector registers would leave keys in them.
    fn parse(text: &[u8]) -> Result<Keys, KeyError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(KeyError::TooLong);
        }
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let mut keys = Zeroizing::new(Vec::with_capacity(MAX_KEYS));
        for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
            if line.first().is_none_or(|first| *first == b'#') {
                continue;
            }
            if line.len() != 2 * KEY_BYTES {
                return Err(KeyError::Malformed(number));
            }
            if keys.len() == MAX_KEYS {
                return Err(KeyError::TooLong);
            }
            let key = keys.push_mut([0; KEY_BYTES]);
            for (at, digit) in line.iter().enumerate() {
                let value = char::from(*digit).to_digit(16).ok_or(KeyError::Malformed(number))?;
                key[at / 2] = key[at / 2] << 4 | value as u8;
            }
        }
        if keys.is_empty() { Err(KeyError::Empty) } else { Ok(Keys(keys)) }
    }
}

impl KeySource {
    /// Returns the source that these settings name, if any.
    pub(super) fn of(file: &Path, command: &[String]) -> Result<Option<KeySource>, ConfigError> {
        let invalid = |key, what: &str| Err(ConfigError::Value { key, what: what.into() });
        let holds_key = |text: &str| without_keys(text).contains(&"?".repeat(2 * KEY_BYTES));
        if holds_key(&file.to_string_lossy()) {
            return invalid("encryption_key_file", "is a key; write it to a file, and name that file");
        }
        if command.iter().any(|word| holds_key(word)) {
            let what = "contains a key, which other users could see in the list of processes; use `encryption_key_file`";
            return invalid("encryption_key_command", what);
        }
        match (file.as_os_str().is_empty(), command.is_empty()) {
            (true, true) => Ok(None),
            (false, true) => Ok(Some(KeySource::File(file.to_owned()))),
            (true, false) => Ok(Some(KeySource::Command(command.to_vec()))),
            (false, false) => {
                invalid("encryption_key_file", "can't be combined with `encryption_key_command`")
            }
        }
    }

    pub(super) async fn fetch(&self) -> Result<Keys, KeyError> {
        let fetched = match self {
            KeySource::File(path) => tokio::time::timeout(FETCH_TIMEOUT, read_file(path)).await,
            KeySource::Command(words) => tokio::time::timeout(FETCH_TIMEOUT, run_command(words)).await,
        };
        fetched.unwrap_or(Err(KeyError::Timeout))
    }
}

/// Returns a buffer that is one byte too long for valid input.
fn buffer() -> Zeroizing<Vec<u8>> {
    Zeroizing::new(vec![0; MAX_TEXT_BYTES + 1])
}

async fn read_file(path: &Path) -> Result<Keys, KeyError> {
    let owned = path.to_owned();
    let read = move || {
        let mut file = File::open(owned)?;
        let mut text = buffer();
        let mut length = 0;
        while let count @ 1.. = file.read(&mut text[length..])? {
            length += count;
        }
        Ok(Keys::parse(&text[..length]))
    };
    let result = tokio::task::spawn_blocking(read).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(|error| KeyError::File { path: path.to_owned(), error })?
}

/// Reads until the end, until the buffer is full, or until `stop`. The pipe is closed in any case.
async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>, stop: &CancellationToken) -> Zeroizing<Vec<u8>> {
    let mut text = buffer();
    let mut length = 0;
    if let Some(mut pipe) = pipe {
        while let Some(Ok(count @ 1..)) = stop.run_until_cancelled(pipe.read(&mut text[length..])).await {
            length += count;
        }
    }
    text.truncate(length);
    text
}

/// Kills a command that was abandoned, with the programs that it has started.
struct RunningGroup(Option<Pid>);

impl Drop for RunningGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

async fn run_command(words: &[String]) -> Result<Keys, KeyError> {
    let mut command = tokio::process::Command::new(&words[0]);
    command
        .args(&words[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = command.spawn().map_err(KeyError::Spawn)?;
    let mut group = RunningGroup(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let (stdout, mut stderr, stop) = (child.stdout.take(), child.stderr.take(), CancellationToken::new());
    let stop_after_exit = async {
        let _ = child.wait().await;
        tokio::time::sleep(OUTPUT_GRACE).await;
        stop.cancel();
        std::future::pending().await
    };
    let read_messages = async {
        let messages = read_pipe(stderr.as_mut(), &stop).await;
        // A closed pipe would kill a verbose command.
        if let Some(rest) = &mut stderr {
            stop.run_until_cancelled(tokio::io::copy(rest, &mut tokio::io::sink())).await;
        }
        messages
    };
    let (output, messages) = tokio::select! {
        biased;
        both = async { tokio::join!(read_pipe(stdout, &stop), read_messages) } => both,
        never = stop_after_exit => never,
    };
    let status = child.wait().await.map_err(KeyError::Spawn)?;
    group.0 = None;
    if status.success() || output.len() > MAX_TEXT_BYTES {
        return Keys::parse(&output);
    }
    // A shell that traces its commands prints the key there too.
    let message = without_keys(&Zeroizing::new(String::from_utf8_lossy(&messages).into_owned()));
    let start = message.trim_end().char_indices().nth_back(MAX_QUOTED).map_or(0, |(at, _)| at);
    Err(KeyError::Command { status, message: message[start..].trim().to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> KeySource {
        KeySource::Command(["sh", "-c", script].map(String::from).into())
    }

    #[test]
    fn keys_are_read_as_editors_save_them() {
        let first = "0aF1".repeat(32);
        let second = "ff".repeat(64);
        let keys = Keys::parse(format!("\u{feff}# new\r\n {first} \r\n\r\n{second}").as_bytes()).unwrap();
        assert_eq!(keys.all().concat(), [[0x0a, 0xf1].repeat(32), vec![0xff; 64]].concat());
        for (text, expected) in [
            (String::new(), "has no key"),
            (format!("{first}\n{}", &second[1..]), "line 2 "),
            (first.replace('F', "g"), "line 1 "),
            (format!("{first}\n").repeat(MAX_KEYS + 1), "too long"),
        ] {
            let error = Keys::parse(text.as_bytes()).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("0a") && !error.contains("fff"), "{error}");
        }
    }

    #[test]
    fn any_changed_byte_gives_an_error_or_a_whole_key() {
        let valid = format!("{}\n", "5c".repeat(64)).into_bytes();
        for (at, byte) in (0..valid.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut text = valid.clone();
            text[at] = byte;
            let is_valid = if at < 128 { byte.is_ascii_hexdigit() } else { byte.is_ascii_whitespace() };
            assert_eq!(Keys::parse(&text).is_ok(), is_valid, "byte {byte} at {at}");
        }
    }

    #[tokio::test]
    async fn failed_command_is_quoted_without_its_key() {
        let script = "key=$(printf 'ab%.0s' $(seq 64)); echo $key; echo \"vault sealed, $key\" >&2; exit 3";
        let error = shell(script).fetch().await.err().unwrap();
        let text = error.to_string();
        assert!(error.is_transient() && text.contains("vault sealed") && !text.contains("abab"), "{text}");
    }

    #[tokio::test]
    async fn command_may_be_verbose_and_leave_a_program_running() {
        // The loop ends once its pipe is closed.
        let script = "(while echo >&2; do sleep 1; done) & seq 50000 >&2 && printf 'ab%.0s' $(seq 64)";
        assert_eq!(shell(script).fetch().await.unwrap().all(), [[0xab; KEY_BYTES]]);
    }

    #[tokio::test]
    async fn endless_input_is_rejected() {
        assert!(matches!(shell("yes").fetch().await, Err(KeyError::TooLong)));
        assert!(matches!(KeySource::File("/dev/zero".into()).fetch().await, Err(KeyError::TooLong)));
    }

    #[test]
    fn key_in_a_setting_is_rejected_without_being_quoted() {
        let key = "ab".repeat(64);
        for (file, command) in [(key.as_str(), vec![]), ("", vec!["echo".into(), key.clone()])] {
            let error = KeySource::of(Path::new(file), &command).unwrap_err().to_string();
            assert!(error.contains("a key") && !error.contains("abab"), "{error}");
        }
    }
}
