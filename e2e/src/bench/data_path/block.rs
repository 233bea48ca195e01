//! fio on the device of a block volume, against the same kind of device over a file on the plain disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use tooling::shell;
use types::block::FILE_NAME;

use super::cluster::{Cluster, Setup};
use super::table::{Goal, Table, in_turns};
use super::{MIB, Run};
use crate::harness::served::Up;

/// The part of the device that fio uses.
const BYTES: u64 = 512 * MIB;

const VOLUME_FLAGS: &[&str] = &["--block", "--size=1GiB"];

/// How long each of the random workloads runs.
const RUNTIME_MS: u64 = 2_000;

/// One workload of fio.
struct Row {
    title: &'static str,
    /// The first job is the one that is measured.
    jobs: &'static str,
    is_stream: bool,
    /// The least ratio to the plain device on one machine.
    goal: Option<f64>,
}

/// In the order in which they run. The first one replaces the scattered data of the previous round.
const ROWS: [Row; 6] = [
    Row {
        title: "stream write",
        jobs: "--name=a --rw=write --bs=1m --iodepth=4 --end_fsync=1",
        is_stream: true,
        goal: Some(0.6),
    },
    Row {
        title: "stream read",
        jobs: "--name=a --rw=read --bs=1m --iodepth=4",
        is_stream: true,
        goal: Some(0.6),
    },
    Row {
        title: "random reads",
        jobs: "--name=a --rw=randread --iodepth=16",
        is_stream: false,
        goal: Some(0.3),
    },
    Row {
        title: "synced writes",
        jobs: "--name=a --rw=randwrite --ioengine=psync --fdatasync=1",
        is_stream: false,
        goal: Some(0.3),
    },
    Row {
        title: "random reads beside synced writes",
        jobs: "--name=a --rw=randread --iodepth=16 --name=b --rw=randwrite --ioengine=psync --fdatasync=1",
        is_stream: false,
        goal: None,
    },
    Row {
        title: "random writes",
        jobs: "--name=a --rw=randwrite --iodepth=16 --end_fsync=1",
        is_stream: false,
        goal: Some(0.5),
    },
];

/// Where the device's file lies. A volume is mounted only during its turn, so it cannot compact during another's.
enum Subject {
    Plain(PathBuf),
    OneMachine(Up),
    Cluster(Box<Cluster>),
}

/// Measures every row on each subject.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let cluster = |name: &str, client_flags: &[&str]| {
        let client_flags = client_flags.iter().map(ToString::to_string).collect();
        let setup = Setup { client_flags, volume_flags: VOLUME_FLAGS, ..Setup::default() };
        Cluster::start(&run.home(name), &run.binaries[0], setup).map(|it| Subject::Cluster(Box::new(it)))
    };
    let mut subjects = [
        ("plain", plain(&run.home("plain"), run.scaled(BYTES))?),
        ("one machine", one_machine(&run.home("one machine"))?),
        ("cluster", cluster("cluster", &[])?),
        ("cluster, shared", cluster("shared", &["--shared"])?),
    ];
    let rounds = in_turns("block", run.args.rounds, &mut subjects, |subject, round| match subject {
        Subject::Plain(dir) => measure(run, dir, round),
        Subject::Cluster(cluster) => cluster.mounted(|_, mount| measure(run, mount, round)),
        Subject::OneMachine(up) => {
            let served = up.start()?;
            let rates = measure(run, &up.mount.with_file_name("disk"), round)?;
            served.stop().map(|_| rates)
        }
    })?;
    let mut table = Table::of_comparisons();
    for (at, row) in ROWS.iter().enumerate() {
        let unit = if row.is_stream { "MB/s" } else { "/s" };
        let plain = Some(("plain", rounds[0].medians()[at]));
        for ((name, subject), rounds) in subjects.iter().zip(&rounds).skip(1) {
            let goal = row.goal.filter(|_| matches!(subject, Subject::OneMachine(_)));
            let goal = goal.map_or(Goal::None, Goal::RatioAtLeast);
            table.compare(&format!("{}, {name}", row.title), unit, rounds.medians()[at], plain, goal);
        }
    }
    Ok(table.0)
}

/// A sparse file, as a new volume has.
fn plain(dir: &Path, bytes: u64) -> anyhow::Result<Subject> {
    fs::create_dir(dir)?;
    File::create(dir.join(FILE_NAME))?.set_len(bytes)?;
    Ok(Subject::Plain(dir.to_owned()))
}

fn one_machine(dir: &Path) -> anyhow::Result<Subject> {
    fs::create_dir(dir)?;
    let mut up = Up::in_folder(dir, "2GiB");
    let served = up.start()?;
    up.ask(&format!("volume create disk {}", VOLUME_FLAGS.join(" ")))?;
    served.stop()?;
    up.also_mount("disk")?;
    Ok(Subject::OneMachine(up))
}

/// Attaches the file in `dir` as the CSI driver does, and returns the rate of each row.
fn measure(run: &Run<'_>, dir: &Path, round: u64) -> anyhow::Result<[f64; ROWS.len()]> {
    let device = loop_device::attach(&dir.join(FILE_NAME), false)?;
    let rates = device.node().map_err(anyhow::Error::from).and_then(|node| {
        let mut rates = [0.0; ROWS.len()];
        for (rate, row) in rates.iter_mut().zip(&ROWS) {
            *rate = fio(run, &node, row, round).with_context(|| format!("measure {}", row.title))?;
        }
        Ok(rates)
    });
    device.detach(Duration::from_secs(60))?;
    rates
}

/// The rate of a row in MB/s or in requests a second. fio's run time includes the final flush.
fn fio(run: &Run<'_>, device: &Path, row: &Row, round: u64) -> anyhow::Result<f64> {
    let mut fio = Command::new("fio");
    fio.args(["--output-format=json", "--thread", "--ioengine=libaio", "--direct=1", "--bs=4k"]);
    fio.arg(format!("--filename={}", device.display())).arg(format!("--size={}", run.scaled(BYTES)));
    if !row.is_stream {
        fio.args(["--time_based", "--norandommap"]).arg(format!("--randseed={}", round + 1));
        fio.arg(format!("--runtime={}ms", run.scaled(RUNTIME_MS)));
    }
    let report: Value = serde_json::from_str(&shell::read(fio.args(row.jobs.split(' ')))?)
        .context("parse the report of fio")?;
    let field = if row.is_stream { "bw_bytes" } else { "iops" };
    let of = |direction: &str| report["jobs"][0][direction][field].as_f64().context("fio reported no rate");
    Ok((of("read")? + of("write")?) / if row.is_stream { 1e6 } else { 1.0 })
}
