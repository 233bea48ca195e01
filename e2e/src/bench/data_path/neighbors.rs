//! The latency of `fsync` on one volume while another volume is flooded, from the same node or from another. No limit is set.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;

use super::cluster::{Cluster, SecondClient, Setup};
use super::files::{BLOCK, TestFile};
use super::table::{Table, in_turns, number};
use super::{Binary, MIB, Run};

/// The sizes that the victim appends in turn: one for the intent log, and one that goes to the agent.
const APPENDS: [(&str, u64); 2] = [("4 KiB", BLOCK), ("256 KiB", 256 << 10)];

/// The pause after each sync of the victim.
const PAUSE: Duration = Duration::from_millis(2);

/// How long the victim and a flood run before they are measured. Mounts learn within a second that volumes compete.
const LEAD_IN: Duration = Duration::from_millis(1_200);
const WINDOW: Duration = Duration::from_millis(1_600);

/// The most that a flood may multiply the victim's 99th percentile.
const GOAL: f64 = 5.0;

/// The size of the file that readers share, and of each writer's file.
const FILE_BYTES: u64 = 64 * MIB;

#[derive(Clone, Copy, Debug)]
enum Work {
    Write,
    Read,
    Create,
    Sync,
}

/// Each flood with the number of threads for each kind of work.
const FLOODS: [(&str, &[(Work, u64)]); 4] = [
    ("data", &[(Work::Write, 4), (Work::Read, 8)]),
    ("creates", &[(Work::Create, 8)]),
    ("syncs", &[(Work::Sync, 16)]),
    ("all at once", &[(Work::Write, 4), (Work::Read, 8), (Work::Create, 8), (Work::Sync, 16)]),
];

const NODES: [&str; 2] = ["same node", "other node"];

/// A cluster with the victim's volume, and one noisy volume on each of two nodes.
struct Neighborhood {
    victim: PathBuf,
    noisy: [PathBuf; 2],
    /// Numbers the directories of floods.
    floods: u64,
    _second: SecondClient,
    cluster: Cluster,
}

impl Neighborhood {
    fn start(run: &Run<'_>, binary: &Binary) -> anyhow::Result<Neighborhood> {
        let dir = run.home(binary.name);
        let mut cluster = Cluster::start(&dir, binary, Setup::default())?;
        let noisy = ["near", "far"].map(|name| dir.join(name));
        noisy.iter().try_for_each(fs::create_dir)?;
        let victim = cluster.mount_with(&[format!("--mount=near={}", noisy[0].display())])?;
        let second = cluster.mount_on_second_node("far", &noisy[1])?;
        for mount in &noisy {
            dataset().create(mount)?.sync_all()?;
        }
        Ok(Neighborhood { victim, noisy, floods: 0, _second: second, cluster })
    }

    /// Returns the victim's 99th percentiles in ms, and the calls per second of the flood.
    fn measure(&mut self, node: usize, flood: &[(Work, u64)]) -> anyhow::Result<[f64; 3]> {
        self.floods += 1;
        let mount = &self.noisy[node];
        let (data, names) = (&mount.join("data"), &mount.join(format!("names-{}", self.floods)));
        fs::create_dir(data).and_then(|()| fs::create_dir(names))?;
        let (calls, ends) = (&AtomicU64::new(0), &AtomicBool::new(false));
        let figures = thread::scope(|scope| {
            let threads =
                flood.iter().flat_map(|(work, threads)| (0..*threads).map(move |thread| (*work, thread)));
            let threads = Vec::from_iter(threads.map(|(work, thread)| {
                let path = match work {
                    Work::Read => mount.join(dataset().name),
                    Work::Create => names.join(thread.to_string()),
                    Work::Write | Work::Sync => data.join(format!("{work:?}-{thread}")),
                };
                scope.spawn(move || {
                    work.repeat(&path, thread, calls, ends).with_context(|| format!("{work:?}"))
                })
            }));
            let lead_in = latencies(&self.victim, LEAD_IN);
            let (before, began) = (calls.load(Relaxed), Instant::now());
            let latencies = lead_in.and_then(|_| latencies(&self.victim, WINDOW));
            let rate = (calls.load(Relaxed) - before) as f64 / began.elapsed().as_secs_f64();
            ends.store(true, Relaxed);
            threads.into_iter().try_for_each(|thread| thread.join().expect("a flood does not panic"))?;
            ensure!(flood.is_empty() || rate > 0.0, "the flood has made no progress");
            latencies.map(|[small, large]| [small, large, rate])
        })?;
        // The empty files stay, because removing them would take as long as the flood.
        fs::remove_dir_all(data)?;
        File::open(mount)?.sync_all()?;
        self.cluster.wait_for("the flood's data freed", &["status"], |status| {
            let [all, free] = ["data_bytes", "free_bytes"].map(|name| status["disks"][0][name].as_u64());
            all.zip(free).is_some_and(|(all, free)| all < free + 4 * FILE_BYTES)
        })?;
        Ok(figures)
    }
}

fn dataset() -> TestFile {
    TestFile::set("dataset", 1, FILE_BYTES).remove(0)
}

impl Work {
    fn repeat(self, path: &Path, thread: u64, calls: &AtomicU64, ends: &AtomicBool) -> anyhow::Result<()> {
        let size = if matches!(self, Work::Write | Work::Read) { MIB } else { BLOCK };
        let (mut buffer, mut random) = (vec![1; size as usize], Random::new(thread));
        let file = match self {
            Work::Read => File::options().read(true).custom_flags(libc::O_DIRECT).open(path)?,
            Work::Create => fs::create_dir(path).and_then(|()| File::open(path))?,
            Work::Write | Work::Sync => File::create(path)?,
        };
        for call in (0..).take_while(|_| !ends.load(Relaxed)) {
            let at = call * size % FILE_BYTES;
            match self {
                Work::Write => file.write_all_at(&buffer, at)?,
                Work::Read => file.read_exact_at(&mut buffer, random.below(FILE_BYTES / MIB) * MIB)?,
                Work::Create => drop(File::create_new(path.join(call.to_string()))?),
                Work::Sync => file.write_all_at(&buffer, at).and_then(|()| file.sync_all())?,
            }
            calls.fetch_add(1, Relaxed);
        }
        Ok(())
    }
}

/// Appends to two new files in turn, and returns the 99th percentile of each one's `fsync` in ms.
fn latencies(mount: &Path, window: Duration) -> anyhow::Result<[f64; 2]> {
    let (bytes, mut logs) = (vec![1; MIB as usize], Vec::new());
    for (name, size) in APPENDS {
        let file = File::create(mount.join(name))?;
        file.sync_all()?;
        logs.push((file, &bytes[..size as usize], Vec::new()));
    }
    let began = Instant::now();
    while began.elapsed() < window {
        for (file, bytes, times) in &mut logs {
            file.write_all(bytes)?;
            let began = Instant::now();
            file.sync_all()?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
            thread::sleep(PAUSE);
        }
    }
    APPENDS.iter().try_for_each(|(name, _)| fs::remove_file(mount.join(name)))?;
    Ok([0, 1].map(|at| {
        let times = &mut logs[at].2;
        times.sort_by(f64::total_cmp);
        times[(times.len() * 99).div_ceil(100) - 1]
    }))
}

/// Measures each binary.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let subjects = run.binaries.iter().map(|binary| Ok((binary.name, Neighborhood::start(run, binary)?)));
    let mut subjects = subjects.collect::<anyhow::Result<Vec<_>>>()?;
    let mut measure = |row: &str, node, flood: &[(Work, u64)]| {
        let rounds = in_turns(row, run.args.rounds, &mut subjects, |subject, _| subject.measure(node, flood));
        rounds.map(|rounds| Vec::from_iter(rounds.iter().map(|of| of.medians())))
    };
    let mut idle = measure("none", 0, &[])?;
    let mut flooded = Vec::new();
    for (node, place) in NODES.into_iter().enumerate() {
        for (name, flood) in FLOODS {
            let row = format!("{name}, {place}");
            flooded.push((measure(&row, node, flood)?, row));
        }
    }
    // A disturbed idle figure would flatter every ratio, so the lower of two counts.
    for (first, last) in idle.iter_mut().zip(measure("none", 0, &[])?) {
        *first = [0, 1, 2].map(|at| first[at].min(last[at]));
    }
    let mut columns = vec!["flood".to_owned(), "append".to_owned()];
    for Binary { name, .. } in run.binaries {
        columns.extend([format!("p99 ms: {name}"), "/ idle".into(), "calls/s of the flood".into()]);
    }
    columns.push(format!("below {GOAL} times idle"));
    let mut table = Table::new(&columns);
    let mut add_rows = |row: &str, medians: &[[f64; 3]]| {
        for (at, (append, _)) in APPENDS.into_iter().enumerate() {
            let mut cells = vec![row.to_owned(), append.to_owned()];
            for (figures, idle) in medians.iter().zip(&idle) {
                cells.extend([figures[at], figures[at] / idle[at], figures[2]].map(number));
            }
            cells.push(if medians[0][at] < GOAL * idle[0][at] { "yes" } else { "**no**" }.to_owned());
            table.push(&cells);
        }
    };
    add_rows("none", &idle);
    for (medians, row) in &flooded {
        add_rows(row, medians);
    }
    Ok(table.0)
}
