//! Rules for the whole command line, which keep it guessable.

use std::ffi::OsString;

use clap::{Command, Parser};
use plugin::args::help::{self, COMMAND_GROUPS, Example};
use plugin::args::{SnapshotName, from_words};

use super::{Args, Shared};

/// The commands that only the chart and the operator run. They need no examples, and neither do the subcommands of `dump`.
const NOT_TYPED: [&str; 5] =
    ["csi-driver", "operator run", "operator claims", "operator apply-crds", "operator may-uninstall"];

/// The standard verbs, each with the words that mean the same.
const VERBS: [(&str, &[&str]); 4] = [
    ("show", &["describe", "get", "status"]),
    ("describe", &["show"]),
    ("create", &["add"]),
    ("delete", &["remove", "unset"]),
];

/// The commands that cannot be undone, or that disrupt applications.
const CONFIRMED: [&str; 27] = [
    "client abandon",
    "key delete",
    "backup target add",
    "backup target set",
    "backup plan set",
    "backup plan reset",
    "backup plan delete",
    "backup delete",
    "volume set",
    "policy set",
    "policy unset",
    "volume delete",
    "volume purge",
    "snapshot delete",
    "disk fail",
    "conflict resolve",
    "session evict",
    "replication promote",
    "replication delete",
    "metadata release",
    "metadata remove",
    "metadata recover",
    "metadata partitions",
    "metadata restore",
    "bucket take-over",
    "bucket change-key",
    "rebuild",
];

/// All visible commands with their full names.
fn tree() -> Vec<(String, Command)> {
    let mut root = help::command::<Args>();
    root.build();
    let (mut all, mut pending) = (Vec::new(), vec![(String::new(), root)]);
    while let Some((parent, command)) = pending.pop() {
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help") {
            let name = format!("{parent} {}", sub.get_name()).trim_start().to_owned();
            all.push((name.clone(), sub.clone()));
            pending.push((name, sub.clone()));
        }
    }
    all
}

fn parse<'a>(words: impl Iterator<Item = &'a str>) -> Result<Args, clap::Error> {
    from_words(words.map(OsString::from).collect())
}

fn parse_line(line: &str) -> Result<Args, clap::Error> {
    parse(["holdfast"].into_iter().chain(line.split_whitespace()))
}

fn help_of(command: &str) -> String {
    parse_line(&format!("{command} -h")).expect_err("the help").to_string()
}

#[test]
fn the_command_line_is_consistent() {
    help::command::<Args>().debug_assert();
}

#[test]
fn every_command_is_in_one_group() {
    let mut grouped: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    let mut all: Vec<String> =
        tree().into_iter().map(|(name, _)| name).filter(|name| !name.contains(' ')).collect();
    grouped.sort_unstable();
    all.sort_unstable();
    assert_eq!(grouped, all, "update COMMAND_GROUPS");
    let help = help_of("");
    assert!(help.contains("Bucket commands:\n  bucket   "), "{help}");
    assert_eq!(
        help.lines().find(|line| line.len() > 100),
        None,
        "shorten the first paragraph of this command"
    );
}

#[test]
fn only_the_basic_flags_of_up_have_no_group() {
    let (_, up) = tree().into_iter().find(|(name, _)| name == "up").expect("up");
    let plain =
        up.get_arguments().filter(|arg| arg.get_help_heading().is_none()).filter_map(|arg| arg.get_long());
    assert_eq!(plain.collect::<Vec<_>>(), ["data", "mount", "run", "help"], "update FLAG_GROUPS");
}

#[test]
fn every_example_parses() {
    for Example { text, .. } in Example::all(&help::command::<Args>()) {
        assert!(text.starts_with("# ") && text.lines().all(|line| line.len() <= 98), "{text}");
        assert!(!text.contains('{'), "a help template cannot contain braces: {text}");
        let unquoted = |word: &'static str| {
            word.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(word)
        };
        assert!(
            !help::words(text).map(unquoted).any(|word| word.contains(['\'', '"'])),
            "this test handles quotes only around one word: {text}"
        );
        assert_eq!(help::words(text).next(), Some("holdfast"), "{text}");
        parse(help::words(text).map(unquoted)).unwrap_or_else(|error| panic!("{text}\n{error}"));
    }
}

#[test]
fn every_command_that_people_type_shows_an_example() {
    for (name, mut command) in tree() {
        let is_exempt = NOT_TYPED.contains(&name.as_str()) || name.starts_with("dump ");
        let has_example = command.render_help().to_string().contains("\nExamples:\n  # ");
        assert_eq!(has_example, !is_exempt, "{name}: update examples.txt");
    }
}

#[test]
fn the_standard_verbs_work_everywhere() {
    for (name, command) in tree() {
        let find = |verb: &str| command.find_subcommand(verb).map(Command::get_name);
        for (verb, synonyms) in VERBS {
            // `metadata` manages several kinds of objects, so its aliases include the kind, as in `list-backups`.
            for found in synonyms.iter().filter_map(|synonym| find(synonym)).filter(|_| name != "metadata") {
                assert_eq!(find(verb), Some(found), "`{name} {found}` needs the alias `{verb}`");
            }
        }
        // Locks have no IDs.
        assert!(find("list").is_none() || find("show").is_some() || name == "lock", "`{name}` lacks `show`");
        assert!(find("create").is_none() || find("list").is_some(), "`{name}` lacks `list`");
        // Certificates are files.
        assert!(
            find("create").is_none() || find("delete").is_some() || name == "cert",
            "`{name}` lacks `delete`"
        );
        for shown in ["list", "show"].iter().filter_map(|verb| command.find_subcommand(verb)) {
            assert!(
                shown.get_arguments().any(|arg| arg.get_long() == Some("json")),
                "`{name} {shown}` lacks --json"
            );
        }
    }
}

#[test]
fn dangerous_commands_take_yes_and_no_others_do() {
    for (name, command) in tree() {
        let yes = command.get_arguments().find(|arg| arg.get_long() == Some("yes"));
        assert_eq!(
            yes.map(|arg| arg.get_short()),
            CONFIRMED.contains(&name.as_str()).then_some(Some('y')),
            "{name}"
        );
    }
}

#[test]
fn other_spellings_of_a_command_mean_the_same() {
    let parsed =
        |line: &str| format!("{:?}", parse_line(line).unwrap_or_else(|error| panic!("{line}: {error}")));
    let up = "up --data=d --mount=m --bucket=s3://b --s3-credentials=c --recovery-key=k";
    let serve = "metadata serve --data=d --certs=c --listen=127.0.0.1:1 --backup-dir=b";
    for (command, usual, other) in [
        (up, "--scrub-days 14", "--scrub-period 2w"),
        (up, "--rpo-seconds 300", "--rpo 5m"),
        (serve, "--scrub-days 14", "--scrub-period 14d"),
        ("scrub set", "--period 14", "--scrub-days 14"),
        ("scrub set", "--period 14", "--scrub-period 14"),
        ("replication set r", "--rpo 5m", "--rpo-seconds 300"),
        ("node", "remove n", "fail n"),
        ("volume", "show v", "get v"),
        ("volume", "undelete v", "recover v"),
        ("volume", "undelete v", "restore v"),
        ("metadata", "backups", "list-backups"),
        ("quota set --bytes 1GiB", "--volume", "--whole-volume"),
        ("quota set --bytes 1GiB", "--in v", "--volume v"),
        ("quota get", "/a --in v", "--volume=v /a"),
        ("quota", "list --in v", "--volume v list"),
    ] {
        assert_eq!(parsed(&format!("{command} {other}")), parsed(&format!("{command} {usual}")));
    }
    // As released, a `--volume` before the next flag is a switch.
    assert!(parsed("quota set --in v --volume --bytes 1GiB").contains("volume: true"));
    for (line, is_valid) in [
        ("quota get", false),
        ("quota --in v get", true),
        ("quota remove --volume", true),
        ("quota list", true),
    ] {
        let super::Command::Shared(Shared::Quota(args)) = parse_line(line).expect("a command").command else {
            panic!("{line}")
        };
        assert_eq!(args.check_usage().is_ok(), is_valid, "{line}");
    }
    assert!(parsed("conflict list --volume v").contains("volume: Some(\"v\")"));
}

fn assert_same(usual: &str, other: &str) {
    let parsed =
        |line: &str| format!("{:?}", parse_line(line).unwrap_or_else(|error| panic!("{line}: {error}")));
    assert_eq!(parsed(other), parsed(usual));
}

#[test]
fn connection_flags_may_precede_the_command() {
    assert_same("status -n storage", "-n storage status");
    assert_same("status -n status --context c", "-nstatus --context=c status");
    assert_same("volume list --kubeconfig k -n s", "--kubeconfig k --namespace s volume list");
    assert_same("metadata backup f --data d", "--data d metadata backup f");
    assert_same("quota list --in v --data d", "--data=d quota list --volume v");
    for bad in ["-n", "-n status", "-n s sync dir", "-n s unknown", "--data d up --mount m"] {
        assert!(parse_line(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_boolean_option_works_with_and_without_a_value() {
    assert_same("volume create v --dedupe", "volume create v --dedupe true");
    assert_same("volume create v --dedupe", "volume create --dedupe=yes v");
    assert_same("volume create v", "volume create --dedupe false v");
    assert_same("volume set v --dedupe true", "volume set --dedupe v");
    assert_same("policy set v --dedupe true --wait", "policy set v --dedupe --wait");
    // As released, the word after the switch can be the volume's name.
    assert_same("volume create off --dedupe", "volume create --dedupe off");
    for bad in ["volume set v --dedupe maybe", "volume create v --dedupe=maybe"] {
        assert!(parse_line(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_new_snapshot_is_named_like_an_existing_one_or_as_released() {
    let read = |line: &str| {
        let words: Vec<String> = line.split(' ').map(String::from).collect();
        let (name, volumes) = SnapshotName::to_create(&words[0], &words[1..]).ok()?;
        Some(format!("{name} of {}", volumes.join(" ")))
    };
    assert_eq!(read("shop/db@one").as_deref(), Some("one of shop/db"));
    for same in ["a@one b@one", "one a b"] {
        assert_eq!(read(same).as_deref(), Some("one of a b"));
    }
    for bad in ["one", "a@", "@one", "a@one b@two", "a@one b", "one a@one"] {
        assert_eq!(read(bad), None, "{bad}");
    }
}

#[test]
fn a_bucket_needs_one_kind_of_credentials() {
    for (flags, is_valid) in [
        ("", false),
        ("--s3-credentials=c", true),
        ("--s3-web-identity", true),
        ("--s3-credentials=c --s3-web-identity", false),
    ] {
        let line = format!("holdfast bucket check --bucket=s3://b {flags}");
        assert_eq!(Args::try_parse_from(line.split_whitespace()).is_ok(), is_valid, "{flags}");
    }
}

#[test]
fn other_spellings_of_a_value_mean_the_same() {
    let parsed = |command: &str, value: &str| {
        let words = ["holdfast"].into_iter().chain(command.split(' ')).chain([value]);
        format!("{:?}", Args::try_parse_from(words).unwrap_or_else(|error| panic!("{value}: {error}")))
    };
    let serve = "metadata serve --data=d --certs=c --listen=127.0.0.1:1 --backup-dir=b";
    for (command, usual, other) in [
        ("up --data=d --mount=m --redundancy", "replica:2", "Replica: 2"),
        ("up --data=d --mount=m --scrub-days", "14", "2 weeks"),
        ("up --data=d --mount=m --certs=c --metadata", "a:1,b:2", "a:1, b:2"),
        (&format!("{serve} --backup-minutes"), "120", "2h"),
        ("cert create d --ca=c --node=n --role", "agent", "Agent"),
        ("cert create d --ca=c --node=n --role=agent --days", "730", "2y"),
        ("quota set d --bytes", "none", "Unlimited"),
        ("job limit", "2MiB", "2 mib/sec"),
        ("scrub set --period", "default", " Default"),
    ] {
        assert_eq!(parsed(command, other), parsed(command, usual));
    }
}

#[test]
fn a_size_without_a_unit_is_refused_with_the_right_spelling() {
    for command in ["up", "agent"] {
        for flag in ["--capacity", "--memory"] {
            let line = format!("holdfast {command} {flag}=500");
            let error = Args::try_parse_from(line.split(' ')).expect_err(&line).to_string();
            assert!(error.contains("write 500MiB or 500GiB"), "{error}");
        }
    }
}
