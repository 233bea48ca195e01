//! The command line as a person uses it: the standard verbs, and questions at a real terminal.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::refused;
use crate::harness::served::Up;
use crate::system::{Run, Tally};

/// Runs the tests on one machine.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("volumes", "the standard verbs show and change each object", || verbs(&run.scratch("verbs")?));
    tally.test("volumes", "dangerous commands ask at a terminal, and scripts keep working", || {
        questions(&run.scratch("questions")?)
    });
    Ok(())
}

fn json(up: &Up, line: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&up.ask(&format!("{line} --json"))?)?)
}

/// The field `key` of the first object of a kind.
fn first(up: &Up, kind: &str, key: &str) -> anyhow::Result<String> {
    Ok(json(up, &format!("{kind} list"))?[0][key]
        .as_str()
        .with_context(|| format!("no {kind} is listed"))?
        .to_owned())
}

fn verbs(dir: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(dir, "256MiB");
    let served = up.start()?;
    up.ask("volume create photos")?;
    up.ask("snapshot create default@one photos@one")?;
    ensure!(json(&up, "snapshot show photos@one")?["volume"] == "photos");
    refused(up.ask("snapshot show photos@two"), "does not exist")?;
    for (kind, key) in [("disk", "uuid"), ("session", "id")] {
        let id = first(&up, kind, key)?;
        ensure!(json(&up, &format!("{kind} describe {id}"))?[key] == id.as_str());
        refused(up.ask(&format!("{kind} show missing")), "not found")?;
    }
    up.ask("quota set --volume photos --inodes 77")?;
    ensure!(json(&up, "quota show --in photos")?["limit_inodes"] == 77);
    up.ask("job set --bandwidth-limit 5MiB")?;
    ensure!(up.ask("job limit")?.contains("5.0 MiB/s"));
    served.stop().map(drop)
}

/// Runs a command under script(1), which gives it a terminal, and types one line. Returns whether it succeeded, and its screen.
fn at_terminal(up: &Up, line: &str, answer: &str) -> anyhow::Result<(bool, String)> {
    let mut script = Command::new("script");
    script.args([
        "--quiet",
        "--return",
        "--command",
        &format!("\"$PROGRAM\" {line} --data \"$DATA\""),
        "/dev/null",
    ]);
    script.env("SHELL", "/bin/sh").env("PROGRAM", &up.program).env("DATA", &up.data);
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("start script")?;
    // A command that asks nothing may have ended already.
    _ = writeln!(child.stdin.take().context("no input")?, "{answer}");
    let output = child.wait_with_output()?;
    Ok((output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned()))
}

fn questions(dir: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(dir, "256MiB");
    let served = up.start()?;
    let expect = |line: &str, answer: &str, is_done: bool| {
        let (succeeded, screen) = at_terminal(&up, line, answer)?;
        ensure!(
            succeeded == is_done && screen.contains("canceled") != is_done,
            "{line}, answer {answer:?}: {screen}"
        );
        anyhow::Ok(screen)
    };
    up.ask("volume create photos")?;
    for name in ["asked", "yes", "script"] {
        up.ask(&format!("snapshot create photos@{name}"))?;
    }
    ensure!(expect("snapshot delete photos@asked >/dev/null", "", false)?.contains("cannot be undone"));
    expect("snapshot delete photos@asked --dry-run", "n", true)?;
    expect("snapshot delete photos@asked", "y", true)?;
    expect("snapshot delete photos@yes --yes", "n", true)?;
    up.ask("snapshot delete photos@script")?;
    ensure!(json(&up, "snapshot list")? == Value::Array(Vec::new()), "a snapshot remains");

    let disk = first(&up, "disk", "uuid")?;
    expect(&format!("disk fail {disk}"), "n", false)?;
    expect(&format!("disk fail {disk} --accept-data-loss"), "y", false)?;
    expect(&format!("session evict {}", first(&up, "session", "id")?), "n", false)?;
    expect("metadata release --all", "n", false)?;

    refused(up.ask("volume delete photos"), "add --yes")?;
    expect("volume delete photos", "y", true)?;
    expect("volume purge photos", "y", false)?;
    expect("volume purge photos", "photos", true)?;
    served.stop().map(drop)
}
