//! `cairn-master secure`: creates or imports the cluster's certificate authority, and prints the invitation
//! with which root joins.

use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use cairn_common::exit::{Exit, usage};
use cairn_core::access::Role;
use cairn_trust::{Authority, Invitation, RootInvitation, random_secret};
use runtime_real::client::membership;
use runtime_real::config::{MasterOptions, check_address, is_any, is_loopback};
use runtime_real::daemon::{CA_FILE, ROOT_INVITATION};
use runtime_real::encryption::{Encryption, IfBlank};

use crate::encryption;
use crate::process::print_notice;

/// Maximum length of an invitation read from standard input, in bytes.
const MAX_INVITATION_BYTES: u64 = 64 * 1024;
const PACKAGED_CONFIG: &str = "/etc/cairn/master.yaml";
/// How long root's invitation stays valid.
const INVITATION_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// Options of `cairn-master secure`.
#[derive(Debug, clap::Args)]
pub struct SecureArgs {
    /// An invitation from `cairn invite masters`, to import the certificate authority from the other masters.
    #[arg(value_name = "INVITATION")]
    invitation: Vec<String>,
    /// Addresses at which users and servers reach all masters [default: the first that is configured of
    /// `masters`, `advertise` and `listen`].
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT…]", value_delimiter = ',')]
    address: Vec<String>,
    /// Replace the existing certificate authority. All users and servers must join again.
    #[arg(long, conflicts_with = "invitation")]
    new_authority: bool,
}

/// Extracts the invitation from command-line words, skipping any text pasted before it. `-` reads standard
/// input, which other users of the machine cannot see.
pub fn read_invitation(words: &[String]) -> Result<String> {
    let mut input = String::new();
    if words == ["-"] {
        std::io::stdin().take(MAX_INVITATION_BYTES).read_to_string(&mut input)?;
    }
    let words: Vec<&str> = if input.is_empty() {
        words.iter().map(String::as_str).collect()
    } else {
        input.split_whitespace().collect()
    };
    let start = words.iter().position(|word| word.starts_with("cairn1-")).unwrap_or(0);
    Ok(words[start..].concat())
}

/// Creates the certificate authority if needed and prints root's invitation. Given an invitation, imports the
/// authority instead.
pub(crate) fn secure(out: &mut impl Write, options: &MasterOptions, args: &SecureArgs) -> Result<()> {
    let directory = &options.data;
    if !directory.is_dir() {
        let text = format!(
            "{} is not a directory; specify the master's with --data or --config",
            directory.display()
        );
        return Err(usage(text));
    }
    let packaged = packaged_options(options);
    let settings = packaged.as_ref().unwrap_or(options);
    // The certificate authority is a new directory's first file.
    let state = encryption::unlock(settings, directory, IfBlank::Encrypt)?;
    if settings.require_encryption && !state.is_some_and(Encryption::is_encrypted) {
        let text = format!(
            "`require_encryption` is set, but {} is not encrypted; configure a key",
            directory.display()
        );
        return Err(usage(text));
    }
    let path = directory.join(CA_FILE);
    let existing = Authority::load(&path).map_err(usage)?;
    if !args.invitation.is_empty() {
        return import_authority(&path, existing.as_ref(), &args.invitation);
    }
    let masters = invitation_addresses(options, args)?;
    let authority = match existing {
        Some(authority) if !args.new_authority => authority,
        _ => {
            let created = Authority::create()?;
            created.save(&path)?;
            print_notice(
                "Created the cluster's certificate authority. Start or restart the master, then join as root:",
            );
            created
        }
    };
    let secret = random_secret();
    let expires = SystemTime::now() + INVITATION_TTL;
    let expires = expires.duration_since(UNIX_EPOCH)?.as_millis() as u64;
    RootInvitation::new(&secret, expires).save(&directory.join(ROOT_INVITATION))?;
    let invitation = Invitation { masters, authority: authority.digest(), secret };
    Ok(writeln!(out, "cairn join {invitation}")?)
}

fn import_authority(path: &Path, existing: Option<&Authority>, words: &[String]) -> Result<()> {
    let invitation: Invitation = read_invitation(words)?.parse().map_err(usage)?;
    if existing.is_some_and(|existing| existing.digest() != invitation.authority) {
        let text = format!(
            "{} is the certificate authority of another cluster; remove it if that cluster is gone",
            path.display()
        );
        return Err(Exit::Refused.because(text));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let admission = runtime.block_on(membership::join(&invitation, None))?;
    let Some(authority) = admission.authority() else {
        return Err(usage("this invitation is not for a master; create one with `cairn invite masters`"));
    };
    if admission.proof.role != Role::Master || authority.digest() != invitation.authority {
        bail!("the masters sent a certificate authority that does not match the invitation");
    }
    authority.save(path)?;
    print_notice("Imported the cluster's certificate authority. Start or restart this master.");
    Ok(())
}

/// Returns the master addresses to put into the invitation.
fn invitation_addresses(options: &MasterOptions, args: &SecureArgs) -> Result<Vec<String>> {
    for address in &args.address {
        check_address(address, false).map_err(|reason| usage(format!("--address {address}: {reason}")))?;
    }
    let packaged = if args.address.is_empty() { packaged_options(options) } else { None };
    let options = packaged.as_ref().unwrap_or(options);
    let own_address = options.own_address();
    let masters = match (args.address.is_empty(), options.masters.is_empty()) {
        (false, _) => args.address.clone(),
        // All masters have the same list.
        (true, false) => options.masters.clone(),
        (true, true) => vec![reachable_address(own_address)?],
    };
    let Some(loopback) = masters.iter().find(|address| is_loopback(address)) else { return Ok(masters) };
    let serves_others = !is_loopback(&options.listen)
        || [own_address]
            .into_iter()
            .chain(masters.iter().map(String::as_str))
            .any(|address| !is_loopback(address));
    if serves_others {
        let text = format!(
            "{loopback} is a loopback address, but this master serves other machines: set the address at which they reach \
            it, as `advertise` in its configuration or with --address HOST:PORT"
        );
        return Err(usage(text));
    }
    print_notice(&format!(
        "This invitation contains {loopback}, so it works only on this machine. For other machines, run this command \
            with the master's configuration (--config FILE) or with --address HOST:PORT"
    ));
    Ok(masters)
}

/// Returns the packaged master's configuration, if it uses the same data directory and no other options were
/// given.
fn packaged_options(options: &MasterOptions) -> Option<MasterOptions> {
    let defaults = MasterOptions { data: options.data.clone(), ..MasterOptions::default() };
    if *options != defaults {
        return None;
    }
    let settings = MasterOptions::load(Path::new(PACKAGED_CONFIG)).ok()?;
    let is_same = settings.data.canonicalize().ok()? == options.data.canonicalize().ok()?;
    is_same.then_some(settings)
}

/// Returns the address at which peers can reach a master that listens on `bound`.
fn reachable_address(bound: &str) -> Result<String> {
    let (_, port) = bound.rsplit_once(':').unwrap_or((bound, "7400"));
    if port == "0" {
        return Err(usage("this master listens on any free port; specify its address with --address"));
    }
    if !is_any(bound) {
        return Ok(bound.to_owned());
    }
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    print_notice(&format!(
        "Clients and servers will reach this master at {name}:{port}; if that is wrong, run this command \
            again with --address HOST:{port}"
    ));
    Ok(format!("{name}:{port}"))
}
