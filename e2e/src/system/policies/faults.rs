//! Power cuts, kills and flipped bits on a volume with `ec:4+2`, compression, encryption and deduplication.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::{Random, content};
use tooling::shell;

use super::{BACKGROUND_MAX, MIB, has, log, with_volume, write_synced};
use crate::harness::disk::{Disk, Loss};
use crate::harness::served::{Kills, Up};
use crate::harness::wait::until;
use crate::system::crash::Load;
use crate::system::{Run, Tally, flips, fsx};

const POLICY: &str = "--redundancy ec:4+2 --compression zstd --encryption aes-256-gcm --dedupe";

/// Acknowledged before each crash.
const SYNCS: u64 = 100;

const KILLS: u64 = 3;

/// Runs the tests, one after another on the same volume.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("policy-faults")?;
    let mut disk = Disk::new(&scratch, 8 << 30)?;
    let mut up = Up::in_folder(&scratch, "512MiB");
    up.data = disk.folder().join("data");
    up.tuning = "raft_log_bytes=16777216,journal_bytes=8388608,segment_bytes=1048576".into();
    fs::write(scratch.join("keys"), format!("1:{}", "k".repeat(32)))?;
    up.args.push(format!("--key-file={}", scratch.join("keys").display()));
    up.args.extend(
        (1..=6).map(|number| format!("--disk={}", disk.folder().join(format!("disk-{number}")).display())),
    );
    let mount = with_volume(&mut up, "all", POLICY)?;
    let _ = tally.test("policies", "power cuts lose nothing that was synced", || {
        power_cuts(run, &up, &mount, &mut disk)
    }) && tally
        .test("policies", "fsx notices no kill of the engine", || kills(run, &up, &mount, &scratch))
        && tally
            .test("policies", "flipped bits in two shards are repaired", || flipped_bits(run, &up, &mount));
    Ok(())
}

/// A file that compresses and one that does not.
fn samples() -> [Vec<u8>; 2] {
    [log(4 * MIB), content(1, 4 * MIB)]
}

fn power_cuts(run: &Run, up: &Up, mount: &Path, disk: &mut Disk) -> anyhow::Result<()> {
    let mut served = up.start()?;
    let (mut load, mut forgotten, mut cycle) = (Load::new(mount, run.seed)?, 0, 0);
    while cycle < run.count(2, 8) || forgotten == 0 {
        ensure!(cycle < 20, "no cut took anything away");
        let mut random = Random::new(run.seed + cycle);
        let loss = Loss::choose(&mut random);
        let copy = |sample: usize| mount.join(format!("copy-{cycle}-{sample}"));
        let (cut, syncs) = load.run(mount, |running| {
            // Their deduplication runs beside the writers.
            samples()
                .iter()
                .enumerate()
                .try_for_each(|(sample, bytes)| write_synced(&copy(sample), bytes))?;
            ensure!(running.wait(BACKGROUND_MAX, || Ok(running.syncs() >= SYNCS))?, "too few syncs");
            std::thread::sleep(Duration::from_millis(random.below(1_500)));
            running.begin();
            let cut = disk.cut_busy(random.below(200) as usize, loss, &mut random)?;
            served.kill().map(|()| cut)
        })?;
        forgotten += cut.lost + cut.torn;
        disk.come_back()?;
        served = up.start().with_context(|| format!("start after cut {cycle}"))?;
        load.check().with_context(|| format!("after cut {cycle}"))?;
        samples().iter().enumerate().try_for_each(|(sample, bytes)| has(&copy(sample), bytes))?;
        println!("policies: cut {cycle}: {syncs} syncs, {} blocks lost, {} torn", cut.lost, cut.torn);
        cycle += 1;
    }
    served.stop()?;
    up.fsck()
}

fn kills(run: &Run, up: &Up, mount: &Path, scratch: &Path) -> anyhow::Result<()> {
    let served = up.start()?;
    fsx::configure(scratch)?;
    let kills = Kills::begin(served.data(), Duration::from_secs(1));
    for seed in (run.seed..).take(50).take_while(|_| kills.count() < run.count(KILLS, 5 * KILLS)) {
        shell::read(&mut fsx::command(scratch, &mount.join(format!("fsx-{seed}")), seed, 1_000))?;
    }
    let killed = kills.end()?;
    ensure!(killed >= KILLS, "only {killed} engines were killed");
    println!("policies: fsx met {killed} kills");
    served.stop()?;
    up.fsck()
}

/// Damages every fragment on two of the six disks.
fn flipped_bits(run: &Run, up: &Up, mount: &Path) -> anyhow::Result<()> {
    let (mut random, mut flipped) = (Random::new(run.seed), 0);
    for (path, at, len) in flips::fragments(up)? {
        if path.ends_with("disk-2") || path.ends_with("disk-5") {
            let (file, at, mut byte) =
                (File::options().read(true).write(true).open(path)?, at + random.below(len), [0]);
            file.read_exact_at(&mut byte, at)?;
            file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at).and_then(|()| file.sync_data())?;
            flipped += 1;
        }
    }
    ensure!(up.fsck().is_err(), "fsck finds none of {flipped} flipped bits");
    let served = up.start()?;
    samples()
        .iter()
        .enumerate()
        .try_for_each(|(sample, bytes)| has(&mount.join(format!("copy-0-{sample}")), bytes))?;
    up.ask("scrub set --intensity high")?;
    // It fails if it finds a bad copy, as it should here.
    ensure!(up.ask("scrub start --wait").is_err(), "the scrub finds nothing");
    until(BACKGROUND_MAX, "all fragments repaired", || Ok(up.ask("scrub start --wait").is_ok()))?;
    println!("policies: {flipped} fragments were damaged");
    served.stop()?;
    up.fsck()
}
