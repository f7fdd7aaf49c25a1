//! Compares the command trees of all four programs with the released ones in `tests/released/commands.txt`.

#[path = "../../../../tests/released/listing.rs"]
mod listing;

use std::collections::BTreeSet;

use clap::{Arg, ArgAction, Args, Command, CommandFactory, Subcommand};

use super::Cli;

/// Separates a command from one of its required arguments.
const REQUIRES: &str = " requires ";

/// Returns every spelling of an argument. A positional argument is named by its position.
fn spellings(argument: &Arg, position: usize) -> Vec<String> {
    if argument.is_positional() {
        return vec![format!("<{position}>")];
    }
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).collect()
}

/// Adds everything that a script can rely on in `command`, invoked as `path`. Aliases count as names, so a
/// rename that keeps an alias passes.
fn describe(command: &Command, path: &str, facts: &mut BTreeSet<String>) {
    facts.insert(path.to_owned());
    let mut position = 0;
    for argument in command.get_arguments() {
        position += usize::from(argument.is_positional());
        let takes_value = argument.get_action().takes_values();
        let mut properties = vec![if takes_value { "takes a value" } else { "is a flag" }.to_owned()];
        properties.extend(matches!(argument.get_action(), ArgAction::Append).then(|| "repeats".into()));
        properties.extend(argument.is_global_set().then(|| "is global".into()));
        properties.extend(argument.get_env().map(|name| format!("reads ${}", name.display())));
        for value in argument.get_possible_values() {
            properties.extend(value.get_name_and_aliases().map(|name| format!("accepts {name}")));
        }
        let spellings = spellings(argument, position);
        for spelling in &spellings {
            facts.extend(properties.iter().map(|property| format!("{path} {spelling} {property}")));
        }
        facts.extend(argument.is_required_set().then(|| format!("{path}{REQUIRES}{}", spellings[0])));
    }
    for subcommand in command.get_subcommands() {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            describe(subcommand, &format!("{path} {name}"), facts);
        }
    }
}

fn facts_of(programs: &[Command]) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    programs.iter().for_each(|program| describe(program, program.get_name(), &mut facts));
    facts
}

/// Returns released facts that no longer hold, and newly required arguments of released commands.
fn incompatibilities(released: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    let removed = released.difference(current).filter(|fact| !fact.contains(REQUIRES));
    let is_of_released_command =
        |fact: &&String| fact.split_once(REQUIRES).is_some_and(|(command, _)| released.contains(command));
    let required = current.difference(released).filter(is_of_released_command);
    removed.map(|fact| format!("gone: {fact}")).chain(required.map(|fact| format!("new: {fact}"))).collect()
}

#[test]
fn released_commands_flags_and_aliases_are_still_accepted() {
    let master = bins::MasterArgs::augment_args(Command::new("cairn-master"));
    let chunkserver = bins::ChunkserverArgs::augment_args(Command::new("cairn-chunkserver"));
    let current = facts_of(&[
        Cli::command(),
        bins::MasterTool::augment_subcommands(master),
        bins::ChunkserverTool::augment_subcommands(chunkserver),
        bins::GatewayArgs::augment_args(Command::new("cairn-gateway")),
    ]);
    let incompatibilities = incompatibilities(&listing::released("commands.txt", &current), &current);
    assert!(
        incompatibilities.is_empty(),
        "released scripts would fail; keep old spellings as aliases: {incompatibilities:#?}"
    );
}

#[test]
fn comparison_reports_removals_and_new_requirements_but_not_additions() {
    let program = |subcommand: Command| facts_of(&[Command::new("p").subcommand(subcommand)]);
    let keep = || Arg::new("keep").long("keep").short('k');
    let released = program(Command::new("clean").arg(keep()));
    let compare = |subcommand| incompatibilities(&released, &program(subcommand));
    let renamed = Command::new("compact").alias("clean").arg(keep()).arg(Arg::new("all").long("all"));
    assert_eq!(compare(renamed), [""; 0]);
    assert_eq!(compare(Command::new("compact").arg(keep()))[0], "gone: p clean");
    assert_eq!(compare(Command::new("clean").arg(keep().short(None))), ["gone: p clean -k takes a value"]);
    assert_eq!(compare(Command::new("clean").arg(keep().required(true))), ["new: p clean requires --keep"]);
}
