//! PostgreSQL with its data and its WAL on two encrypted volumes. It is backed up under load, and restored on a new machine with
//! another master key. The commands are those of the manual.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::shell;

use super::clients::Clients;
use super::server::Server;
use super::{CAPACITY, ENOUGH_WITHIN, Place, TOLD_MIN};
use crate::harness::s3::S3;
use crate::harness::served::{self, Up};
use crate::harness::wait::until;
use crate::system::volume_backups::manual::Reader;
use crate::system::{Run, Tally};

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("postgres", "it starts from a backup under load on a new machine", || restore(run));
    Ok(())
}

/// A new machine in `dir`, whose master key repeats a letter.
fn machine(dir: &Path, place: &Place, letter: &str) -> anyhow::Result<Up> {
    fs::create_dir(dir)?;
    fs::write(dir.join("keys"), format!("1:{}", letter.repeat(32)))?;
    let mut up = Up { mount: place.mount(), ..Up::in_folder(dir, CAPACITY) };
    up.args.push(format!("--key-file={}", dir.join("keys").display()));
    Ok(up)
}

fn restore(run: &Run) -> anyhow::Result<()> {
    let (scratch, place) = (run.scratch("postgres-backups")?, Place::new("backups")?);
    let s3 = S3::on_minio(&scratch.join("s3"))?;
    let reader = Reader::new(&scratch, &s3)?;
    let [key, target, plan, now, _] = &reader.steps;

    let mut up = machine(&scratch.join("old"), &place, "k")?;
    let served = up.start()?;
    for volume in ["base", "wal"] {
        up.ask(&format!("volume create {volume} --encryption aes-256-gcm"))?;
    }
    served.stop()?;
    let (base, wal) = (up.also_mount("base")?, up.also_mount("wal")?);
    let served = up.start()?;
    let mut server = Server::new(&place.0, &base.join("postgres"), &scratch)?;
    let (link, moved) = (base.join("postgres/pg_wal"), wal.join("pg_wal"));
    shell::run(Command::new("mv").arg(&link).arg(&moved))?;
    symlink(moved, link)?;
    server.start()?;
    let mut clients = Clients::new(&server, &scratch, run.count(1, 10))?;
    let running = clients.start(&server)?;
    running.wait(TOLD_MIN, ENOUGH_WITHIN)?;
    let plan = plan.replace("--volume default", "--volume base --volume wal");
    reader.run(&[key.as_str(), target, &plan].concat(), &up.data)?;
    let mut told = 0;
    for _ in 0..run.count(2, 10) {
        until(ENOUGH_WITHIN, "committed more", || Ok(running.told() > told + TOLD_MIN))?;
        told = running.told();
        reader.run(now, &up.data)?;
    }
    until(ENOUGH_WITHIN, "committed after the last backup began", || Ok(running.told() > told))?;
    running.begin();
    server.kill()?;
    clients.finish(running)?;
    drop(served);
    [&base, &wal].into_iter().for_each(|mount| served::detach(mount));
    fs::remove_dir_all(scratch.join("old"))?;

    let mut up = machine(&scratch.join("new"), &place, "n")?;
    let served = up.start()?;
    reader.run(target, &up.data)?;
    reader.run(&reader.quoted("holdfast backup restore db@latest")?.replace("db@", "main@"), &up.data)?;
    for volume in ["base", "wal"] {
        let policy = up.ask(&format!("policy get {volume} --json"))?;
        ensure!(policy.contains("aes-256-gcm"), "{volume} is not encrypted: {policy}");
        up.also_mount(volume)?;
    }
    served.stop()?;
    let served = up.start()?;
    ensure!(
        fs::exists(base.join("postgres/postmaster.pid"))?,
        "void: the server was not running in the backup"
    );
    server.start().context("recover from the backup")?;
    let transactions = Clients::check_consistency(&server)?;
    let found: u64 = server.ask("SELECT count(*) FROM told")?.parse()?;
    ensure!(found >= told, "the backup has {found} of the {told} commits that had returned before it");
    println!("postgres: recovered with {transactions} transactions; sums and indexes right");
    server.stop()?;
    served.stop()?;
    up.fsck()
}
