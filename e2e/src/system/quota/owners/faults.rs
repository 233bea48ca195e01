//! User and group quotas in the other modes of shared mounts, and through crashes, clones, rollbacks and restores.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::fchown;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use random::Random;
use tooling::shell;

use super::{BACK_WITHIN, EXCLUSIVE, MIB, Volume, file_of, fill, is_edquot, limits};
use crate::harness::wait::until;
use crate::system::{Run, Tally};

/// The first is always near its limit. The second is far from it, so shared mounts buffer its writes. The third has none.
const USERS: [u32; 3] = [1, 2, 3];

const KILLS: u32 = 5;
const PROGRESS_WITHIN: Duration = Duration::from_secs(180);

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for mode in ["strict", "close-to-open", "uncached"] {
        limits(run, tally, mode)?;
    }
    for mode in [EXCLUSIVE, "cached", "strict"] {
        tally.test("quota", &format!("{mode}: two writers, chown and crashes"), || {
            crashes(&Volume::new(run, "crashes", mode)?, run.seed)
        });
    }
    tally.test("quota", "counting owners continues after kill -9", || {
        killed_while_counting(&Volume::new(run, "counting", EXCLUSIVE)?)
    });
    tally.test("quota", "owner quotas follow clones, rollbacks and restores", || {
        copies(Volume::new(run, "copies", EXCLUSIVE)?)
    });
    Ok(())
}

#[derive(Default, Debug)]
struct Load {
    writes: AtomicU64,
    chowns: AtomicU64,
    refusals: AtomicU64,
    /// Everything is about to be killed, so errors are expected.
    is_ending: AtomicBool,
}

impl Load {
    /// Counts a call, which may only succeed or be refused for quota.
    fn note<T: Default>(&self, result: std::io::Result<T>, successes: &AtomicU64) -> std::io::Result<T> {
        let is_refused = is_edquot(&result);
        (if is_refused { &self.refusals } else { successes }).fetch_add(1, Relaxed);
        if is_refused { Ok(T::default()) } else { result }
    }

    /// Rewrites a file while it changes hands, and checks that it has exactly the accepted bytes.
    fn rewrite(&self, path: &Path, random: &mut Random) -> anyhow::Result<()> {
        let (mut file, mut accepted) = (File::create(path).context("create")?, Vec::<u8>::new());
        for _ in 0..4 {
            self.note(fchown(&file, Some(random.pick(&USERS)), Some(random.pick(&USERS))), &self.chowns)
                .context("chown")?;
            let data = vec![random.below(256) as u8; 4096 * (1 + random.below(24) as usize)];
            let len = self.note(file.write(&data), &self.writes).context("write")?;
            accepted.extend(&data[..len]);
        }
        file.sync_all().context("an accepted write failed later")?;
        ensure!(fs::read(path).context("read")? == accepted, "{} lacks accepted data", path.display());
        if random.percent(5) {
            fs::remove_file(path).context("unlink")?;
            self.note(file.write(&[1; 4096]), &self.writes).context("write without a name")?;
        }
        Ok(())
    }

    fn write(&self, mount: &Path, seed: u64) -> anyhow::Result<()> {
        let mut random = Random::new(seed);
        loop {
            let result = self.rewrite(&mount.join(format!("{seed}-{}", random.below(8))), &mut random);
            if self.is_ending.load(Relaxed) {
                return Ok(());
            }
            result?;
        }
    }

    fn await_progress(&self) -> anyhow::Result<()> {
        let (writes, refusals) = (self.writes.load(Relaxed), self.refusals.load(Relaxed));
        until(PROGRESS_WITHIN, "more writes and refusals", || {
            Ok(self.writes.load(Relaxed) > writes + 30 && self.refusals.load(Relaxed) > refusals)
        })
    }
}

/// Kills engines under load, and at last all processes.
fn crashes(volume: &Volume, seed: u64) -> anyhow::Result<()> {
    let (served, load) = (volume.up.start()?, &Load::default());
    volume.quota("set --user 1 --bytes 512KiB")?;
    volume.quota("set --user 2 --bytes 1GiB")?;
    std::thread::scope(|scope| {
        let writers = [0, 1].map(|at| scope.spawn(move || load.write(&volume.mounts[at], seed ^ at as u64)));
        let kill_engine = |_| load.await_progress().and_then(|()| served.engine()?.kill(BACK_WITHIN));
        let survived = (0..KILLS).try_for_each(kill_engine).and_then(|()| load.await_progress());
        load.is_ending.store(true, Relaxed);
        served.kill()?;
        writers.into_iter().try_for_each(|writer| writer.join().expect("no panic")).and(survived)
    })?;
    volume.up.fsck()?;
    let served = volume.up.start()?;
    volume.equals_find()?;
    let bytes = volume.counted()?.get(&("user".to_string(), 1)).map_or(0, |used| used.0);
    ensure!(bytes <= MIB / 2, "{bytes} bytes are stored under a limit of 512 KiB");
    println!("{KILLS} engines killed: {load:?}");
    served.stop()?;
    volume.up.fsck()
}

fn killed_while_counting(volume: &Volume) -> anyhow::Result<()> {
    let mut served = volume.up.start()?;
    for number in 0..12_000 {
        let dir = volume.mounts[0].join((number / 200).to_string());
        if number % 200 == 0 {
            fs::create_dir(&dir).context("mkdir")?;
        }
        file_of(number % 7, &dir.join(number.to_string()))?.write_all(b"data").context("write")?;
    }
    for _ in 0..10 {
        std::thread::scope(|scope| {
            scope.spawn(|| drop(volume.quota("set --user 1 --inodes 100000")));
            until(PROGRESS_WITHIN, "a first count", || Ok(volume.counted()?.len() > 2))?;
            served.kill()
        })?;
        volume.up.fsck()?;
        let was_counting = shell::read(
            Command::new(&volume.up.program).args(["dump", "--data"]).arg(&volume.up.data).arg("rows"),
        )?
        .contains("ownerQuotas counting");
        served = volume.up.start()?;
        until(PROGRESS_WITHIN, "counted", || Ok(volume.state(1)? == "ok"))?;
        volume.equals_find()?;
        if was_counting {
            served.stop()?;
            return volume.up.fsck();
        }
        volume.quota("remove --user 1")?;
    }
    bail!("every count ended before the kill")
}

fn copies(mut volume: Volume) -> anyhow::Result<()> {
    let without_mounts = volume.up.clone();
    let source = volume.up.also_mount("source")?;
    volume.mounts[0].clone_from(&source);
    let served = volume.up.start()?;
    volume.quota("set --user 1 --bytes 1MiB")?;
    file_of(1, &source.join("old"))?.write_all(&vec![1; 256 << 10]).context("write")?;
    volume.up.ask("snapshot create limited source")?;
    volume.quota("remove --user 1")?;
    file_of(1, &source.join("large"))?.write_all(&vec![1; 2 << 20]).context("write without a quota")?;
    volume.quota("set --user 1 --bytes 2MiB")?;
    served.stop()?;

    let (served, backup) = (without_mounts.start()?, source.with_file_name("backup"));
    volume.up.ask("volume clone source@limited copy")?;
    volume.up.ask("snapshot rollback source@limited")?;
    volume.up.ask(&format!("metadata backup {}", backup.display()))?;
    served.stop()?;
    fs::remove_dir_all(volume.up.data.join("meta")).context("lose the metadata")?;
    volume.up.ask(&format!("metadata restore {}", backup.display()))?;

    let copy = volume.up.also_mount("copy")?;
    let served = volume.up.start()?;
    // The rollback keeps the newer limit, and the clone has that of the snapshot.
    for (mount, room) in [(source, 1792 << 10), (copy, 768 << 10)] {
        file_of(1, &mount.join("new"))?;
        let (written, why) = fill(&mount.join("new"), 64 << 10)?;
        ensure!(written == room, "{written} bytes fit in {}: {why}", mount.display());
        volume.mounts[0] = mount;
        volume.equals_find()?;
    }
    served.stop()?;
    volume.up.fsck()
}
