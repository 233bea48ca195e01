//! fsx and a writer of files run in the guest while the gateway is killed. Neither may fail or lose a byte.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;
use tooling::{setup, shell};

use crate::harness::gateway::Gateway;
use crate::harness::guest::Guest;
use crate::harness::wait;
use crate::system::{Run, fsx};

/// The operations of fsx that need NFS 4.2.
const UNSUPPORTED: [&str; 2] = ["posix_fallocate", "punch_hole"];

/// The operations of one run of fsx. It runs again with the next seed until the kills end.
const OPERATIONS: usize = 200;

/// Each gateway process serves for between one and two times this many milliseconds.
const LIFE_MS: u64 = 3000;

/// The clean stops that follow the kills, as in an upgrade.
const STOPS: usize = 3;

const PAUSE_MAX: Duration = Duration::from_secs(150);

/// The size of the files of `writer.py`, in copies of their names.
const REPEATS: usize = 20_000;

pub fn run(
    run: &Run,
    guest: &Guest,
    gateway: &mut Gateway,
    mount: &Path,
    exactly_once: bool,
) -> anyhow::Result<()> {
    let fsx = guest.spawn(&fsx_script(run.seed))?;
    let mut writer = guest
        .spawn(&format!("python3 -u - {REPEATS} {exactly_once} <<'END'\n{}END", include_str!("writer.py")))?;
    // Without this, fsx would check only the guest's page cache.
    let evictor = guest
        .spawn("until [ -e /run/stop ]; do sleep 1; dd if=/mnt/fsx iflag=nocache count=0 || true; done")?;
    writer.line()?;
    let kills = run.count(10, 100);
    let longest_pause = kill_repeatedly(gateway, kills, Random::new(run.seed));
    guest.run("touch /run/stop")?;
    let (fsx, files, _) = (fsx.finish(), writer.finish(), evictor.finish()?);
    let (fsx, files): (_, usize) = (fsx?, files?.trim().parse().context("read the writer's count")?);
    let operations = fsx.matches("A-OK").count() * OPERATIONS;
    println!(
        "nfs: {kills} kills, {operations} operations of fsx, {files} files, longest pause {:.1?}",
        longest_pause?
    );

    let sum = shell::read(Command::new("md5sum").arg("fsx").current_dir(mount))?;
    ensure!(operations > 0 && fsx.contains(sum.trim()), "the mount has {sum}, and the guest printed:\n{fsx}");
    check_files(&mount.join("written"), files)
}

fn fsx_script(seed: u64) -> String {
    let supported = fsx::CONFIG.lines().filter(|line| !UNSUPPORTED.iter().any(|name| line.starts_with(name)));
    format!(
        "cd /mnt; echo '{}' > /run/fsx.toml; seed={seed}
         until [ -e /run/stop ]; do echo seed $seed; '{}' -f /run/fsx.toml -P /run -N {OPERATIONS} -S $seed fsx; seed=$((seed + 1)); done
         md5sum fsx",
        supported.collect::<Vec<_>>().join("\n"),
        setup::program("fsx").display()
    )
}

/// Kills each process while it receives writes. Returns the longest time from a kill to the next write.
fn kill_repeatedly(gateway: &mut Gateway, kills: usize, mut random: Random) -> anyhow::Result<Duration> {
    let mut longest_pause = Duration::ZERO;
    for life in 0..kills + STOPS {
        std::thread::sleep(Duration::from_millis(LIFE_MS + random.below(LIFE_MS)));
        wait_for_write(gateway)?;
        let killed = Instant::now();
        if life >= kills {
            gateway.stop()?;
        }
        gateway.restart()?;
        wait_for_write(gateway)?;
        longest_pause = longest_pause.max(killed.elapsed());
    }
    Ok(longest_pause)
}

fn wait_for_write(gateway: &Gateway) -> anyhow::Result<()> {
    let written = || gateway.metric("holdfast_gateway_written_bytes_total");
    let before = written()?;
    wait::pausing(Duration::from_millis(50))
        .until(PAUSE_MAX, "received the guest's writes", || Ok(written()? > before))
}

fn check_files(directory: &Path, files: usize) -> anyhow::Result<()> {
    let names: Vec<String> = (0..files).map(|number| format!("{number:07}")).collect();
    for name in &names {
        ensure!(
            fs::read(directory.join(name))? == name.repeat(REPEATS).as_bytes(),
            "the file {name} differs"
        );
    }
    ensure!(fs::read_to_string(directory.join("log"))? == names.concat(), "the log differs");
    ensure!(files > 0 && fs::read_dir(directory)?.count() == files + 1, "temporary names are left");
    Ok(())
}
