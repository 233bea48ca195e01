//! Whether the data path can use more threads than this machine has cores.
//!
//! Without sleeps, more threads must not cost more processor time. With a sleep for each MiB in seals, lanes and replies, sleeping
//! threads act as cores, so the rate must grow with their number.

use std::time::Duration;

use super::cluster::{Cluster, Setup};
use super::files::{self, Moved, TestFile};
use super::table::{Goal, Table, in_turns};
use super::{MIB, Run, usage};

/// The number of files, each with a writer or reader of its own.
const FILES: u64 = 32;

/// Long enough that two real cores are not the limit for 16 threads.
const SLEEP_PER_MIB: Duration = Duration::from_millis(80);

const READ_LIMIT: Duration = Duration::from_secs(5);

/// The rate, the processor seconds for each GiB, and the rate for each second of the busiest thread.
type Figures = [f64; 3];

/// Measures this build with several numbers of threads.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let (awake, asleep) =
        (measure(run, &[2, 16], Duration::ZERO)?, measure(run, &[2, 16, 32], SLEEP_PER_MIB)?);
    let mut table = Table::of_comparisons();
    for (work, first) in [("32 writers", 0), ("32 readers", 3)] {
        for (what, unit, results, at, figure, goal) in [
            ("16 threads", "MB/s", &awake, 1, 0, Goal::None),
            ("16 threads, processor time", "s/GiB", &awake, 1, 1, Goal::RatioAtMost(1.2)),
            ("16 threads, limit of the busiest thread", "MB/s", &awake, 1, 2, Goal::None),
            ("16 threads, with sleeps", "MB/s", &asleep, 1, 0, Goal::RatioAtLeast(4.0)),
            ("32 threads, with sleeps", "MB/s", &asleep, 2, 0, Goal::None),
        ] {
            let two = Some(("2 threads", results[0][first + figure]));
            table.compare(&format!("{work}, {what}"), unit, results[at][first + figure], two, goal);
        }
    }
    Ok(table.0)
}

/// The figures of writes and then those of reads, for each number of threads.
fn measure(run: &Run<'_>, counts: &[u64], sleep: Duration) -> anyhow::Result<Vec<[f64; 6]>> {
    let mut clusters = Vec::new();
    for threads in counts {
        let name = format!("{threads} threads {} ms", sleep.as_millis());
        let flags = vec![format!("--threads={threads}")];
        let tuning = format!("sleep_us_per_mib={}", sleep.as_micros());
        let setup = Setup { agent_flags: flags.clone(), client_flags: flags, tuning, ..Setup::default() };
        let cluster = Cluster::start(&run.home(&name), &run.binaries[0], setup)?;
        // Sleeping threads would take too long for the full size.
        let bytes = match (sleep.is_zero(), threads) {
            (true, _) => 8 * MIB,
            (false, 2) => MIB,
            (false, _) => 4 * MIB,
        };
        clusters.push((name, (cluster, TestFile::set("files", FILES, run.scaled(bytes)))));
    }
    let rounds = in_turns("threads", run.args.rounds, &mut clusters, |(cluster, files), _| {
        let writes =
            cluster.mounted(|cluster, mount| observe(cluster, || files::write(mount, files, files.len())))?;
        let reads = cluster.mounted(|cluster, mount| {
            let figures = observe(cluster, || files::read(mount, files, files.len(), READ_LIMIT))?;
            files::remove(mount, files).map(|()| figures)
        })?;
        Ok(<[f64; 6]>::try_from([writes, reads].as_flattened())?)
    })?;
    Ok(rounds.iter().map(|rounds| rounds.medians()).collect())
}

fn observe(cluster: &Cluster, work: impl FnOnce() -> anyhow::Result<Moved>) -> anyhow::Result<Figures> {
    let pids = cluster.data_pids();
    let (total, threads) = (usage::processor_seconds(&pids)?, usage::thread_seconds(&pids));
    let moved = work()?;
    let seconds = usage::processor_seconds(&pids)? - total;
    let used =
        usage::thread_seconds(&pids).into_iter().map(|(id, now)| now - threads.get(&id).unwrap_or(&0.0));
    let busiest = used.fold(0.0, f64::max);
    Ok([moved.rate(), seconds / moved.gib(), moved.bytes as f64 / 1e6 / busiest])
}
