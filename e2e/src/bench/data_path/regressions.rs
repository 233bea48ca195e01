//! Idle memory and the rows of `holdfast bench`, against the older binary.

use std::fs;
use std::time::Duration;

use ::bench::{Better, Report};
use anyhow::Context;

use super::cluster::{Cluster, Setup};
use super::files::{self, TestFile};
use super::table::{Goal, Table};
use super::{Binary, MIB, Run, usage};
use crate::harness::served::{Served, Up};

/// How much worse than the older binary a figure may be.
const TOLERANCE: f64 = 0.1;

/// How long processes are idle before their memory is read, in seconds: after their start, and after work.
const IDLE_SECONDS: [u64; 2] = [3, 20];

/// Measures both binaries.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let start = |binary: &Binary| {
        let dir = run.home(&format!("{} alone", binary.name));
        fs::create_dir(&dir)?;
        Up { program: binary.path.clone(), ..Up::in_folder(&dir, "4GiB") }.start()
    };
    let local = run.binaries.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    let mut table = Table::of_comparisons();
    if run.args.only.is_empty() {
        memory(run, &local, &mut table)?;
    }
    let mut command = crate::bench::command(run.dir);
    command.arg("--mount").arg(local[0].mount()).arg("--against").arg(local[1].mount());
    command.arg(format!("--rounds={}", run.args.rounds)).args(run.args.quick.then_some("--quick"));
    command.args(run.args.only.iter().map(|row| format!("--only={row}")));
    let report: Report =
        serde_json::from_value(crate::bench::figures(&mut command)?).context("parse the figures")?;
    for row in &report.rows {
        let goal = match row.better {
            Better::More => Goal::RatioAtLeast(1.0 - TOLERANCE),
            Better::Less => Goal::RatioAtMost(1.0 + TOLERANCE),
        };
        let figures = ["mount", "other"].map(|subject| row.median.get(subject).copied().unwrap_or(f64::NAN));
        table.compare_with_old(&format!("`{}`", row.name), &row.unit, figures, goal);
    }
    table.0.extend(report.left_out.iter().map(|left| format!("\nLeft out: `{}`: {}.\n", left.row, left.why)));
    Ok(table.0)
}

/// Adds the memory of each kind of process, from one measurement.
fn memory(run: &Run<'_>, local: &[Served], table: &mut Table) -> anyhow::Result<()> {
    let mut clusters = Cluster::of_each_binary(run, &Setup::default())?;
    let (mut mounts, mut processes) = (Vec::new(), Vec::new());
    for ((_, cluster), local) in clusters.iter_mut().zip(local) {
        mounts.extend([cluster.mount()?, local.mount().to_owned()]);
        let servers = [vec![cluster.servers.agents[0].daemon.pid()], vec![cluster.servers.metadata.pid()]];
        processes.push([&[usage::family(local.pid()), cluster.client_pids()], &servers[..]].concat());
    }
    let mut measure = |when: &str, seconds: u64, goal| {
        std::thread::sleep(Duration::from_secs(run.scaled(seconds)));
        for (at, name) in
            ["a local `up`", "a client", "an agent", "a metadata replica"].into_iter().enumerate()
        {
            let bytes = processes.iter().map(|pids| usage::memory_bytes(&pids[at]));
            let mib =
                bytes.collect::<anyhow::Result<Vec<_>>>()?.into_iter().map(|bytes| bytes as f64 / MIB as f64);
            table.compare_with_old(&format!("memory of {name}, {when}"), "MiB", mib, goal);
        }
        anyhow::Ok(())
    };
    measure("idle", IDLE_SECONDS[0], Goal::RatioAtMost(1.0 + TOLERANCE))?;
    let files = TestFile::set("files", 4, run.scaled(64 * MIB));
    for mount in &mounts {
        files::write(mount, &files, files.len())?;
        files::evict(mount)?;
        files::read(mount, &files, files.len(), Duration::MAX)?;
    }
    // Identical binaries differ here by more than the tolerance.
    measure("idle after work", IDLE_SECONDS[1], Goal::None)
}
