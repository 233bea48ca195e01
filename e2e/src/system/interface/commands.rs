//! The commands and flags of a program, read from its help. Descriptions and the names of values are ignored.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use tooling::shell;

use super::facts::Facts;

/// Collects the commands of the program that users call `name`. `hidden` lists the commands that its help leaves out.
///
/// `programs` are tried in order until one knows the command: a program that forwards to another needs both.
pub fn collect(programs: &[&Path], name: &str, hidden: &[&str]) -> anyhow::Result<Facts> {
    let (mut facts, mut seen) = (Facts::default(), BTreeSet::new());
    let mut pending: Vec<String> = hidden.iter().map(|words| format!(" {words}")).collect();
    pending.push(String::new());
    while let Some(words) = pending.pop() {
        if !seen.insert(words.clone()) {
            continue;
        }
        // The list of commands comes from the last program, which is the one that users run.
        let programs = if words.is_empty() { &programs[programs.len() - 1..] } else { programs };
        for program in programs {
            let output = shell::output(Command::new(program).args(words.split_whitespace()).arg("-h"))?;
            // The comparison reports a command that no longer exists.
            if output.status.success() {
                let help = String::from_utf8_lossy(&output.stdout);
                let subcommands = read_help(&format!("{name}{words}"), &help, &mut facts);
                pending.extend(subcommands.iter().map(|subcommand| format!("{words} {subcommand}")));
                break;
            }
        }
    }
    Ok(facts)
}

/// The subcommands that the help of one command lists.
pub fn subcommands(program: &Path, words: &[&str]) -> anyhow::Result<Vec<String>> {
    let help = shell::read(Command::new(program).args(words).arg("-h"))?;
    Ok(read_help("", &help, &mut Facts::default()))
}

/// Adds the facts in the short help of one command, and returns its subcommands.
fn read_help(command: &str, help: &str, facts: &mut Facts) -> Vec<String> {
    facts.add(command, "exists");
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage: ")).unwrap_or_default();
    let usage: Vec<&str> = usage.split(' ').collect();
    let (mut subcommands, mut position) = (Vec::new(), 0);
    for (heading, entry) in entries(help) {
        let (syntax, description) = entry.split_once("  ").unwrap_or((&entry, ""));
        let words: Vec<&str> = syntax.split([' ', ',']).filter(|word| !word.is_empty()).collect();
        let Some(&first) = words.first() else { continue };
        let name = match words.iter().find(|word| word.starts_with("--")) {
            Some(&flag) => {
                let subject = format!("{command} {flag}");
                let has_value = words.iter().any(|word| word.starts_with(['<', '[']));
                facts.add(&subject, if has_value { "takes a value" } else { "takes no value" });
                if first != flag {
                    facts.add(&subject, format_args!("short form {first}"));
                }
                if usage.contains(&flag) {
                    facts.require(command, flag);
                }
                flag.to_string()
            }
            None if heading == "Arguments:" => {
                position += 1;
                let name = format!("argument {position}");
                facts.add(format_args!("{command} {name}"), "exists");
                if first.ends_with("...") {
                    facts.add(format_args!("{command} {name}"), "repeats");
                }
                if first.starts_with('<') {
                    facts.require(command, &name);
                }
                name
            }
            None => {
                if heading.to_lowercase().ends_with("commands:") && first != "help" {
                    subcommands.push(first.to_string());
                }
                continue;
            }
        };
        read_annotations(&format!("{command} {name}"), description, facts);
    }
    if usage.contains(&"<COMMAND>") {
        facts.require(command, "a subcommand");
    }
    subcommands
}

/// The entries of a help text with their headings. The wrapped lines of an entry are joined.
fn entries(help: &str) -> Vec<(&str, String)> {
    let (mut heading, mut entries) = ("", Vec::<(&str, String)>::new());
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        match (line.len() - text.len(), entries.last_mut()) {
            (0, _) => heading = line,
            _ if heading.starts_with("Example") => {}
            (2, _) => entries.push((heading, text.to_string())),
            (6, _) if text.starts_with("--") => entries.push((heading, text.to_string())),
            (_, Some((_, entry))) => *entry += &format!("  {text}"),
            (_, None) => {}
        }
    }
    entries
}

/// Adds what clap appends to a description in square brackets.
fn read_annotations(subject: &str, description: &str, facts: &mut Facts) {
    let description = description.split_whitespace().collect::<Vec<_>>().join(" ");
    let annotation = |name: &str| Some(description.split_once(&format!("[{name}: "))?.1.split_once(']')?.0);
    // Some descriptions imitate the annotation to explain a default that is computed. That is wording.
    if let Some(default) = annotation("default").filter(|default| !default.contains([' ', ':'])) {
        facts.add(subject, format_args!("default {default}"));
    }
    if let Some((variable, _)) = annotation("env").and_then(|text| text.split_once('=')) {
        facts.add(subject, format_args!("environment variable {variable}"));
    }
    for value in annotation("possible values").into_iter().flat_map(|values| values.split(", ")) {
        facts.add(subject, format_args!("accepts {value}"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Facts, check_edits};
    use super::read_help;

    const HELP: &str = "\
Create a certificate

Usage: tool create [OPTIONS] --ca <DIR> <DIR> [COMMAND]

Commands:
  list  List them
  help  Print this message

Arguments:
  <DIR>   Where it goes
  [NAME]  Its name

Options:
      --ca <DIR>     The CA [env: TOOL_CA=]
      --role <ROLE>  The role [possible values: agent,
                     client]
      --days <DAYS>
          Validity [default: 365]
      --size <SIZE>  Size [default: half of the disk]
  -q, --quiet        Print nothing
";

    #[test]
    fn changes_to_a_command_line_are_told_from_changes_to_its_wording() {
        let collect = |help: &str| {
            let mut facts = Facts::default();
            for subcommand in read_help("create", help, &mut facts) {
                facts.add(subcommand, "exists");
            }
            facts
        };
        let cases = [
            ("  list  List them\n", "", "list: exists"),
            ("--days", "--valid", "create --days: takes a value"),
            ("--quiet ", "--quiet <N>", "create --quiet: takes no value"),
            ("-q, ", "    ", "short form -q"),
            ("365", "30", "default 365"),
            ("client]", "user]", "accepts client"),
            ("TOOL_CA", "CA", "environment variable TOOL_CA"),
            ("[OPTIONS]", "[OPTIONS] --role <ROLE>", "create: requires --role"),
            ("[NAME]", "<NAME>", "create: requires argument 2"),
            ("  [NAME]  Its name\n", "", "argument 2: exists"),
            ("[COMMAND]", "<COMMAND>", "requires a subcommand"),
            ("half of the disk", "50% of it", ""),
            ("<DIR>", "<PATH>", ""),
            ("Options:", "Certificate options:\n      --new  Added", ""),
            ("--ca <DIR> <DIR>", "<DIR>", ""),
        ];
        check_edits(collect, HELP, &cases);
    }
}
