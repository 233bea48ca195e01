//! One writer for a prefix: copies, restores, takeovers and the recovery key.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use random::content;
use rustix::process::Signal;
use serde_json::Value;
use tooling::{shell, tree};

use super::{BACKGROUND_MAX, MIB, Test, await_heat, catch_up, has, with_bucket, with_volume, write_synced};
use crate::harness::s3::S3;
use crate::harness::served::{Served, Up};
use crate::harness::wait::until;
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

const TESTS: &[Test] = &[
    ("a copy of a machine is refused, and stays refused while the original restarts", copy),
    ("a second restore has a history of its own", two_restores),
    ("a rebuild asks a running owner first, and can be undone", undo),
    ("another recovery key is refused until the change is confirmed", change_key),
];

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    super::run_each(run, tally, TESTS, false)
}

/// A machine with an `s3-only` volume, whose file `first` is only in the bucket.
fn machine(dir: &Path, s3: &S3) -> anyhow::Result<(Up, Served)> {
    let mut up = with_bucket(dir, s3)?;
    let (served, mount) = with_volume(&mut up, "--tier s3-only --compression none")?;
    write_synced(&mount.join("first"), &content(1, MIB))?;
    await_heat(|line| up.ask(line), "offloaded_bytes", MIB)?;
    catch_up(&served)?;
    Ok((up, served))
}

/// Another machine with the same bucket, which has no data directory yet.
fn other_machine(dir: &Path, s3: &S3) -> anyhow::Result<Up> {
    fs::create_dir_all(dir.join("other"))?;
    let mut up = with_bucket(&dir.join("other"), s3)?;
    up.also_mount("data")?;
    Ok(up)
}

fn await_refusal(served: &Served, way_out: &str) -> anyhow::Result<()> {
    let is_refused = |status: &Value| Ok(status["bucket"]["state"] == "refused");
    let status = served.status_until(BACKGROUND_MAX, "refused", is_refused)?;
    ensure!(status["why"].as_str().is_some_and(|why| why.contains(way_out)), "{status}");
    Ok(())
}

/// Runs a command without a terminal, and returns all that it prints.
fn script(words: &str, flags: &[String]) -> anyhow::Result<String> {
    let mut command = Command::new(tree::holdfast());
    let output = command.args(words.split(' ')).args(flags).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{words} failed: {}", shell::printed(&output));
    Ok(shell::printed(&output))
}

fn data_of(up: &Up) -> String {
    format!("--data={}", up.data.display())
}

fn rebuild(words: &str, s3: &S3) -> anyhow::Result<String> {
    let (mut flags, key) = s3.flags()?;
    flags.push(key);
    script(&format!("rebuild {words}"), &flags)
}

/// Rebuilds from the stopped owner, and returns the names in the volume.
fn rebuilt_names(dir: &Path, s3: &S3) -> anyhow::Result<Vec<String>> {
    let up = other_machine(&dir.join("last"), s3)?;
    rebuild(&data_of(&up), s3)?;
    let (served, mount) = (up.start()?, dir.join("last/other/data"));
    has(&mount.join("first"), &content(1, MIB))?;
    let mut names: Vec<_> = fs::read_dir(mount)?
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    served.stop()?;
    Ok(names)
}

fn copy(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let ((up, served), other) = (machine(dir, s3)?, other_machine(dir, s3)?);
    // The pause makes the copy consistent, like a snapshot of a virtual machine.
    let engine = served.engine()?;
    engine.freeze(BACKGROUND_MAX)?;
    let copied =
        shell::read(Command::new("cp").args(["-a", "--sparse=always"]).arg(&up.data).arg(&other.data));
    engine.signal(Signal::CONT);
    copied?;
    let copy = other.start()?;
    await_refusal(&copy, "bucket take-over")?;
    write_synced(&dir.join("other/data/test"), &content(2, MIB))?;

    served.stop()?;
    copy.stop()?;
    let copy = other.start()?;
    await_refusal(&copy, "bucket take-over")?;
    let served = up.start()?;
    write_synced(&dir.join("data/real"), &content(3, MIB))?;
    await_heat(|line| up.ask(line), "offloaded_bytes", 2 * MIB)?;
    catch_up(&served)?;
    has(&dir.join("data/real"), &content(3, MIB))?;
    copy.stop()?;
    served.stop()?;
    ensure!(rebuilt_names(dir, s3)? == ["first", "real"]);
    Ok(())
}

fn two_restores(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (up, mut served) = machine(dir, s3)?;
    let backup = dir.join("backup");
    up.ask(&format!("metadata backup {}", backup.display()))?;
    for names in [&["wrong-1", "wrong-2", "wrong-3"][..], &["right"]] {
        served.stop()?;
        up.ask(&format!("metadata restore {}", backup.display()))?;
        served = up.start()?;
        for name in names {
            write_synced(&dir.join("data").join(name), b"small")?;
            catch_up(&served)?;
        }
    }
    served.stop()?;
    let served = up.start()?;
    catch_up(&served)?;
    served.stop()?;
    ensure!(rebuilt_names(dir, s3)? == ["first", "right"]);
    Ok(())
}

fn undo(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let ((up, served), other) = (machine(dir, s3)?, other_machine(dir, s3)?);
    refused(up.ask("bucket take-over --yes"), "nothing to take over")?;
    refused(rebuild(&data_of(&other), s3), "is running")?;
    rebuild(&format!("--yes {}", data_of(&other)), s3)?;
    await_refusal(&served, "bucket take-over")?;
    write_synced(&dir.join("data/later"), &content(2, MIB))?;

    let usurper = other.start()?;
    fs::remove_file(dir.join("other/data/first"))?;
    write_synced(&dir.join("other/data/discarded"), &content(3, MIB))?;
    catch_up(&usurper)?;

    refused(script("bucket take-over", &[data_of(&up)]), "add --yes")?;
    refused(up.ask("bucket change-key --yes"), "another reason")?;
    up.ask("bucket take-over --yes")?;
    await_heat(|line| up.ask(line), "offloaded_bytes", 2 * MIB)?;
    catch_up(&served)?;
    await_refusal(&usurper, "has taken it over")?;
    up.ask("fsck")?;
    usurper.stop()?;
    served.stop()?;
    ensure!(rebuilt_names(dir, s3)? == ["first", "later"]);
    Ok(())
}

fn change_key(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (old, served) = machine(dir, s3)?;
    refused(old.ask("bucket change-key --yes"), "first restart it with the new key")?;
    served.stop()?;
    fs::write(dir.join("new.key"), "n".repeat(32))?;
    let (mut new, new_key) = (old.clone(), format!("--recovery-key={}", dir.join("new.key").display()));
    new.args.retain(|arg| !arg.starts_with("--recovery-key"));
    new.args.push(new_key.clone());

    let served = new.start()?;
    await_refusal(&served, "bucket change-key")?;
    rebuild("--rehearse", s3)?;
    new.ask("bucket change-key --yes")?;
    let flags = [s3.flags()?.0, vec![new_key]].concat();
    until(BACKGROUND_MAX, "a rehearsal with the new key and no warning", || {
        Ok(script("rebuild --rehearse", &flags).is_ok_and(|said| !said.contains("warning")))
    })?;
    refused(rebuild("--rehearse", s3), "recovery key")?;
    served.stop()?;

    let served = old.start()?;
    await_refusal(&served, "bucket change-key")?;
    served.stop()?;
    let served = new.start()?;
    has(&dir.join("data/first"), &content(1, MIB))?;
    catch_up(&served)?;
    served.stop().map(drop)
}
