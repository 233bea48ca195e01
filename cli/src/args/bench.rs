//! Arguments of `bench` and of its internal commands.

use std::path::PathBuf;

use clap::Parser;

use super::ClusterArgs;

/// Arguments of `bench`.
#[derive(Parser, Debug)]
pub struct BenchArgs {
    /// Directory on the disk to measure; test files are created here and removed afterward.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,

    /// Measure this existing mount instead of a temporary volume in --dir.
    ///
    /// For a fair comparison, choose a --dir on the disk that stores the mount's data.
    #[arg(long, value_name = "DIR")]
    pub mount: Option<PathBuf>,

    /// Compare with this directory on another filesystem instead of the default baselines.
    #[arg(long, value_name = "DIR")]
    pub against: Option<PathBuf>,

    /// Run only this benchmark; can be repeated.
    ///
    /// The benchmarks are sequential-read, random-read, cold-sequential-read, cold-random-read, overwrite,
    /// append, big-file, parallel-writers, small-files, stat, create, rename, unlink, list, untar, sqlite and
    /// pgbench.
    #[arg(long, value_name = "ROW")]
    pub only: Vec<String>,

    /// Number of rounds of each benchmark (1 to 1000); the result is their median.
    #[arg(long, value_name = "N", default_value_t = ::bench::ROUNDS)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub rounds: u64,

    /// Number of the first round, so that separate runs can continue the rotation of the subjects.
    #[arg(long, hide = true, value_name = "N", default_value_t = 0)]
    pub first_round: u16,

    /// Run a smoke test that takes seconds; the results are not meaningful.
    #[arg(long)]
    pub quick: bool,

    /// Print JSON instead of a table.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `bench-floor`.
#[derive(Parser, Debug)]
pub struct BenchFloorArgs {
    /// Mount point.
    #[arg(long, value_name = "DIR")]
    pub mount: PathBuf,

    /// Pass operations through to this directory instead of keeping files in memory.
    #[arg(long, value_name = "DIR")]
    pub below: Option<PathBuf>,
}

/// Arguments of `bench-commits`.
#[derive(Parser, Debug)]
pub struct BenchCommitsArgs {
    /// The cluster to measure. The certificate must have the `operator` role.
    #[command(flatten)]
    pub cluster: ClusterArgs,

    /// Number of concurrent commands (1 to 256).
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub clients: u16,

    /// Duration in seconds.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
}

#[cfg(test)]
mod tests {
    use super::BenchArgs;
    use clap::{CommandFactory, Parser};

    #[test]
    fn there_is_at_least_one_round() {
        let rounds = |args: &[&str]| BenchArgs::try_parse_from(args).ok().map(|args| args.rounds);
        assert_eq!(rounds(&["bench"]), Some(6));
        assert_eq!(rounds(&["bench", "--rounds", "1"]), Some(1));
        assert_eq!(rounds(&["bench", "--rounds", "0"]), None);
    }

    #[test]
    fn the_help_of_only_lists_every_benchmark() {
        let command = BenchArgs::command();
        let only = command.get_arguments().find(|arg| arg.get_id() == "only").expect("--only");
        let help = only.get_long_help().expect("a long help").to_string();
        for row in ::bench::rows() {
            assert!(help.split([' ', ',', '.']).any(|word| word == row.name), "{} is missing", row.name);
        }
    }
}
