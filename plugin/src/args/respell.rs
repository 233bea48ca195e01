//! Rewrites spellings that users expect, but that clap cannot parse, into those that it can.

use std::ffi::OsString;

use clap::Command;
use types::{OptionKind, VOLUME_OPTIONS, spelling};

/// The flags that select a server. Each takes a value.
const CONNECTION_FLAGS: [&str; 5] = ["--data", "--kubeconfig", "--context", "--namespace", "-n"];

/// Moves connection flags from before the command to after it, so that `-n storage status` works as in kubectl.
pub(super) fn move_connection_flags(words: &mut Vec<OsString>, root: &Command) {
    let mut flags = Vec::new();
    while let Some(word) = words.get(1).map(|word| word.to_string_lossy().into_owned()) {
        let name = word.split('=').next().unwrap_or_default();
        let count = if CONNECTION_FLAGS.contains(&word.as_str()) {
            2
        } else if CONNECTION_FLAGS.contains(&name) || word.starts_with("-n") {
            1
        } else {
            break;
        };
        let end = words.len().min(1 + count);
        flags.extend(words.drain(1..end));
    }
    let connects = |command: &Command| {
        command.get_arguments().any(|arg| matches!(arg.get_long(), Some("data" | "kubeconfig")))
    };
    let (mut command, mut at) = (root, 1);
    while !connects(command)
        && let Some(sub) = words.get(at).and_then(|word| command.find_subcommand(word))
    {
        (command, at) = (sub, at + 1);
    }
    // Without a command, the flags are dropped, so that clap shows the help or names the unknown command.
    if at > 1 {
        // These pass their own command line on to a child process, so the flags stay where they are refused.
        let is_passed_on = matches!(words[1].to_str(), Some("up" | "holder" | "engine"));
        let rest = words.split_off(if is_passed_on { 1 } else { at });
        words.extend(flags.into_iter().chain(rest));
    }
}

/// The command line with each boolean volume option in the form that its command declares: a switch in `volume create`, and a flag
/// with a value elsewhere. Use it only if `words` do not parse, because `volume create --dedupe on` creates the volume `on`.
pub(super) fn with_declared_booleans(words: &[OsString]) -> Option<Vec<OsString>> {
    if !words.get(1).is_some_and(|word| word == "volume" || word == "policy") {
        return None;
    }
    let is_switch = |flag: &str| {
        VOLUME_OPTIONS.iter().any(|option| {
            matches!((option.kind, option.default), (OptionKind::Boolean, "false"))
                && flag.strip_prefix("--") == Some(option.flag)
        })
    };
    let verb =
        words.iter().find(|word| ["create", "add", "set"].contains(&word.to_str().unwrap_or_default()))?;
    let (mut respelled, mut rest) = (Vec::new(), words.iter().peekable());
    while let Some(word) = rest.next() {
        let text = word.to_str().unwrap_or_default();
        let (flag, value) = match text.split_once('=') {
            Some((flag, value)) if is_switch(flag) => (flag, spelling::boolean(value)?),
            None if is_switch(text) => {
                let value = rest.peek().and_then(|next| spelling::boolean(next.to_str()?));
                rest.next_if(|_| value.is_some());
                (text, value.unwrap_or(true))
            }
            _ => {
                respelled.push(word.clone());
                continue;
            }
        };
        if verb == "set" {
            respelled.push(format!("{flag}={value}").into());
        } else if value {
            respelled.push(flag.into());
        }
    }
    Some(respelled)
}
