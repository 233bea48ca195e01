//! Limits that change under load, by a command and through the CSI driver.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::load::{Call, FILE_BYTES, under_load};
use super::{CHANGE_MAX, Mounts, SMALL, VOLUME, expect_rate};
use crate::harness::csi::Driver;
use crate::harness::launch::Launcher;
use crate::harness::loopback::Daemon;
use crate::harness::scratch;
use crate::system::Run;
use crate::system::bucket::write_synced;

/// Sets, raises, lowers and removes the limit of IOPS under load. Each window begins 2 s after `set` has returned.
fn follow(files: &[&Path], set: impl Fn(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    ensure!(set("plenty").is_err(), "a limit that is not a number was accepted");
    under_load(&Vec::from_iter(files.iter().map(|file| (*file, Call::Read(SMALL)))), |meter| {
        for limit in [100, 500, 100] {
            set(&limit.to_string())?;
            expect_rate(meter, CHANGE_MAX, limit)?;
        }
        set("none")?;
        let rates = meter.rates(CHANGE_MAX, Duration::from_millis(500));
        ensure!(
            rates.iter().all(|rate| *rate > 200.0),
            "without a limit, only {rates:.1?} calls per second pass"
        );
        Ok(())
    })
}

pub(super) fn by_command(mounts: &mut Mounts) -> anyhow::Result<()> {
    follow(&[&mounts.files[0], &mounts.files[1]], |iops| mounts.set(&format!("--max-iops {iops}")))
}

/// On one machine, because in a cluster the driver changes volumes only through the operator.
pub(super) fn by_driver(run: &Run) -> anyhow::Result<()> {
    let dir = run.scratch("csi")?;
    let (data, sockets) = (dir.join("data"), dir.join("run"));
    fs::create_dir(&sockets)?;
    let [data_arg, run_arg] = [&data, &sockets].map(|path| path.display().to_string());
    let engine = Daemon::start(&dir, &["up", "--data", &data_arg, "--run", &run_arg, "--capacity=256MiB"])?;
    let ask = |args: &[&str]| -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&Launcher::built().ask(&data, [args, &["--json"]].concat())?)?)
    };
    let (status, volume) = (ask(&["status"])?, ask(&["volume", "create", VOLUME, "--bypass-kubernetes"])?);
    let handle = format!("v1.{}.{}", status["cluster"].as_str().context("find the cluster")?, volume["id"]);
    let driver = Driver::start(&sockets)?;
    let file = driver.stage(&handle)?.join("file");
    write_synced(&file, &random::content(run.seed, FILE_BYTES as usize))?;
    follow(&[&file], |iops| driver.modify_volume(&handle, &[("maxIops", iops)]))?;
    drop((driver, engine));
    // The engine and its mount outlive the holder.
    scratch::remove(&dir)
}
