//! Recovers the options that mount(8) does not pass to a helper.
//!
//! It takes `suid` and `dev` for everyone's defaults, and passes only their opposites. For a mount they are
//! not the defaults, so the helper reads what mount(8) itself was given: its command line, and its line of
//! the fstab.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_common::mount::table;

const OMITTED: [&str; 4] = ["suid", "dev", "exec", "async"];
/// The options of mount(8) that take a value, by their short and long names.
const WITH_VALUE: [(&str, &str); 12] = [
    ("o", "options"),
    ("t", "types"),
    ("T", "fstab"),
    ("O", "test-opts"),
    ("L", "label"),
    ("U", "uuid"),
    ("N", "namespace"),
    ("", "source"),
    ("", "target"),
    ("", "target-prefix"),
    ("", "options-mode"),
    ("", "options-source"),
];

/// Returns the omitted options for one mount. An opposite that mount(8) did pass overrides them.
pub(super) fn recover(source: &OsStr, mount_point: &Path) -> Vec<&'static str> {
    let Some(arguments) = mount_command_line() else { return Vec::new() };
    let invocation = Invocation::parse(&arguments);
    let mut lists = invocation.options;
    if invocation.uses_fstab {
        let default = std::env::var_os("LIBMOUNT_FSTAB").unwrap_or_else(|| "/etc/fstab".into());
        let places = if invocation.fstabs.is_empty() { vec![default.into()] } else { invocation.fstabs };
        let mut tables = places.into_iter().flat_map(fstab_files).flat_map(std::fs::read);
        lists.extend(tables.find_map(|fstab| options_in_fstab(&fstab, source, mount_point)));
    }
    OMITTED
        .into_iter()
        .filter(|name| lists.iter().any(|list| list.split(',').any(|given| given == *name)))
        .collect()
}

pub(super) fn is_run_by_mount() -> bool {
    mount_command_line().is_some()
}

/// Returns the arguments of the mount(8) that has started this process. A shell or the helper's own
/// foreground process may be in between.
fn mount_command_line() -> Option<Vec<String>> {
    let parent_of = |process: &str| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        Some(status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned())
    };
    std::iter::successors(parent_of("self"), |process| parent_of(process)).take(2).find_map(|process| {
        let line = std::fs::read(format!("/proc/{process}/cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line);
        let mut words = line.split_terminator('\0');
        (Path::new(words.next()?).file_name()? == "mount").then(|| words.map(str::to_owned).collect())
    })
}

/// What matters here of a command line of mount(8).
#[derive(Debug, Default, PartialEq)]
struct Invocation {
    options: Vec<String>,
    fstabs: Vec<PathBuf>,
    uses_fstab: bool,
}

impl Invocation {
    fn parse(arguments: &[String]) -> Invocation {
        let mut invocation = Invocation { uses_fstab: true, ..Invocation::default() };
        let mut operands = 0;
        let mut remaining = arguments.iter().map(String::as_str);
        while let Some(argument) = remaining.next() {
            let Some((name, attached)) = option_with_value(argument) else {
                operands += usize::from(!argument.starts_with('-'));
                continue;
            };
            let value = attached.or_else(|| remaining.next()).unwrap_or_default();
            match name {
                "options" => invocation.options.push(value.to_owned()),
                "fstab" => invocation.fstabs.push(value.into()),
                "source" | "target" | "label" | "uuid" => operands += 1,
                // These make it read another fstab, or none. If in doubt, grant nothing.
                "namespace" | "options-mode" | "options-source" => invocation.uses_fstab = false,
                _ => {}
            }
        }
        invocation.uses_fstab &= operands < 2;
        invocation
    }
}

/// Returns the long name of an option that takes a value, and the value if it is in the same argument.
fn option_with_value(argument: &str) -> Option<(&'static str, Option<&str>)> {
    if let Some(option) = argument.strip_prefix("--") {
        let (name, value) =
            option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
        return WITH_VALUE.into_iter().find(|(_, long)| *long == name).map(|(_, long)| (long, value));
    }
    let letters = argument.strip_prefix('-')?;
    (0..letters.len()).find_map(|index| {
        let (_, long) =
            WITH_VALUE.into_iter().find(|(short, _)| letters.get(index..=index) == Some(short))?;
        Some((long, letters.get(index + 1..).filter(|value| !value.is_empty())))
    })
}

/// A directory stands for its files `*.fstab`.
fn fstab_files(place: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(&place) else { return vec![place] };
    let is_fstab = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "fstab");
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(is_fstab).collect();
    files.sort();
    files
}

fn options_in_fstab(fstab: &[u8], source: &OsStr, mount_point: &Path) -> Option<String> {
    fstab.split(|byte| *byte == b'\n').find_map(|line| {
        let fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        let fields: Vec<OsString> = fields.map(table::unescaped).collect();
        let [listed_source, target, _, options, ..] = &fields[..] else { return None };
        // mount(8) has resolved the links in the mount point that it passes.
        let is_match = listed_source == source
            && (Path::new(target) == mount_point
                || std::fs::canonicalize(target).is_ok_and(|path| path == mount_point));
        is_match.then(|| String::from_utf8_lossy(options.as_bytes()).into_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fstab_counts_only_if_mount_reads_it() {
        for (line, options, fstabs, uses_fstab) in [
            ("-a -t cairn", &[][..], &[][..], true),
            ("-vT /tab /mnt -odev", &["dev"], &["/tab"], true),
            ("--fstab=/tab --options suid --target /mnt", &["suid"], &["/tab"], true),
            ("m1:/ /mnt -t cairn -no suid,ro", &["suid,ro"], &[], false),
            ("--source m1:/ --target /mnt", &[], &[], false),
            ("-N 7 /mnt", &[], &[], false),
        ] {
            let arguments: Vec<String> = line.split(' ').map(String::from).collect();
            let options = options.iter().map(ToString::to_string).collect();
            let fstabs = fstabs.iter().map(PathBuf::from).collect();
            assert_eq!(Invocation::parse(&arguments), Invocation { options, fstabs, uses_fstab }, "{line}");
        }
    }

    #[test]
    fn fstab_line_must_have_the_source_and_the_mount_point() {
        let fstab = b"#m1:/ /a\\040b cairn suid\nm2:/ /a\\040b cairn suid\nm1:/ /c cairn suid\n m1:/\t/a\\040b/ cairn dev 0 0\n";
        let options = |mount_point| options_in_fstab(fstab, OsStr::new("m1:/"), Path::new(mount_point));
        assert_eq!([options("/a b"), options("/d")], [Some("dev".to_owned()), None]);
    }
}
