//! A bucket that loses objects: what a rebuild brings back, and what the leader notices and replaces.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use codec::RecoveryKey;
use random::content;
use serde_json::Value;
use tooling::{shell, tree};

use super::{
    BACKGROUND_MAX, MIB, Test, await_heat, catch_up, garbage, has, holdfast, run_each, stuck, with_bucket,
    with_volume, write_synced,
};
use crate::harness::s3::{Fault, RECOVERY_KEY, S3};
use crate::harness::served::{Served, Up, number};
use crate::harness::wait::{self, until};
use crate::system::{Run, Tally};

const TESTS: &[Test] = &[
    ("without any one object, a rebuild works or names exactly the lost files", rebuild_without_each),
    ("the leader notices the loss of each object, and replaces what it can", leader_without_each),
    ("fsck finds a lost blob before the leader does", fsck_looks),
    ("an older recovery point replaces an unreadable one only on request", allow_older),
    ("deleted files make room in a full bucket", garbage::full),
    ("a denied deletion holds up no other", garbage::denied),
    ("a job proceeds while data waits to return from an unavailable bucket", stuck::jobs_proceed),
];

/// The files of the prefix, each with its volume. `data` is mirrored, and only the bucket has the data of `default`.
const FILES: [(&str, &str); 4] = [("data", "a"), ("data", "b"), ("default", "c"), ("default", "d")];

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    run_each(run, tally, TESTS, false)
}

/// A machine with a small prefix.
struct Small {
    up: Up,
    mirrored: PathBuf,
    prefix: PathBuf,
    /// The flags of the bucket, and the one of the key.
    flags: Vec<String>,
    /// The blob of each of [`FILES`].
    blobs: Vec<PathBuf>,
}

impl Small {
    fn start(dir: &Path, s3: &S3) -> anyhow::Result<(Small, Served)> {
        let mut up = with_bucket(dir, s3)?;
        set_rpo(&mut up, 2);
        let (served, mirrored) = with_volume(&mut up, "--tier mirror")?;
        up.ask("policy set default --tier s3-only")?;
        let (mut flags, key) = s3.flags()?;
        flags.push(key);
        let mut small = Small { up, mirrored, prefix: s3.prefix(), flags, blobs: Vec::new() };
        for index in 0..FILES.len() {
            write_synced(&small.path(index), &content(index as u64, MIB))?;
            small.blobs.push(await_new_blob(s3, &small.blobs)?);
        }
        let heat = |_: &str| small.up.ask("heat default --json");
        await_heat(heat, "offloaded_bytes", 2 * MIB)?;
        catch_up(&served)?;
        await_state(&served, "current")?;
        Ok((small, served))
    }

    fn path(&self, index: usize) -> PathBuf {
        let (volume, name) = FILES[index];
        if volume == "data" { &self.mirrored } else { &self.up.mount }.join(name)
    }

    fn objects(&self) -> anyhow::Result<Vec<PathBuf>> {
        let (mut objects, mut pending) = (Vec::new(), vec![self.prefix.clone()]);
        while let Some(path) = pending.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
                Err(_) => objects.push(path),
            }
        }
        objects.sort();
        ensure!(objects.len() > 10, "too few objects: {objects:?}");
        Ok(objects)
    }

    fn root(&self, slot: usize) -> PathBuf {
        self.prefix.join(format!("root/{slot}"))
    }

    /// The number of the recovery point in a root, and the objects with metadata that it names.
    fn read_root(&self, slot: usize) -> anyhow::Result<(u64, BTreeSet<PathBuf>)> {
        let key = RecoveryKey::new(RECOVERY_KEY).context("the key")?;
        let root = key.open("root", fs::read(self.root(slot))?).context("a root does not open")?;
        let root: Value = serde_json::from_slice(&root)?;
        let cluster = self.prefix.join(root["cluster"].as_str().context("no cluster")?);
        let ids =
            ["base", "changes", "copies"].into_iter().filter_map(|list| root[list].as_array()).flatten();
        let named = ids.filter_map(Value::as_u64).map(|id| cluster.join(types::ObjectId(id).to_string()));
        Ok((number(&root, "/cut")?, named.collect()))
    }

    /// The objects with metadata that any root names.
    fn named(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let roots = (0..4).map(|slot| self.read_root(slot)).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(roots.into_iter().flat_map(|(_, named)| named).collect())
    }

    /// A rehearsal must list exactly the files with these indexes, and fail only if there are any.
    fn rehearse(&self, lost: &[usize]) -> anyhow::Result<()> {
        let (is_ok, outcome) = json(&["rebuild", "--rehearse"], &self.flags)?;
        let volumes = outcome["volumes"].as_array().context("no volumes")?;
        let used: u64 = volumes.iter().filter_map(|volume| volume["used_bytes"].as_u64()).sum();
        ensure!(used >= (FILES.len() * MIB) as u64, "the recovery point lacks files: {outcome}");
        ensure!(is_ok == lost.is_empty(), "wrong exit code: {outcome}");
        lists(&outcome, lost)
    }

    fn fsck(&self, flags: &[String]) -> anyhow::Result<(bool, Value)> {
        json(&["fsck", "--data", &self.up.data.to_string_lossy()], flags)
    }
}

pub(super) fn set_rpo(up: &mut Up, seconds: u32) {
    up.args
        .iter_mut()
        .filter(|arg| arg.starts_with("--rpo-seconds="))
        .for_each(|arg| *arg = format!("--rpo-seconds={seconds}"));
}

pub(super) fn await_new_blob(s3: &S3, known: &[PathBuf]) -> anyhow::Result<PathBuf> {
    wait::pausing(std::time::Duration::from_millis(100)).until_some(BACKGROUND_MAX, "a new blob", || {
        Ok(s3.blobs()?.into_iter().find(|blob| !known.contains(blob)))
    })
}

/// Whether a command has succeeded, and its JSON.
fn json(words: &[&str], flags: &[String]) -> anyhow::Result<(bool, Value)> {
    let output = Command::new(tree::holdfast()).args(words).arg("--json").args(flags).output()?;
    let parsed = serde_json::from_slice(&output.stdout);
    Ok((
        output.status.success(),
        parsed.with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?,
    ))
}

/// The result of a check must list exactly the files with these indexes as lost.
fn lists(result: &Value, lost: &[usize]) -> anyhow::Result<()> {
    let describe = |file: &Value| format!("{} {} {}", file["volume"], file["path"], file["fault"]);
    let listed: Vec<String> = result["files"].as_array().context("no files")?.iter().map(describe).collect();
    let expected: Vec<String> =
        lost.iter().map(|index| format!(r#""{}" "/{}" "lost""#, FILES[*index].0, FILES[*index].1)).collect();
    ensure!(listed == expected, "{listed:?} instead of {expected:?}: {result}");
    Ok(())
}

fn await_state(served: &Served, state: &str) -> anyhow::Result<Value> {
    served.status_until(BACKGROUND_MAX, state, |status| Ok(status["bucket"]["state"] == state))
}

/// Damages the prefix, and waits until the status has counted so many lost objects.
fn lose(served: &Served, count: u64, damage: impl FnOnce() -> std::io::Result<()>) -> anyhow::Result<()> {
    const LOST: &str = "/bucket/lost_objects";
    let before = number(&served.status()?, LOST)?;
    damage()?;
    served
        .status_until(BACKGROUND_MAX, "the loss", |status| Ok(number(status, LOST)? >= before + count))
        .map(drop)
}

fn rebuild_without_each(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (small, served) = Small::start(dir, s3)?;
    served.stop()?;
    let objects = small.objects()?;
    for object in &objects {
        let bytes = fs::read(object)?;
        fs::remove_file(object)?;
        let lost = Vec::from_iter(small.blobs.iter().position(|blob| blob == object));
        small.rehearse(&lost).with_context(|| format!("without {}", object.display()))?;
        fs::write(object, bytes)?;
    }
    println!("bucket: rehearsed without each of {} objects", objects.len());

    // The blob keeps its size and its footer, so only the checksums show this.
    for index in [1, 2] {
        let (blob, intact) = (&small.blobs[index], fs::read(&small.blobs[index])?);
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        fs::write(blob, flipped)?;
        small.rehearse(&[index]).context("with a flipped bit")?;
        fs::write(blob, intact)?;
    }

    // A rehearsal mounts nothing, so one real rebuild lacks an object of each kind.
    let metadata = small.named()?.pop_first().context("no metadata")?;
    [&metadata, &small.root(0), &small.blobs[0]].into_iter().try_for_each(fs::remove_file)?;
    fs::remove_dir_all(&small.up.data)?;
    let (_, outcome) = json(&["rebuild", "--yes", "--data", &small.up.data.to_string_lossy()], &small.flags)?;
    lists(&outcome, &[0])?;
    let served = small.up.start()?;
    (1..FILES.len()).try_for_each(|index| has(&small.path(index), &content(index as u64, MIB)))?;
    ensure!(fs::read(small.path(0)).is_err(), "the lost file can be read");
    await_state(&served, "damaged")?;
    fs::remove_file(small.path(0))?;
    await_state(&served, "current")?;
    served.stop().map(drop)
}

fn leader_without_each(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (small, served) = Small::start(dir, s3)?;
    let heals = |object: &Path, count, damage: &dyn Fn() -> std::io::Result<()>| {
        let healed = lose(&served, count, damage).and_then(|()| await_state(&served, "current"));
        healed.and_then(|_| small.rehearse(&[])).with_context(|| format!("without {}", object.display()))
    };
    let rewritten = small
        .named()?
        .into_iter()
        .chain([small.prefix.join("owner")])
        .chain((0..4).map(|slot| small.root(slot)));
    let mut count = 0;
    for object in rewritten {
        heals(&object, 1, &|| fs::remove_file(&object))?;
        until(BACKGROUND_MAX, "the object written again", || Ok(object.exists()))?;
        count += 1;
    }
    println!("bucket: the leader has replaced each of {count} objects");

    // Only a read of the whole object shows this.
    let object = small.named()?.pop_first().context("no metadata")?;
    let mut bytes = fs::read(&object)?;
    bytes.last_mut().into_iter().for_each(|last| *last ^= 1);
    heals(&object, 1, &|| fs::write(&object, &bytes))?;
    let all = small.named()?;
    heals(Path::new("any metadata"), 1, &|| all.iter().try_for_each(fs::remove_file))?;

    heals(&small.blobs[0], 1, &|| fs::remove_file(&small.blobs[0]))?;
    // All its extents can still be read, so nothing but the end of the blob shows the damage.
    let cut_short = || {
        let file = fs::File::options().write(true).open(&small.blobs[1])?;
        file.set_len(file.metadata()?.len() - 1)
    };
    heals(&small.blobs[1], 1, &cut_short)?;

    for index in [2, 3] {
        let (blob, name) = (&small.blobs[index], format!("/{}", FILES[index].1));
        let bytes = fs::read(blob)?;
        lose(&served, 1, || fs::remove_file(blob))?;
        await_state(&served, "damaged")?;
        until(BACKGROUND_MAX, "the file in the status", || {
            Ok(small.up.ask("status")?.contains(&format!("damaged: volume default: {name}")))
        })?;
        let (_, doctor) = json(&["doctor", "--data", &small.up.data.to_string_lossy()], &[])?;
        ensure!(doctor.to_string().contains(&format!("among the files: {name}")), "{doctor}");
        lists(&small.fsck(&[])?.1, &[index])?;
        small.rehearse(&[index])?;
        match index {
            2 => fs::write(blob, bytes)?,
            _ => fs::remove_file(small.path(index))?,
        }
        await_state(&served, "current")?;
    }
    (0..3).try_for_each(|index| has(&small.path(index), &content(index as u64, MIB)))?;
    served.stop()?;
    small.up.fsck()
}

fn fsck_looks(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (mut small, served) = Small::start(dir, s3)?;
    served.stop()?;
    // The leader's second round is an hour away.
    set_rpo(&mut small.up, 3_600);
    let served = small.up.start()?;
    await_state(&served, "current")?;
    let (is_ok, before) = small.fsck(&[])?;
    ensure!(is_ok && before["is_bucket_checked"] == true, "{before}");
    fs::remove_file(&small.blobs[2])?;
    let (is_ok, after) = small.fsck(&[])?;
    ensure!(!is_ok, "{after}");
    lists(&after, &[2])?;
    await_state(&served, "damaged")?;
    served.stop()?;

    let data = format!("fsck --data {}", small.up.data.display());
    let blind = holdfast(&data, &[])?;
    ensure!(blind.contains("that only the bucket has") && !blind.contains("clean"), "{blind}");
    let store = &small.flags[..small.flags.len() - 1];
    let (is_ok, offline) = small.fsck(store)?;
    ensure!(!is_ok, "{offline}");
    lists(&offline, &[2])?;
    let elsewhere: Vec<String> = store.iter().map(|flag| flag.replace("/prefix", "/other")).collect();
    crate::system::volumes::refused(holdfast(&data, &elsewhere), "does not belong to cluster")?;
    Ok(())
}

fn allow_older(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let (small, served) = Small::start(dir, s3)?;
    served.stop()?;
    let mut roots = (0..4).map(|slot| small.read_root(slot)).collect::<anyhow::Result<Vec<_>>>()?;
    roots.sort();
    let only_in_newest: Vec<PathBuf> = roots[3].1.difference(&roots[0].1).cloned().collect();
    ensure!(!only_in_newest.is_empty(), "all roots name the same objects");
    s3.set_fault(Some(Fault::Broken(only_in_newest.leak())));
    crate::system::volumes::refused(holdfast("rebuild --rehearse", &small.flags), "add --allow-older")?;
    let mut command = Command::new(tree::holdfast());
    let output = command.args(["rebuild", "--rehearse", "--allow-older"]).args(&small.flags).output()?;
    let said = shell::printed(&output);
    ensure!(output.status.success() && said.contains("warning: skipping the recovery point"), "{said}");
    Ok(())
}
