//! Lists the commands of `cairn --help` by task. Clap itself has only one list.

use clap::Command;

#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 8] = [
    ("Get started", &["dev", "mount", "umount", "completions"]),
    ("Read and write", &["put", "get", "sync", "cp", "concat", "cat", "head", "tail", "append", "write", "truncate"]),
    ("Browse and organize", &["ls", "find", "stat", "du", "checksum", "sha256sum", "mkdir", "touch", "mv", "rm", "restore", "trash"]),
    ("Share", &["chmod", "chown", "getfacl", "setfacl", "quota"]),
    ("Protect and follow data", &["class", "snapshot", "mirror", "feed", "watch"]),
    ("Operate a cluster", &["status", "health", "stats", "df", "fsck", "doctor", "drain", "compact", "admin"]),
    ("Control access", &["join", "invite", "members", "revoke"]),
    ("Test", &["bench", "chaos"]),
];

/// Replaces a program's list of commands with one list for each group.
pub(crate) fn grouped(program: Command) -> Command {
    let style = program.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        let commands = names.iter().filter_map(|name| program.find_subcommand(name)).zip(0..);
        // Clap wraps and aligns the list of a program that has only these commands.
        let mut group = Command::new(heading)
            .disable_help_subcommand(true)
            .help_template("{subcommands}")
            .subcommands(commands.map(|(command, order)| command.clone().display_order(order)));
        template += &format!("{style}{heading}:{style:#}\n{}\n", group.render_help().ansi());
    }
    let usage = format!("{} [OPTIONS] <COMMAND>", program.get_name());
    program
        .mut_subcommands(|command| command.hide(true))
        .override_usage(usage)
        .help_template(template + "{all-args}{after-help}")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let program = crate::args::Cli::command();
        let mut visible = Vec::from_iter(
            program.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name),
        );
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.iter().copied()));
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }
}
