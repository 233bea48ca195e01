//! The data path under work like that of users, beside an older binary, JuiceFS and the plain disk.
//!
//! | module | has |
//! |---|---|
//! | `workloads`, `threads`, `network`, `isolation`, `syncs`, `rebuild`, `bucket`, `block`, `read_cache`, `neighbors`, `regressions` | the groups |
//! | `cluster`, `subject` | a cluster on loopback; the filesystems that are compared |
//! | `slow_disk` | a throttled disk that is otherwise as fast as a real one |
//! | `usage` | the processor time, disk reads and memory of processes |
//! | `table` | rounds, and the tables of their results |

mod block;
mod bucket;
mod cluster;
mod isolation;
mod neighbors;
mod network;
mod read_cache;
mod rebuild;
mod regressions;
mod slow_disk;
mod subject;
mod syncs;
mod table;
mod threads;
mod usage;
mod workloads;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use tooling::tree;

use super::{Args, tell};
use crate::harness::{files, scratch};

const MIB: u64 = 1 << 20;

/// One section of the page.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// Readers, scans, small files, fio and streams.
    Workloads,
    /// The same with round trips of 1 ms.
    Delay,
    /// Two threads against 16 and 32.
    Threads,
    /// Streams over slow connections, and with round trips of 5 ms.
    Network,
    /// Reads beside a throttled disk, and beside a bucket that does not answer.
    Isolation,
    /// Synced writes on shared and on encrypted volumes.
    Syncs,
    /// A rebuild with round trips of 5 ms.
    Rebuild,
    /// A cold stream from the bucket.
    Bucket,
    /// fio on the device of a block volume.
    Block,
    /// Epochs over a dataset through a read cache, with round trips of 1 ms.
    ReadCache,
    /// Synced writes on one volume while another is flooded.
    Neighbors,
    /// Idle memory and the rows of `holdfast bench`, against the older binary.
    Regressions,
}

/// What a group measures, and where.
struct Run<'a> {
    /// An empty directory.
    dir: &'a Path,
    args: &'a Args,
    /// This build, and then the older binary if there is one.
    binaries: &'a [Binary],
    juicefs: Option<&'a Path>,
}

/// A `holdfast` binary.
struct Binary {
    /// Its name in tables.
    name: &'static str,
    path: PathBuf,
}

impl Run<'_> {
    /// A size or a count, which `--quick` reduces.
    fn scaled(&self, full: u64) -> u64 {
        if self.args.quick { full.div_ceil(8) } else { full }
    }

    /// The directory of a subject.
    fn home(&self, name: &str) -> PathBuf {
        self.dir.join(name.replace(' ', "-"))
    }
}

/// Measures, prints and records each selected group. A failed group keeps its files, and the others still run.
pub fn run(dir: &Path, args: &Args) -> anyhow::Result<()> {
    let groups: Vec<Group> = args.groups()?;
    let has_rows = |group: &Group| matches!(group, Group::Workloads | Group::Delay | Group::Regressions);
    ensure!(
        args.only.is_empty() || groups.iter().all(has_rows),
        "--only needs --group workloads, delay or regressions"
    );
    let current = fs::canonicalize(tree::holdfast()).context("find the binary")?;
    let mut binaries = vec![Binary { name: "Holdfast", path: current }];
    binaries.extend(args.old_binary()?.map(|path| Binary { name: "old binary", path }));
    let juicefs = args.juicefs()?;
    let dir = fs::canonicalize(dir).with_context(|| format!("find {}", dir.display()))?;
    let mut failed = Vec::new();
    for group in groups {
        let name = format!("data-path-{}", group.to_possible_value().context("name a group")?.get_name());
        if group == Group::Regressions && binaries.len() == 1 {
            ensure!(args.group.is_empty(), "the table {name} needs --old-binary");
            eprintln!("{name}: skipped without --old-binary");
            continue;
        }
        let (dir, began) = (dir.join(&name), Instant::now());
        fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        match measure(group, &Run { dir: &dir, args, binaries: &binaries, juicefs: juicefs.as_deref() }) {
            Ok(table) => {
                tell(args, &name, &format!("Medians of {} rounds.\n\n{table}", args.rounds))?;
                scratch::remove(&dir)?;
                eprintln!("{name}: took {} s", began.elapsed().as_secs());
            }
            Err(error) => {
                eprintln!("{name}: {error:#}\nits logs are in {}", dir.display());
                failed.push(name);
            }
        }
    }
    ensure!(failed.is_empty(), "cannot measure {}", failed.join(", "));
    Ok(())
}

fn measure(group: Group, run: &Run<'_>) -> anyhow::Result<String> {
    match group {
        Group::Workloads => workloads::run(run, None),
        Group::Delay => workloads::run(run, Some(Duration::from_millis(1))),
        Group::Threads => threads::run(run),
        Group::Network => network::run(run),
        Group::Isolation => isolation::run(run),
        Group::Syncs => syncs::run(run),
        Group::Rebuild => rebuild::run(run),
        Group::Bucket => bucket::run(run),
        Group::Block => block::run(run),
        Group::ReadCache => read_cache::run(run),
        Group::Neighbors => neighbors::run(run),
        Group::Regressions => regressions::run(run),
    }
}
