//! Support for `mount -t cairn` and /etc/fstab. mount(8) runs `mount.cairn SOURCE DIRECTORY [-sfnv] [-N
//! NAMESPACE] [-o OPTIONS]`, which is this program under another name. This module translates the arguments
//! into those of `cairn mount`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::ExitCode;

use super::omitted_options;
use super::remount::REMOUNT;

/// The helper names that mount(8) looks for: by the type in the fstab, and for a remount by the type in the
/// mount table.
const HELPER_NAMES: [&[u8]; 2] = [b"mount.cairn", b"mount.fuse.cairn"];
const DEFAULT_PORT: &str = "7400";
/// The exit codes of mount(8) for a usage error and for a failed mount.
const EXIT_USAGE: u8 = 1;
const EXIT_FAILED: u8 = 32;

/// Returns whether this program was invoked as `mount.cairn`, or in its place.
pub(crate) fn is_invoked_as_helper(arguments: &[OsString]) -> bool {
    let name = arguments.first().and_then(|name| Path::new(name).file_name());
    name.is_some_and(|name| HELPER_NAMES.contains(&name.as_bytes())) || is_invoked_by_fuse_helper(arguments)
}

/// Without `mount.fuse.cairn`, mount(8) passes a remount to `mount.fuse`, which runs
/// `cairn SOURCE DIRECTORY -o OPTIONS`.
fn is_invoked_by_fuse_helper(arguments: &[OsString]) -> bool {
    matches!(arguments, [_, source, _, flag, _] if source.as_bytes().starts_with(cairn_mount::SCHEME.as_bytes()) && flag == "-o")
}

fn as_global_option(option: &str) -> Option<(&str, &str)> {
    option.split_once('=').filter(|(name, _)| ["identity", "timeout", "user"].contains(name))
}

/// Returns the options after `-o` that become global options of `cairn`.
pub(super) fn global_options(arguments: &[OsString]) -> Vec<String> {
    let lists = arguments.windows(2).filter(|pair| pair[0] == "-o").filter_map(|pair| pair[1].to_str());
    lists
        .flat_map(|list| list.split(','))
        .filter(|option| as_global_option(option).is_some())
        .map(String::from)
        .collect()
}

/// Returns the exit code that mount(8) expects.
pub(crate) fn exit_code(succeeded: bool, is_usage: bool) -> ExitCode {
    match (succeeded, is_usage) {
        (true, _) => ExitCode::SUCCESS,
        (_, true) => ExitCode::from(EXIT_USAGE),
        _ => ExitCode::from(EXIT_FAILED),
    }
}

/// Returns the equivalent `cairn` command line, or `None` for a fake mount (`-f`).
pub(crate) fn translate_arguments(arguments: &[OsString]) -> Result<Option<Vec<OsString>>, String> {
    let mut positionals = Vec::new();
    let mut options = Vec::new();
    let mut remaining = arguments.iter().skip(1);
    let mut is_fake = false;
    let mut is_sloppy = false;
    let mut namespace = None;
    while let Some(argument) = remaining.next() {
        match argument.to_str() {
            Some("-o") => options.extend(remaining.next().map(OsString::as_os_str)),
            Some("-t") => drop(remaining.next()),
            Some("-N") => namespace = Some(remaining.next().ok_or("-N needs a namespace")?),
            Some("-r") => options.push(OsStr::new("ro")),
            Some("-w") => options.push(OsStr::new("rw")),
            Some(flags) if flags.starts_with('-') && flags.len() > 1 => {
                if let Some(flag) = flags.chars().skip(1).find(|flag| !"sfnv".contains(*flag)) {
                    return Err(format!("unknown option -{flag}"));
                }
                is_fake |= flags.contains('f');
                is_sloppy |= flags.contains('s');
            }
            _ => positionals.push(argument),
        }
    }
    let [source, mount_point] = positionals[..] else {
        return Err("usage: mount.cairn HOST[:PORT][,HOST…]:/PATH DIRECTORY [-o OPTIONS]".into());
    };
    let passed = options.iter().filter_map(|options| options.to_str()).flat_map(|options| options.split(','));
    // `mount.fuse` adds these two of its own accord, and so does mount(8) when it sees `user=NAME`.
    let names_user = passed.clone().any(|option| option.starts_with("user="));
    let has_additions =
        is_invoked_by_fuse_helper(arguments) || names_user && omitted_options::is_run_by_mount();
    let is_added = |option: &&str| has_additions && ["suid", "dev"].contains(option);
    let mut options: Vec<&str> = omitted_options::recover(source, Path::new(mount_point));
    options.extend(passed.filter(|option| !is_added(option)));
    let mut command_line: Vec<OsString> = vec![arguments[0].clone()];
    let mut mount_options = Vec::new();
    if options.contains(&REMOUNT) {
        mount_options = options;
        command_line.push("mount".into());
    } else {
        let source = source.to_str().ok_or("the source is not UTF-8")?;
        let (masters, path) =
            split_source(source).ok_or_else(|| format!("{source:?} is not HOST[:PORT][,HOST…]:/PATH"))?;
        if !masters.is_empty() {
            command_line.extend(["--master".into(), masters.into()]);
        }
        for option in options {
            match as_global_option(option) {
                Some((name, value)) => command_line.extend([format!("--{name}").into(), value.into()]),
                // mount(8) passes `rw` by default.
                None if option.is_empty() || option == "rw" => {}
                None if is_sloppy && !super::options::is_known(option) => {}
                None => mount_options.push(option),
            }
        }
        command_line.extend(["mount".into(), "--path".into(), path.into()]);
    }
    if is_fake {
        return Ok(None);
    }
    if let Some(namespace) = namespace {
        command_line.extend(["--namespace".into(), namespace.clone()]);
    }
    if !mount_options.is_empty() {
        command_line.extend(["-o".into(), mount_options.join(",").into()]);
    }
    command_line.extend(["--".into(), mount_point.clone()]);
    Ok(Some(command_line))
}

/// Splits a source into master addresses, with ports, and the cluster path. With no masters, the client
/// configuration applies.
fn split_source(source: &str) -> Option<(String, &str)> {
    let start = source.find('/')?;
    let (masters, path) = source.split_at(start);
    let masters = masters.strip_suffix(':').or(Some(masters).filter(|masters| masters.is_empty()))?;
    let with_port = |master: &str| {
        // A colon outside the brackets of an IPv6 address starts a port.
        let has_port = master.rsplit(']').next().is_some_and(|end| end.contains(':'));
        if has_port { master.to_owned() } else { format!("{master}:{DEFAULT_PORT}") }
    };
    let masters: Vec<String> =
        masters.split(',').filter(|master| !master.is_empty()).map(with_port).collect();
    Some((masters.join(","), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translate_line(line: &str) -> Result<Option<String>, String> {
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        assert!(is_invoked_as_helper(&arguments));
        let command_line = translate_arguments(&arguments)?;
        Ok(command_line.map(|command_line| command_line.join(OsStr::new(" ")).into_string().unwrap()))
    }

    #[test]
    fn mount_helper_arguments_translate_to_cairn_mount() {
        let cases = [
            (
                "mount.cairn m1,m2:7,[::1]:/data /mnt",
                "--master m1:7400,m2:7,[::1]:7400 mount --path /data -- /mnt",
            ),
            ("mount.cairn :/ /mnt -N /proc/7/fd/4", "mount --path / --namespace /proc/7/fd/4 -- /mnt"),
            (
                "mount.cairn cairn://m1:7/ /mnt -o rw,remount,timeout=9",
                "mount -o rw,remount,timeout=9 -- /mnt",
            ),
            ("mount.cairn :/ /mnt -o ro,_netdev", "mount --path / -o ro,_netdev -- /mnt"),
            ("mount.cairn m1:/a:b/c /mnt -sn -o odd", "--master m1:7400 mount --path /a:b/c -- /mnt"),
            (
                "mount.cairn m1:/ /mnt -o rw,noexec,timeout=9,identity=/etc/i -r",
                "--master m1:7400 --timeout 9 --identity /etc/i mount --path / -o noexec,ro -- /mnt",
            ),
        ];
        for (line, command_line) in cases {
            assert_eq!(translate_line(line), Ok(Some(format!("mount.cairn {command_line}"))), "{line}");
        }
        assert_eq!(translate_line("mount.cairn m1:/ /mnt -f"), Ok(None));
        let by_fuse_helper = translate_line("cairn cairn://m1:7/ /mnt -o ro,remount,dev,suid");
        assert_eq!(by_fuse_helper.unwrap().unwrap(), "cairn mount -o ro,remount -- /mnt");
        for line in [
            "mount.cairn",
            "mount.cairn m1 /mnt",
            "mount.cairn m1:/",
            "mount.cairn m1/a /mnt",
            "mount.cairn m1:/ /mnt -x",
            "mount.cairn m1:/ /mnt -N",
        ] {
            assert!(translate_line(line).is_err(), "{line}");
        }
    }
}
