//! Runs the rows in rounds, on each subject in turn.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use types::ByteSize;

use crate::error::BenchError;
use crate::machine::{Machine, is_mount_point};
use crate::report::{LeftOut, Report, RowReport, Sample};
use crate::row::{At, Halt, Measure, Row, rows};
use crate::scale::Scale;
use crate::space;
use crate::stage::{Setup, Stage};
use crate::subject::Subject;

/// The default number of rounds. It is even because the first subject of a round is slower: of two subjects, each goes
/// first equally often.
pub const ROUNDS: u64 = 6;

/// What to measure, and where.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `holdfast` program, which serves the volume and the floors.
    pub program: PathBuf,
    /// A directory of the disk that is measured.
    pub dir: PathBuf,
    /// A running mount; without one a volume is made below `dir`.
    pub mount: Option<PathBuf>,
    /// A directory of another filesystem, to be measured in place of the plain directory and the floors.
    pub against: Option<PathBuf>,
    /// Names of rows; all if there are none.
    pub only: Vec<String>,
    /// Little work instead of that which the goals are measured with.
    pub quick: bool,
    /// The numbers of the rounds, usually `0..ROUNDS`. A round's number determines the order of the subjects.
    pub rounds: Range<u64>,
}

/// How far a benchmark has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    /// What is done now.
    pub row: &'static str,
    /// Steps that are done.
    pub done: u64,
    /// All steps.
    pub all: u64,
}

/// A benchmark that was checked and can run. Nothing was written yet.
pub struct Plan {
    options: Options,
    scale: Scale,
    rows: Vec<&'static Row>,
    left_out: Vec<LeftOut>,
    machine: Machine,
    needed: ByteSize,
    memory: ByteSize,
}

impl Plan {
    fn subjects(&self, row: &Row) -> &'static [Subject] {
        if self.options.against.is_some() { Subject::TWO } else { row.subjects }
    }

    /// Checks the options against what is there. Writes nothing.
    pub fn make(mut options: Options) -> Result<Plan, BenchError> {
        let chosen = choose(&options.only)?;
        let dir = |dir: &Path, option| {
            let refuse = || BenchError::NotADirectory { dir: dir.to_path_buf(), option };
            dir.canonicalize().ok().filter(|dir| dir.is_dir()).ok_or_else(refuse)
        };
        options.dir = dir(&options.dir, "--dir")?;
        if let Some(mount) = &options.mount {
            let mount = dir(mount, "--mount")?;
            if !is_mount_point(&mount) {
                return Err(BenchError::NotMounted(mount));
            }
            options.mount = Some(mount);
        }
        options.against = options.against.as_deref().map(|other| dir(other, "--against")).transpose()?;
        let mut left_out = Vec::new();
        let mut here = Vec::new();
        for row in chosen {
            match (row.missing)() {
                Some(why) => left_out.push(LeftOut { row: row.name.to_string(), why }),
                None => here.push(row),
            }
        }
        let scale = if options.quick { Scale::QUICK } else { Scale::FULL };
        let beside = if options.against.is_some() { Subject::TWO } else { Subject::TREES_AND_RAW };
        let needed = space::needed(&here, &scale, options.mount.is_none(), beside);
        let free = space::free(&options.dir)?;
        if needed > free {
            return Err(BenchError::NoRoom { dir: options.dir, needed, free });
        }
        let (memory, available) = (space::memory_needed(&here, &scale, beside), space::memory_free()?);
        if memory > available {
            return Err(BenchError::NoMemory { needed: memory, free: available });
        }
        let machine = Machine::here(&options.dir)?;
        Ok(Plan { options, scale, rows: here, left_out, machine, needed, memory })
    }

    /// What will be written where, in a sentence.
    pub fn announcement(&self) -> String {
        let dir = self.options.dir.display();
        let mount = match &self.options.mount {
            Some(mount) => format!("the volume mounted on {}", mount.display()),
            None => format!("a new volume on a {} disk", space::disk_bytes(&self.rows, &self.scale)),
        };
        if let Some(other) = &self.options.against {
            let each = space::largest(&self.rows, &self.scale, Subject::Mount);
            let other = other.display();
            return format!(
                "comparing {mount} with {other}; this writes up to {} to each and removes the files afterwards",
                ByteSize(each)
            );
        }
        format!(
            "benchmarking {mount}; this uses up to {} in {dir} (filesystem {}) and {} of memory, and \
             removes the files afterwards",
            self.needed, self.machine.filesystem, self.memory
        )
    }

    /// Measures. `stop` ends it between two calls with [`BenchError::Stopped`]; whatever the end, everything that was
    /// made is removed.
    pub fn run(self, stop: &AtomicBool, progress: &mut dyn FnMut(Step)) -> Result<Report, BenchError> {
        let chosen = |subject: &Subject| self.rows.iter().any(|row| self.subjects(row).contains(subject));
        let subjects: Vec<Subject> = Subject::ALL.into_iter().filter(chosen).collect();
        let setup = Setup {
            program: &self.options.program,
            dir: &self.options.dir,
            mount: self.options.mount.as_deref(),
            against: self.options.against.as_deref(),
            disk_bytes: space::disk_bytes(&self.rows, &self.scale),
        };
        let rounds = self.options.rounds.end.saturating_sub(self.options.rounds.start);
        let steps = |row: &&Row| self.subjects(row).len() as u64 * (rounds + 1);
        let all = self.rows.iter().map(steps).sum();
        let mut done = 0;
        let stage = Stage::set_up(&setup, &subjects, stop)?;
        let (mut reports, mut left_out) = (Vec::new(), self.left_out.clone());
        for row in &self.rows {
            let mut step = || {
                progress(Step { row: row.name, done, all });
                done += 1;
            };
            let mut dirs = BTreeMap::new();
            for subject in self.subjects(row) {
                dirs.insert(*subject, stage.make_row(*subject, row.name)?);
            }
            match self.measure(row, &stage, &dirs, stop, &mut step) {
                Ok(report) => reports.push(report),
                Err(_) if stop.load(Ordering::Relaxed) => return Err(BenchError::Stopped),
                Err((_, Halt::Stopped)) => return Err(BenchError::Stopped),
                Err((_, Halt::Skipped(why))) => left_out.push(LeftOut { row: row.name.to_string(), why }),
                Err((subject, Halt::Failed(source))) => {
                    return Err(BenchError::Row { row: row.name, who: subject.phrase(), source });
                }
            }
            for subject in self.subjects(row) {
                stage.clear_row(*subject, row.name)?;
            }
        }
        drop(stage);
        Ok(Report {
            version: env!("CARGO_PKG_VERSION").to_string(),
            quick: self.options.quick,
            rounds,
            machine: self.machine,
            rows: reports,
            left_out,
        })
    }

    /// Prepares a row in its directories and runs its rounds. An error names the subject that halted.
    fn measure(
        &self,
        row: &Row,
        stage: &Stage,
        dirs: &BTreeMap<Subject, PathBuf>,
        stop: &AtomicBool,
        step: &mut dyn FnMut(),
    ) -> Result<RowReport, (Subject, Halt)> {
        let (subjects, scale) = (self.subjects(row), &self.scale);
        let backing = stage.backing(row.name);
        let at = |subject: Subject, round: u64| At {
            dir: &dirs[&subject],
            backing: backing.as_deref().filter(|_| subject == Subject::File),
            is_own: stage.is_own(subject),
            subject,
            scale,
            round,
            stop,
        };
        for subject in subjects {
            step();
            (row.prepare)(&at(*subject, 0)).map_err(|halt| (*subject, halt))?;
        }
        let mut samples: BTreeMap<Subject, Vec<Sample>> = BTreeMap::new();
        for round in self.options.rounds.clone() {
            for subject in order(subjects, round) {
                step();
                let sample = match row.measure {
                    Measure::Rate(work) => work(&at(subject, round)).map(Sample::rate),
                    Measure::Latency(work) => work(&at(subject, round)).map(|calls| Sample::latency(&calls)),
                };
                samples.entry(subject).or_default().push(sample.map_err(|halt| (subject, halt))?);
            }
        }
        Ok(RowReport::new(row, &samples))
    }
}

fn choose(only: &[String]) -> Result<Vec<&'static Row>, BenchError> {
    let names = || rows().iter().map(|row| row.name).collect();
    for name in only {
        if !rows().iter().any(|row| row.name == name) {
            return Err(BenchError::UnknownRow { name: name.clone(), rows: names() });
        }
    }
    Ok(rows().iter().filter(|row| only.is_empty() || only.iter().any(|name| name == row.name)).collect())
}

/// Another one goes first in each round, and every other round goes backwards, so that no subject always follows the
/// same one.
fn order(subjects: &[Subject], round: u64) -> Vec<Subject> {
    let mut order = subjects.to_vec();
    order.rotate_left(round as usize % subjects.len());
    if round % 2 == 1 {
        order[1..].reverse();
    }
    order
}

#[cfg(test)]
mod tests {
    use super::{Options, Plan, choose, order};
    use crate::error::BenchError;
    use crate::subject::Subject;
    use std::collections::BTreeSet;

    #[test]
    fn each_goes_first_in_turn_and_none_is_left_out() {
        let first: BTreeSet<Subject> = (0..4).map(|round| order(Subject::TREES, round)[0]).collect();
        assert_eq!(first.len(), 4);
        for round in 0..5 {
            let all: BTreeSet<Subject> = order(Subject::TREES_AND_RAW, round).into_iter().collect();
            assert_eq!(all.len(), 5, "round {round}");
        }
        let after = |round| {
            let order = order(Subject::TREES, round);
            let mount = order.iter().position(|subject| *subject == Subject::Mount).expect("it takes part");
            order[(mount + 1) % order.len()]
        };
        assert_ne!(after(0), after(1), "none always follows the same");
    }

    #[test]
    fn rows_are_chosen_by_name_and_others_told() {
        assert_eq!(choose(&[]).expect("all").len(), crate::row::rows().len());
        let two: Vec<&str> =
            choose(&["unlink".into(), "create".into()]).expect("two").iter().map(|row| row.name).collect();
        assert_eq!(two, ["create", "unlink"], "in the order of the report");
        let Err(refusal) = choose(&["wriet".into()]) else { panic!("it exists") };
        assert!(refusal.to_string().contains("'wriet'") && refusal.to_string().contains("sequential-read"));
    }

    fn refused(dir: &str, mount: Option<&str>) -> BenchError {
        let options = Options {
            program: "holdfast".into(),
            dir: dir.into(),
            mount: mount.map(Into::into),
            against: None,
            only: Vec::new(),
            quick: true,
            rounds: 0..1,
        };
        Plan::make(options).err().expect("it is refused")
    }

    #[test]
    fn places_that_cannot_be_used_are_refused() {
        assert!(refused("/does/not/exist", None).to_string().contains("--dir"));
        assert!(refused("/proc/version", None).to_string().contains("not a directory"));
        assert!(refused("/", Some("/does/not/exist")).to_string().contains("--mount"));
        let tmp = tempfile::tempdir().expect("a folder");
        let text = refused("/", tmp.path().to_str()).to_string();
        assert!(text.contains("nothing is mounted on"), "{text}");
        let full = refused("/proc", None);
        assert!(matches!(&full, BenchError::NoRoom { free, .. } if free.0 == 0), "{full}");
    }
}
