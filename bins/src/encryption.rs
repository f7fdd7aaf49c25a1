//! What the tools of `cairn-master` do about encrypted directories.

use std::io::Write;
use std::path::Path;

use anyhow::Result;
use cairn_common::exit::{Exit, usage};
use runtime_real::config::MasterOptions;
use runtime_real::encryption::{
    Encryption, EncryptionKind, EncryptionSettings, IfBlank, describe_lock, inspect, inspect_nearest,
    protects,
};

use crate::process::print_notice;

/// Unlocks a directory with the configured key. Returns its state, unless it can't be opened.
pub(crate) fn unlock(
    options: &MasterOptions,
    directory: &Path,
    if_blank: IfBlank,
) -> Result<Option<Encryption>> {
    let settings = EncryptionSettings::of_master(options).map_err(usage)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(settings.unlock(&[directory], if_blank)).map_err(usage)?[0])
}

/// `cairn-master encrypt`.
pub(crate) fn encrypt(out: &mut impl Write, options: &MasterOptions, directory: &Path) -> Result<()> {
    if EncryptionSettings::of_master(options).map_err(usage)?.source.is_none() {
        return Err(usage(
            "there is no key; put --config FILE or --encryption-key-file FILE before `encrypt`",
        ));
    }
    let path = directory.display();
    match unlock(options, directory, IfBlank::Encrypt)? {
        Some(state) if state.is_encrypted() => Ok(writeln!(out, "{path}: {state}")?),
        Some(_) => Err(Exit::Refused
            .because(format!("{path} holds plain data; only an empty directory can be encrypted"))),
        None => Err(usage(format!("{path} is not a directory that this user can open; create it first"))),
    }
}

/// Fails for a path at or below a locked directory, which would otherwise seem to be missing.
pub(crate) fn check_unlocked(path: &Path) -> Result<()> {
    match inspect_nearest(path) {
        Some((directory, state)) if state.locked => {
            let path = directory.display();
            let remedy = format!("`cairn-master --config FILE encrypt {path}` unlocks it");
            Err(usage(format!("{path} {}; {remedy}", describe_lock(state))))
        }
        _ => Ok(()),
    }
}

/// Refuses to copy what an encrypted master's directory holds to a place that is not encrypted. `flag` is
/// the one that allows it.
pub(crate) fn check_copy(options: &MasterOptions, from: &Path, to: &Path, flag: &str) -> Result<()> {
    let kind = inspect(from).map_or(EncryptionKind::None, |state| state.kind);
    let is_configured =
        kind == EncryptionKind::Fscrypt || options.encryption_declared || options.require_encryption;
    if !is_configured && kind != EncryptionKind::DmCrypt || protects(to) {
        return Ok(());
    }
    let finding = format!("{} is encrypted, but {} is not known to be", from.display(), to.display());
    if is_configured {
        return Err(Exit::Refused.because(format!(
            "{finding}, and would reveal names and secrets. Use a directory that `cairn-master --config FILE \
            encrypt DIR` has prepared, or allow this with {flag}"
        )));
    }
    // Earlier releases ran on LUKS without knowing it, and their backup jobs must keep working.
    print_notice(&format!("warning: {finding}, and will hold names and secrets; {flag} silences this"));
    Ok(())
}

/// Warns if a copy needs another key than its original, which the operator may have retired.
pub(crate) fn warn_of_other_key(from: &Path, to: &Path) {
    let key_of = |path| inspect_nearest(path).and_then(|(_, state)| state.key);
    if let (Some(original), Some(copy)) = (key_of(from), key_of(to))
        && original != copy
    {
        let (from, to) = (from.display(), to.display());
        print_notice(&format!("warning: {to} is encrypted with another key ({copy}) than {from}; keep both"));
    }
}
