//! Shared volumes against exclusive ones, an older binary and JuiceFS: one copy each, all on this machine and one disk.
//!
//! | module | has |
//! |---|---|
//! | `subject` | the filesystems that are compared |
//! | `juicefs` | two JuiceFS mounts with their Redis |
//! | `workload` | the work of each row |
//! | `alone` | the table of a node that works alone, in every mode |

mod alone;
pub(crate) mod juicefs;
mod subject;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::bench::Scale;
use anyhow::{Context, ensure};
use clap::ValueEnum;
use tooling::tree;

use self::subject::Subject;
use self::workload::{
    APPEND, COLD_READ, CREATE, LINES, LIST, PYTHON, READERS, SMALL_APPENDS, STAT, STREAM, UNTAR, WARM_READ,
    Workload,
};
use super::{Args, median, tell};

/// One table.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// The mode `cached` against an exclusive volume.
    Cached,
    /// The mode `strict` against the older binary, and its warm reads against an exclusive volume.
    Strict,
    /// The mode `cached` against JuiceFS.
    Juicefs,
    /// An exclusive volume against one of the older binary.
    Exclusive,
    /// `stat` and `ls -lR` on a node that works alone, in every mode and on JuiceFS.
    Alone,
}

/// Which mounts do the work of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nodes {
    /// The first mount creates the files, and the last one is measured.
    One,
    /// The first and the last mount work at once, each in its own directory. Their rates are added.
    Both,
}

/// Rows that compare the same two subjects.
struct Comparison<'a> {
    /// Follows the title of each row.
    note: &'static str,
    subjects: [&'a Subject; 2],
    nodes: Nodes,
    scale: Scale,
    /// Each workload with the least ratio that meets its goal.
    rows: Vec<(Workload, f64)>,
}

/// Sizes for which a round takes about a second.
const SCALE: Scale =
    Scale { big_bytes: 128 << 20, names: 500, listed: 1_000, unpacked: 1_000, syncs: 200, ..Scale::FULL };

/// The same for subjects that need a round trip for each call.
const SMALL: Scale = Scale { names: 100, listed: 300, unpacked: 200, read_passes: 8, ..SCALE };

/// Both mounts change the root directory between rounds, which suspends its leases for a moment. Some rounds are shorter than that.
const SETTLE: Duration = Duration::from_millis(250);

/// The rows that change files.
const WRITES: [Workload; 5] = [CREATE, UNTAR, SMALL_APPENDS, APPEND, STREAM];

/// The goal of an exclusive volume is the speed of the older binary, less the noise between rounds.
const NO_SLOWER: f64 = 0.95;

/// Measures, prints and records each selected table.
pub fn run(dir: &Path, args: &Args) -> anyhow::Result<()> {
    for name in &args.only {
        let names = workload::ALL.map(|workload| workload.name);
        ensure!(names.contains(&name.as_str()), "there is no row {name}; choose from {}", names.join(", "));
    }
    let (old, juicefs) = (args.old_binary()?, args.juicefs()?);
    for group in args.groups::<Group>()? {
        let name = format!("shared-{group:?}").to_lowercase();
        let table = match (group, old.as_deref(), juicefs.as_deref()) {
            (Group::Cached, ..) => cached(dir, args),
            (Group::Alone, ..) if args.group.is_empty() && !args.only.is_empty() => continue,
            (Group::Alone, _, juicefs) => alone::table(dir, args, juicefs),
            (Group::Strict, old, _) => strict(dir, args, old),
            (Group::Juicefs, _, Some(juicefs)) => against_juicefs(dir, args, juicefs),
            (Group::Exclusive, Some(old), _) => exclusive(dir, args, old),
            (Group::Juicefs | Group::Exclusive, ..) => {
                let flag = if group == Group::Juicefs { "--juicefs" } else { "--old-binary" };
                ensure!(args.group.is_empty(), "the table {name} needs {flag}");
                eprintln!("{name}: skipped without {flag}");
                continue;
            }
        };
        tell(args, &name, &table.with_context(|| format!("measure the table {name}"))?)?;
    }
    Ok(())
}

fn with_goal(goal: f64, workloads: &[Workload]) -> Vec<(Workload, f64)> {
    workloads.iter().map(|workload| (*workload, goal)).collect()
}

fn cached(dir: &Path, args: &Args) -> anyhow::Result<String> {
    let program = tree::holdfast();
    let exclusive = Subject::exclusive("exclusive", dir, &program)?;
    let alone = Subject::shared("cached-alone", dir, &program, 1, Some("cached"))?;
    let pair = Subject::shared("cached", dir, &program, 2, Some("cached"))?;
    let compare = |note, subject, nodes, rows| Comparison {
        note,
        subjects: [subject, &exclusive],
        nodes,
        scale: SCALE,
        rows,
    };
    let comparisons = [
        compare(", one node alone", &alone, Nodes::One, with_goal(0.8, &WRITES)),
        compare(", two nodes at once", &pair, Nodes::Both, with_goal(0.6, &WRITES)),
        compare(", another node's files", &pair, Nodes::One, vec![(STAT, 0.8), (WARM_READ, 0.9)]),
    ];
    table(args, "`cached`", &comparisons)
}

fn strict(dir: &Path, args: &Args, old: Option<&Path>) -> anyhow::Result<String> {
    let program = tree::holdfast();
    let exclusive = Subject::exclusive("exclusive", dir, &program)?;
    let pair = Subject::shared("strict", dir, &program, 2, Some("strict"))?;
    let old = old.map(|old| Subject::shared("old-binary", dir, old, 2, None)).transpose()?;
    if old.is_none() {
        eprintln!("shared-strict: only warm reads are measured without --old-binary");
    }
    let compare = |other, scale, rows| Comparison {
        note: "",
        subjects: [&pair, other],
        nodes: Nodes::One,
        scale,
        rows,
    };
    let faster = with_goal(10.0, &[PYTHON, LIST, LINES, READERS]);
    let mut comparisons = Vec::from_iter(old.as_ref().map(|old| compare(old, SMALL, faster)));
    comparisons.push(compare(&exclusive, SCALE, vec![(WARM_READ, 0.8)]));
    table(args, "`strict`", &comparisons)
}

fn against_juicefs(dir: &Path, args: &Args, juicefs: &Path) -> anyhow::Result<String> {
    let pair = Subject::shared("cached", dir, &tree::holdfast(), 2, Some("cached"))?;
    let peer = Subject::juicefs(dir, juicefs)?;
    let rows =
        with_goal(1.0, &[CREATE, STAT, LIST, UNTAR, COLD_READ, WARM_READ, STREAM, SMALL_APPENDS, APPEND]);
    let comparison = Comparison { note: "", subjects: [&pair, &peer], nodes: Nodes::One, scale: SMALL, rows };
    table(args, "`cached`", &[comparison])
}

fn exclusive(dir: &Path, args: &Args, old: &Path) -> anyhow::Result<String> {
    let current = Subject::exclusive("exclusive", dir, &tree::holdfast())?;
    let old = Subject::exclusive("old-binary", dir, old)?;
    let rows = with_goal(NO_SLOWER, &[&WRITES[..], &[STAT, COLD_READ, WARM_READ]].concat());
    let comparison =
        Comparison { note: "", subjects: [&current, &old], nodes: Nodes::One, scale: SCALE, rows };
    table(args, "exclusive", &[comparison])
}

/// Measures the rows. The two subjects take turns, and each goes first in every other round.
fn table(args: &Args, column: &str, comparisons: &[Comparison<'_>]) -> anyhow::Result<String> {
    let mut table = format!(
        "Medians of {} rounds.\n\n| row | unit | {column} | compared with | its rate | ratio | goal | holds |\n|{}\n",
        args.rounds,
        "---|".repeat(8)
    );
    let is_chosen = |name: &str| args.only.is_empty() || args.only.iter().any(|only| only == name);
    for comparison @ Comparison { note, subjects, .. } in comparisons {
        for (workload, goal) in comparison.rows.iter().filter(|(workload, _)| is_chosen(workload.name)) {
            let mut rates = [Vec::new(), Vec::new()];
            for round in 0..usize::from(args.rounds) {
                for turn in [round % 2, 1 - round % 2] {
                    let rate = one_round(comparison, subjects[turn], workload, round);
                    rates[turn]
                        .push(rate.with_context(|| format!("{} on {}", workload.name, subjects[turn].name))?);
                }
            }
            eprintln!("{}{note}: {:.0?} against {:.0?}", workload.name, rates[0], rates[1]);
            table.push_str(&line(workload, note, subjects[1].name, rates.map(median), *goal));
        }
    }
    Ok(table)
}

/// Prepares and measures a workload in new directories, and removes them.
fn one_round(
    comparison: &Comparison<'_>,
    subject: &Subject,
    workload: &Workload,
    round: usize,
) -> anyhow::Result<f64> {
    let (scale, [first, last]) = (&comparison.scale, &subject.mounts);
    // Each worker's directory, on the mount that prepares it and on the mount that is measured.
    let dirs = |mounts: [&PathBuf; 2], worker| {
        mounts.map(|mount| mount.join(format!("{}-{round}-{worker}", workload.name)))
    };
    let workers = match comparison.nodes {
        Nodes::Both => vec![dirs([first, first], 1), dirs([last, last], 2)],
        Nodes::One if workload.prepares() => vec![dirs([first, last], 1)],
        Nodes::One => vec![dirs([last, last], 1)],
    };
    for [prepared, _] in &workers {
        fs::create_dir(prepared).context("create a directory")?;
        workload.prepare(prepared, scale).context("prepare the files")?;
    }
    std::thread::sleep(SETTLE);
    let rate = std::thread::scope(|scope| {
        let threads: Vec<_> =
            workers.iter().map(|[_, dir]| scope.spawn(|| workload.measure(dir, scale))).collect();
        let rates = threads.into_iter().map(|thread| thread.join().expect("a workload does not panic"));
        rates.sum::<anyhow::Result<f64>>()
    })?;
    for [_, dir] in &workers {
        fs::remove_dir_all(dir).context("remove the files")?;
        // Otherwise the removal would be committed during the other subject's round.
        let mount = dir.parent().context("a directory has a parent")?;
        fs::File::open(mount).and_then(|mount| mount.sync_all()).context("sync the removal")?;
    }
    Ok(rate)
}

fn line(workload: &Workload, note: &str, other_name: &str, [rate, other]: [f64; 2], goal: f64) -> String {
    let (Workload { name, title, unit, .. }, ratio) = (workload, rate / other);
    let holds = if ratio >= goal { "yes" } else { "**no**" };
    format!(
        "| {title}{note} (`{name}`) | {unit} | {rate:.0} | {other_name} | {other:.0} | {ratio:.2} | {goal} | {holds} |\n"
    )
}

#[cfg(test)]
mod tests {
    use super::{SCALE, STREAM, line, workload};

    #[test]
    fn a_ratio_below_its_goal_is_marked() {
        let cells = |rate| line(&STREAM, "", "exclusive", [rate, 200.0], 0.8);
        assert!(cells(160.0).ends_with("| MB/s | 160 | exclusive | 200 | 0.80 | 0.8 | yes |\n"));
        assert!(cells(150.0).ends_with("| 0.75 | 0.8 | **no** |\n"));
    }

    #[test]
    fn every_workload_runs_in_a_plain_directory() {
        let scale = ::bench::Scale {
            read_bytes: 1 << 20,
            big_bytes: 1 << 20,
            names: 5,
            listed: 5,
            unpacked: 5,
            syncs: 2,
            ..SCALE
        };
        for workload in workload::ALL {
            let dir = tempfile::tempdir().expect("a directory");
            workload.prepare(dir.path(), &scale).expect(workload.name);
            assert!(workload.measure(dir.path(), &scale).expect(workload.name) > 0.0);
        }
    }
}
