//! The layout of the help: groups of commands, groups of flags, and examples.
//!
//! The examples are in `examples.txt`, separated by empty lines. Each appears in the help of the command that it runs.

use clap::builder::styling::Style;
use clap::{Command, CommandFactory};

/// The groups of `holdfast --help`. The interface test finds commands under headings that end with "commands".
pub const COMMAND_GROUPS: [(&str, &[&str]); 5] = [
    (
        "Daily commands",
        &["status", "top", "console", "volume", "snapshot", "backup", "policy", "quota", "cache", "sync"],
    ),
    (
        "Administration commands",
        &[
            "doctor",
            "support-bundle",
            "migrate",
            "disk",
            "node",
            "job",
            "scrub",
            "session",
            "lock",
            "metadata",
            "key",
            "cert",
            "token",
            "client",
            "fsck",
            "dump",
            "bench",
        ],
    ),
    ("Bucket commands", &["bucket", "heat", "rebuild"]),
    ("Two-site commands", &["site", "replication", "conflict"]),
    ("Server commands", &["up", "agent", "gateway", "replicator", "csi-driver", "operator"]),
];

/// The commands that have enough flags to need [`FLAG_GROUPS`], with their subcommands.
const WITH_FLAG_GROUPS: [&str; 9] = [
    "up",
    "agent",
    "gateway",
    "replicator",
    "backup",
    "rebuild",
    "fsck",
    "metadata serve",
    "metadata restore",
];

/// Headings and their flags. A name that ends with a hyphen is a prefix.
const FLAG_GROUPS: [(&str, &[&str]); 7] = [
    (
        "Mount options",
        &["shared", "consistency", "file-cache", "key-file", "allow-unencrypted", "unprotected-mount-point"],
    ),
    ("Read cache options", &["read-cache", "read-cache-dir"]),
    (
        "Disk options",
        &[
            "disk",
            "device",
            "min-size",
            "max-size",
            "device-sets",
            "disk-class",
            "list-devices",
            "capacity",
            "allow-missing-disks",
            "allow-volatile",
            "redundancy",
            "scrub-days",
        ],
    ),
    (
        "Cluster options",
        &["metadata", "certs", "join", "node", "enroll", "proof", "init", "ca", "replicas", "replica"],
    ),
    ("Backup options", &["backup-"]),
    (
        "Bucket options",
        &["bucket", "s3-", "recovery-key", "backup-key", "rpo-seconds", "keep-deleted-days", "bucket-cache"],
    ),
    ("Process options", &["metrics", "threads", "memory"]),
];

/// A command with subcommands shows one example for each of this many.
const SUBCOMMAND_EXAMPLES: usize = 3;

const OPENING: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n";

const CLOSING: &str = "\
Most commands need a running server. Name its data directory with --data DIR, or omit the flag to
use the Kubernetes cluster of your kubeconfig. `holdfast COMMAND --help` shows flags and examples.";

/// A comment and a command line.
pub struct Example {
    /// Its lines.
    pub text: &'static str,
    /// The full name of the command that it runs, without `holdfast` and without aliases, such as `policy get`.
    pub command: String,
}

impl Example {
    /// All examples, in the order of their file.
    pub fn all(root: &Command) -> Vec<Example> {
        let example = |text: &'static str| {
            let mut command = root;
            let names = words(text).skip(1).map_while(|word| {
                command = command.find_subcommand(word)?;
                Some(command.get_name())
            });
            Example { text, command: names.collect::<Vec<_>>().join(" ") }
        };
        include_str!("examples.txt").trim_end().split("\n\n").map(example).collect()
    }
}

/// The words of an example that reach the parser, beginning with `holdfast`.
pub fn words(example: &str) -> impl Iterator<Item = &str> {
    let words = example.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
    words
        .skip_while(|word| *word == "kubectl")
        .filter(|word| *word != "\\")
        .take_while(|word| !["|", ">"].contains(word))
}

/// The command line with its complete help.
pub fn command<A: CommandFactory>() -> Command {
    let root = A::command();
    let (examples, template) = (Example::all(&root), overview(&root));
    root.help_template(template).mut_subcommands(|command| lay_out(command, "", &examples))
}

/// The help template of `holdfast` itself. Clap has only one heading for subcommands.
fn overview(root: &Command) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let mut text = OPENING.to_owned();
    for (heading, names) in COMMAND_GROUPS {
        text += &format!("{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            text += &format!("  {literal}{name:<16}{literal:#}{about}\n");
        }
        text.push('\n');
    }
    format!("{text}{header}Options:{header:#}\n{{options}}\n\n{CLOSING}")
}

/// Adds the groups of flags and the examples to a command and its subcommands.
fn lay_out(mut command: Command, parent: &str, examples: &[Example]) -> Command {
    let name = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    if WITH_FLAG_GROUPS.iter().any(|grouped| [parent, name.as_str()].contains(grouped)) {
        command = FLAG_GROUPS.into_iter().fold(command, group_flags);
    }
    let of = |name: String| examples.iter().filter(move |example| example.command == name);
    let mut shown: Vec<&Example> = of(name.clone()).collect();
    if shown.is_empty() {
        let first =
            command.get_subcommands().filter_map(|sub| of(format!("{name} {}", sub.get_name())).next());
        shown.extend(first.take(SUBCOMMAND_EXAMPLES));
    }
    if !shown.is_empty() {
        let template = with_examples(&shown, command.get_styles().get_header());
        command = command.help_template(template);
    }
    command.mut_subcommands(|sub| lay_out(sub, &name, examples))
}

/// Moves flags under their heading, if the command has several of them.
fn group_flags(command: Command, (heading, names): (&'static str, &[&str])) -> Command {
    let is_member = |arg: &clap::Arg| {
        let long = arg.get_long().unwrap_or_default();
        names.iter().any(|name| long == *name || name.ends_with('-') && long.starts_with(name))
    };
    if command.get_arguments().filter(|arg| is_member(arg)).count() < 2 {
        return command;
    }
    command.mut_args(|arg| if is_member(&arg) { arg.help_heading(heading) } else { arg })
}

/// A help template that ends with examples. Unlike `after_help`, a template is not wrapped, so its lines can be copied.
fn with_examples(examples: &[&Example], header: &Style) -> String {
    let indented = |example: &&Example| format!("  {}", example.text.replace('\n', "\n  "));
    let examples: Vec<String> = examples.iter().map(indented).collect();
    format!("{OPENING}{{all-args}}\n\n{header}Examples:{header:#}\n{}", examples.join("\n\n"))
}
