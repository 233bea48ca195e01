//! Object Lock, as MinIO enforces it.

use std::path::Path;

use anyhow::ensure;
use status::volume_backup::Verified;

use super::{Backups, DEADLINE, Machine, POLL, STAGE, fill};
use crate::harness::s3::{Client, S3, Version};
use crate::system::{Run, Tally};

/// The bucket that has Object Lock.
const LOCKED: &str = "locked";

type Test = (&'static str, fn(&Path, &S3, &Client, Machine) -> anyhow::Result<()>);

const TESTS: [Test; 2] = [
    ("all backups restore after every object is overwritten and deleted", overwrite_and_delete),
    ("the locks of a kept backup are renewed", renew),
];

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (number, (title, test)) in TESTS.into_iter().enumerate() {
        tally.test(STAGE, title, || {
            let dir = run.scratch(&format!("lock-{number}"))?;
            let s3 = S3::on_minio(&dir.join("s3"))?;
            let client = s3.client(LOCKED)?;
            client.create_with_object_lock()?;
            test(&dir, &s3, &client, Machine::start(&dir.join("old"), "256MiB")?)
        });
    }
    Ok(())
}

/// Creates the plan `main` with a locked target. Returns the target's backups.
fn plan(s3: &S3, machine: &Machine, lock: &str) -> anyhow::Result<Backups> {
    let vault = Backups::at(s3, LOCKED, "vault")?;
    let flags = Backups([vault.0.clone(), vec![format!("--lock={lock}")]].concat());
    machine.backups.plan("main", &flags, "default").map(|()| vault)
}

/// The versions that backups need.
fn needed(client: &Client) -> anyhow::Result<Vec<Version>> {
    let parts = ["vault/holdfast-backups", "vault/backups/", "vault/packs/"];
    let mut versions = client.versions()?;
    versions.retain(|version| parts.iter().any(|part| version.key.starts_with(part)));
    ensure!(versions.len() >= 6, "void: the bucket has only {versions:?}");
    Ok(versions)
}

/// Requires that `verify --full` reports the attack, and no damage.
fn is_hidden_and_whole(vault: &Backups, id: &str) -> anyhow::Result<()> {
    let output = vault.fails(&format!("verify {id} --full --json"), "deleted or overwritten")?;
    let found: Verified = serde_json::from_slice(&output.stdout)?;
    ensure!(
        found.hidden_objects > 0 && found.damaged_backups.is_empty() && found.unread_bytes == 0,
        "{found:?}"
    );
    Ok(())
}

fn overwrite_and_delete(dir: &Path, s3: &S3, client: &Client, machine: Machine) -> anyhow::Result<()> {
    let unlocked = Backups::vault(s3)?.0.join(" ");
    machine.backups.fails(&format!("target add plain --lock 1d {unlocked}"), "no Object Lock")?;
    let (vault, mut taken) = (plan(s3, &machine, "1d")?, Vec::new());
    for (seed, name) in (0..).zip(["a", "b", "c"]) {
        let files = fill(machine.mount(), name, 3, seed)?;
        taken.push((name, machine.backups.now("main")?, files));
    }
    // The cluster's own command cannot remove a locked backup either.
    machine.backups.run(&format!("delete {} --yes", taken[0].1))?;
    machine.destroy()?;

    let (before, all) = (needed(client)?, client.versions()?);
    for Version { key, id, .. } in &all {
        client.send("DELETE", &format!("{key}?versionId={id}"), &[])?;
        client.expect("PUT", key, &["--data-binary", "overwritten"])?;
        ensure!(client.expect("GET", key, &[])? == "overwritten", "void: {key} was not overwritten");
    }
    is_hidden_and_whole(&vault, &taken[2].1)?;
    for Version { key, .. } in &all {
        client.expect("DELETE", key, &[])?;
        ensure!(client.send("GET", key, &[])?.0 == 404, "void: {key} was not deleted");
    }
    let after = client.versions()?;
    ensure!(
        before.iter().all(|version| after.contains(version)),
        "a version had no lock: {before:?}, then {after:?}"
    );

    let (new, listed) = (Machine::start(&dir.join("new"), "256MiB")?, vault.run("list --all")?);
    new.backups.run(&format!("target add old --read-only {}", vault.0.join(" ")))?;
    for (name, id, _) in &taken {
        ensure!(listed.contains(id), "{id} is missing from {listed}");
        is_hidden_and_whole(&vault, id)?;
        new.backups.run(&format!("restore {id} --as {name}"))?;
    }
    new.end_with(&Vec::from_iter(taken.iter().map(|(name, _, files)| (*name, files))))
}

fn renew(_: &Path, s3: &S3, client: &Client, machine: Machine) -> anyhow::Result<()> {
    plan(s3, &machine, "1min")?;
    fill(machine.mount(), "a", 1, 0)?;
    machine.backups.now("main")?;
    let versions = needed(client)?;
    let first = versions.iter().map(|version| client.locked_until(version)).collect::<Result<Vec<_>, _>>()?;
    for (version, first) in versions.iter().zip(first) {
        let what = format!("renewed the lock of {}", version.key);
        POLL.until(DEADLINE, &what, || Ok(client.locked_until(version)? > first))?;
    }
    Ok(())
}
