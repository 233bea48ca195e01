//! How long each suite takes: the table `xtask/durations.txt`, and `cargo xtask durations`, which updates it.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use tooling::suite::Tier;
use tooling::tree;

/// The table, relative to the root.
pub const TABLE: &str = "xtask/durations.txt";

/// The file in the target directory to which runs append their times, in the format of the table.
const MEASURED: &str = "durations.txt";

const HEADER: &str = "\
# The seconds that each suite takes on two cores: without --full, and with it.
# ~ marks an estimate, and - an unknown time. `cargo xtask durations` enters the times of your runs.
";

/// The seconds assumed for a suite that the table lacks.
const UNLISTED: u64 = 240;

/// The same for the tests of a crate.
const UNLISTED_CRATE: u64 = 20;

/// Arguments of `durations`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The times that runs have recorded. Later lines win. [default: target/durations.txt]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
}

#[derive(Clone, Copy)]
struct Time {
    seconds: u64,
    is_estimate: bool,
}

/// The times of each suite without `--full` and with it.
#[derive(Default)]
pub struct Durations(BTreeMap<String, [Option<Time>; 2]>);

impl Durations {
    /// Reads the table.
    pub fn load() -> anyhow::Result<Durations> {
        Durations::default().with_file(&tree::root().join(TABLE))
    }

    fn with_file(self, path: &Path) -> anyhow::Result<Durations> {
        let failed = || format!("read {}", path.display());
        self.with(&fs::read_to_string(path).with_context(failed)?).with_context(failed)
    }

    /// Adds the times in `text`, which replace earlier ones.
    pub fn with(mut self, text: &str) -> anyhow::Result<Durations> {
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let [name, gate, full] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                bail!("expected a suite and two times: {line}");
            };
            let times = self.0.entry(name.to_owned()).or_default();
            for (time, word) in times.iter_mut().zip([gate, full]).filter(|(_, word)| *word != "-") {
                let seconds = word.trim_start_matches('~').parse();
                let seconds = seconds.with_context(|| format!("expected whole seconds: {line}"))?;
                *time = Some(Time { seconds, is_estimate: word.starts_with('~') });
            }
        }
        Ok(self)
    }

    /// The seconds that a suite takes in a run of this tier. If only its other time is known, that one counts.
    pub fn of(&self, suite: &str, tier: Tier) -> u64 {
        let [gate, full] = self.0.get(suite).copied().unwrap_or_default();
        let time = if tier >= Tier::Full { full.or(gate) } else { gate.or(full) };
        time.map_or(if suite.starts_with("unit::") { UNLISTED_CRATE } else { UNLISTED }, |time| time.seconds)
    }
}

impl fmt::Display for Durations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, times) in &self.0 {
            let [gate, full] = times.map(|time| match time {
                None => "-".to_owned(),
                Some(time) => format!("{}{}", if time.is_estimate { "~" } else { "" }, time.seconds),
            });
            writeln!(f, "{name:<32} {gate:>5} {full:>5}")?;
        }
        Ok(())
    }
}

/// Records the time of a whole suite that has passed. The table stays as it is, so that the shards do too.
pub fn record(suite: &str, tier: Tier, took: Duration) -> anyhow::Result<()> {
    let seconds = took.as_secs() + 1;
    let line = match tier {
        Tier::Gate | Tier::Smoke => format!("{suite} {seconds} -\n"),
        Tier::Full => format!("{suite} - {seconds}\n"),
        Tier::Long => return Ok(()),
    };
    let file = File::options().append(true).create(true).open(tree::target().join(MEASURED));
    file.and_then(|mut file| file.write_all(line.as_bytes())).context("record the time")
}

/// Enters recorded times into the table, and drops the suites that no longer exist.
pub fn update(args: &Args) -> anyhow::Result<()> {
    let default = [tree::target().join(MEASURED)];
    let files = if args.files.is_empty() { &default[..] } else { &args.files };
    let mut table = files.iter().try_fold(Durations::load()?, |table, file| table.with_file(file))?;
    let catalog = super::catalog::load()?;
    table.0.retain(|name, _| catalog.iter().any(|entry| entry.suite.name == *name));
    fs::write(tree::root().join(TABLE), format!("{HEADER}{table}")).with_context(|| format!("write {TABLE}"))
}

#[cfg(test)]
mod tests {
    use super::{Durations, Tier, UNLISTED};
    use crate::test::shards::SHARD_MAX;

    #[test]
    fn a_measurement_replaces_only_its_own_time() -> anyhow::Result<()> {
        let table = Durations::default().with("# A comment.\na ~5 ~50\nb - 7\n")?.with("a - 60\n")?;
        assert_eq!(Vec::from_iter(table.to_string().split_whitespace()), ["a", "~5", "60", "b", "-", "7"]);
        assert_eq!(["a", "b", "c"].map(|suite| table.of(suite, Tier::Gate)), [5, 7, UNLISTED]);
        assert!(["a 5", "a 5 6s"].iter().all(|bad| Durations::default().with(bad).is_err()));
        Ok(())
    }

    #[test]
    fn each_suite_fits_into_a_shard() -> anyhow::Result<()> {
        let table = Durations::load()?;
        for suite in table.0.keys() {
            assert!(table.of(suite, Tier::Full) <= SHARD_MAX, "{suite} takes longer than a shard: split it");
        }
        Ok(())
    }
}
