//! Reads of metadata on a node that works alone, in each mode and on JuiceFS, with the reads that reach the leader.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::subject::Subject;
use crate::bench::{Args, median};

const DIRECTORIES: usize = 30;
const FILES: usize = 3_000;

/// How long `stat` is repeated. Both filesystems let the kernel cache for a second, so this includes the renewals.
const WINDOW: Duration = Duration::from_secs(2);

/// It sends every request to the leader, so it gets only one round.
const SLOW_MODE: &str = "uncached";
const MODES: [&str; 4] = ["strict", "cached", "close-to-open", SLOW_MODE];

/// The first row is measured once, right after the files were created.
const ROWS: [&str; 3] = ["first `stat` of 3,000 new files", "repeated `stat` of them", "a second `ls -lR`"];

/// A subject with its files, and its rounds of each row.
struct Column {
    subject: Subject,
    top: PathBuf,
    files: Vec<PathBuf>,
    rounds: [Vec<Round>; ROWS.len()],
}

#[derive(Clone, Copy)]
struct Round {
    /// Files per second.
    rate: f64,
    leader_reads: Option<u64>,
}

/// Measures all subjects. They take turns, and another one goes first in each round.
pub fn table(dir: &Path, args: &Args, juicefs: Option<&Path>) -> anyhow::Result<String> {
    let mut columns = Vec::new();
    for mode in MODES {
        columns.push(Column::new(Subject::shared(mode, dir, &tree::holdfast(), 1, Some(mode))?)?);
    }
    if let Some(juicefs) = juicefs {
        columns.push(Column::new(Subject::juicefs(dir, juicefs)?)?);
    }
    for round in 0..usize::from(args.rounds) {
        for turn in 0..columns.len() {
            let at = (round + turn) % columns.len();
            let (name, column) = (columns[at].subject.name, &mut columns[at]);
            if round == 0 || name != SLOW_MODE {
                column.one_round().with_context(|| format!("measure {name}"))?;
            }
        }
    }
    let measured: Vec<_> = columns.iter().map(|column| (column.subject.name, &column.rounds)).collect();
    Ok(render(args.rounds, &measured))
}

impl Column {
    fn new(subject: Subject) -> anyhow::Result<Column> {
        let top = subject.mounts[0].join("tree");
        let directories: Vec<_> = (0..DIRECTORIES).map(|number| top.join(number.to_string())).collect();
        directories.iter().try_for_each(fs::create_dir_all).context("create a directory")?;
        let path = |number: usize| directories[number * DIRECTORIES / FILES].join(format!("file-{number}"));
        let files: Vec<_> = (0..FILES).map(path).collect();
        files.iter().try_for_each(|path| File::create_new(path).map(drop)).context("create a file")?;
        let mut column = Column { subject, top, files, rounds: Default::default() };
        column.measure(0, |column| column.stat(Duration::ZERO))?;
        Ok(column)
    }

    fn one_round(&mut self) -> anyhow::Result<()> {
        // The turns of the other subjects have emptied the kernel's caches.
        self.list()?;
        self.measure(2, Column::list)?;
        self.measure(1, |column| column.stat(WINDOW))
    }

    /// Times work that returns its number of files.
    fn measure(&mut self, row: usize, work: fn(&Column) -> anyhow::Result<usize>) -> anyhow::Result<()> {
        let (before, began) = (self.subject.leader_reads()?, Instant::now());
        let rate = work(self)? as f64 / began.elapsed().as_secs_f64();
        let leader_reads = self.subject.leader_reads()?.zip(before).map(|(after, before)| after - before);
        self.rounds[row].push(Round { rate, leader_reads });
        Ok(())
    }

    /// Examines all files, again and again until the time is over.
    fn stat(&self, time: Duration) -> anyhow::Result<usize> {
        let (began, mut count) = (Instant::now(), 0);
        while count == 0 || began.elapsed() < time {
            self.files.iter().try_for_each(|path| fs::metadata(path).map(drop)).context("stat a file")?;
            count += FILES;
        }
        Ok(count)
    }

    /// The real program, because it also asks for each file's ACL and security label.
    fn list(&self) -> anyhow::Result<usize> {
        let text = shell::read(Command::new("ls").arg("-lR").arg(&self.top))?;
        let files = text.lines().filter(|line| line.starts_with('-')).count();
        ensure!(files == FILES, "listed {files} files, expected {FILES}");
        Ok(files)
    }
}

fn render(rounds: u16, measured: &[(&str, &[Vec<Round>; ROWS.len()])]) -> String {
    let mut table = format!(
        "Medians of {rounds} rounds; the first `stat` and the mode `{SLOW_MODE}` have one.\n\n\
         | row | subject | files/s | reads at the leader, most in a round | / JuiceFS | goal | holds |\n|{}\n",
        "---|".repeat(7)
    );
    let rate_of = |rounds: &[Round]| median(rounds.iter().map(|round| round.rate).collect());
    for (row, title) in ROWS.iter().enumerate() {
        let peer =
            measured.iter().find(|(name, _)| !MODES.contains(name)).map(|(_, rounds)| rate_of(&rounds[row]));
        for (name, rounds) in measured {
            let (rate, reads) =
                (rate_of(&rounds[row]), rounds[row].iter().filter_map(|round| round.leader_reads).max());
            let reads = reads.map_or("-".to_owned(), |reads| reads.to_string());
            let ratio = peer.map_or("-".to_owned(), |peer| format!("{:.2}", rate / peer));
            let goal = match peer.filter(|_| row > 0 && *name == "strict") {
                Some(peer) if rate > peer => "above 1 | yes",
                Some(_) => "above 1 | **no**",
                None => "- | -",
            };
            table.push_str(&format!("| {title} | {name} | {rate:.0} | {reads} | {ratio} | {goal} |\n"));
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::{Round, render};

    #[test]
    fn strict_meets_its_goal_only_ahead_of_juicefs() {
        let rounds = |rates: [f64; 3], leader_reads| rates.map(|rate| vec![Round { rate, leader_reads }]);
        let (strict, peer) = (rounds([1.0, 30.0, 10.0], Some(7)), rounds([2.0, 20.0, 10.0], None));
        let table = render(1, &[("strict", &strict), ("JuiceFS", &peer)]);
        for line in [
            "new files | strict | 1 | 7 | 0.50 | - | - |",
            "them | strict | 30 | 7 | 1.50 | above 1 | yes |",
            "`ls -lR` | strict | 10 | 7 | 1.00 | above 1 | **no** |",
            "`ls -lR` | JuiceFS | 10 | - | 1.00 | - | - |",
        ] {
            assert!(table.contains(line), "{line} is not in {table}");
        }
    }
}
