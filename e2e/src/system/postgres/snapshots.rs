//! PostgreSQL with its data and its WAL on two volumes: it recovers from each group snapshot that was taken under load.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::Random;
use tooling::shell;

use super::clients::Clients;
use super::server::Server;
use super::{CAPACITY, ENOUGH_WITHIN, Place, TOLD_MIN};
use crate::harness::served::Up;
use crate::system::{Run, Tally};

/// The longest pause between two snapshots.
const PAUSE_MAX_MS: u64 = 1_500;

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("postgres", "it recovers from each group snapshot", || recover(run, run.size(2, 20, 100)));
    Ok(())
}

fn recover(run: &Run, count: u64) -> anyhow::Result<()> {
    let (scratch, place) = (run.scratch("postgres-snapshots")?, Place::new("snapshots")?);
    let unmounted = Up { mount: place.mount(), ..Up::in_folder(&scratch, CAPACITY) };
    let mut up = unmounted.clone();
    let (base, wal) = (up.also_mount("base")?, up.also_mount("wal")?);
    let served = up.start()?;
    let mut server = Server::new(&place.0, &base.join("postgres"), &scratch)?;
    let (link, target) = (base.join("postgres/pg_wal"), wal.join("pg_wal"));
    shell::run(Command::new("mv").arg(&link).arg(&target))?;
    symlink(target, link)?;
    server.start()?;
    let mut clients = Clients::new(&server, &scratch, 2)?;
    let (running, mut random, mut told) = (clients.start(&server)?, Random::new(run.seed), Vec::new());
    running.wait(TOLD_MIN, ENOUGH_WITHIN)?;
    for number in 0..count {
        std::thread::sleep(Duration::from_millis(random.below(PAUSE_MAX_MS)));
        told.push(running.told());
        up.ask(&format!("snapshot create s{number} base wal"))?;
    }
    running.begin();
    server.kill()?;
    clients.finish(running)?;
    ensure!(told.first() < told.last(), "void: nothing was committed between the snapshots");
    for (number, volume) in (0..count).flat_map(|number| [(number, "base"), (number, "wal")]) {
        up.ask(&format!("volume clone {volume}@s{number} {volume}-{number}"))?;
    }
    served.stop()?;
    for (number, told) in told.into_iter().enumerate() {
        let mut up = unmounted.clone();
        up.args.extend(
            [("base", &base), ("wal", &wal)]
                .map(|(volume, dir)| format!("--mount={volume}-{number}={}", dir.display())),
        );
        let served = up.start()?;
        ensure!(
            fs::exists(base.join("postgres/postmaster.pid"))?,
            "void: the server was not running in snapshot {number}"
        );
        server.start().with_context(|| format!("recover from snapshot {number}"))?;
        let transactions =
            Clients::check_consistency(&server).with_context(|| format!("check snapshot {number}"))?;
        let found: u64 = server.ask("SELECT count(*) FROM told")?.parse()?;
        ensure!(
            found >= told,
            "snapshot {number} has {found} of the {told} commits that had returned before it"
        );
        println!(
            "postgres: snapshot {number} recovered with {transactions} transactions; sums and indexes right"
        );
        server.stop()?;
        served.stop()?;
    }
    unmounted.fsck()
}
