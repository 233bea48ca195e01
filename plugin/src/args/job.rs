//! Arguments of `job`, `policy` and `scrub`.

use clap::{Parser, Subcommand};
use status::scrub::{ScrubIntensity, ScrubWindow};
use types::{ByteSize, SizeError, spelling};

use super::ServerArg;
use super::options::{OfPolicy, OptionFlags};
use super::parse::days_up_to;

/// Arguments of `job`.
#[derive(Parser, Debug)]
pub struct JobArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: JobWhat,
}

/// The subcommands of `job`.
#[derive(Subcommand, Debug)]
pub enum JobWhat {
    /// List active and recent jobs.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show a job with its audit trail.
    #[command(alias = "describe")]
    Show {
        /// Number of the job, as shown by `holdfast job list`.
        #[arg(value_name = "JOB")]
        id: u64,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Set the bandwidth limit of all jobs together.
    ///
    /// The limit does not apply to rebuilds or to the scrub.
    Set {
        /// Bytes per second, at least 1MiB, or `none` for no limit.
        #[arg(long, value_name = "RATE", value_parser = rate)]
        bandwidth_limit: Rate,
    },
    /// Pause a job.
    Pause {
        /// Number of the job, as shown by `holdfast job list`.
        #[arg(value_name = "JOB")]
        id: u64,
    },
    /// Resume a paused job, or a canceled job `restore`.
    Resume {
        /// Number of the job, as shown by `holdfast job list`.
        #[arg(value_name = "JOB")]
        id: u64,
    },
    /// Cancel a job. Data that has already moved stays where it is.
    ///
    /// A change of redundancy cannot be canceled; set the old value again instead.
    Cancel {
        /// Number of the job, as shown by `holdfast job list`.
        #[arg(value_name = "JOB")]
        id: u64,
    },
    /// Wait until a job ends.
    ///
    /// Exits with code 1 if the job fails or is canceled. Interrupting the command does not affect the job.
    Wait {
        /// Number of the job, as shown by `holdfast job list`.
        #[arg(value_name = "JOB")]
        id: u64,
    },
    /// Show the bandwidth limit of all jobs together, or set it as `job set` does.
    ///
    /// The limit does not apply to rebuilds or to the scrub.
    Limit {
        /// Bytes per second, at least 1MiB, or `none` for no limit.
        #[arg(value_name = "RATE", value_parser = rate)]
        rate: Option<Rate>,
    },
}

/// A limit in bytes per second, or none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate(pub Option<u64>);

pub(super) fn rate(text: &str) -> Result<Rate, SizeError> {
    ByteSize::parse_rate(text).map(Rate)
}

/// Arguments of `policy`.
#[derive(Parser, Debug)]
pub struct PolicyArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: PolicyWhat,
}

/// The subcommands of `policy`.
#[derive(Subcommand, Debug)]
pub enum PolicyWhat {
    /// Show the storage policy of a volume and of its directories and files, and where its data is.
    #[command(visible_alias = "show", aliases = ["describe", "list"])]
    Get {
        /// Name of the volume.
        volume: String,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Change the storage policy of a volume, directory or file, which can stay in use.
    ///
    /// A job converts the existing data to a new redundancy or placement. Compression and deduplication apply to new
    /// data. Encryption cannot be changed.
    #[command(group(clap::ArgGroup::new("policy").required(true).multiple(true)))]
    Set {
        /// Name of the volume.
        volume: String,

        /// Change only this directory or file, given from the root of the volume.
        #[arg(long)]
        path: Option<String>,

        /// The new values.
        #[command(flatten)]
        options: OptionFlags<OfPolicy>,

        /// Do not ask at a terminal before lowering the redundancy to a single copy.
        #[arg(long, short = 'y')]
        yes: bool,

        /// Wait until all data is converted; exit with code 1 if the job fails or is canceled.
        #[arg(long)]
        wait: bool,
    },
    /// Remove the policy of a directory or file, which then inherits its parent's policy.
    #[command(visible_alias = "delete")]
    Unset {
        /// Name of the volume.
        volume: String,

        /// The directory or file, given from the root of the volume.
        #[arg(long)]
        path: String,

        /// Do not ask at a terminal before lowering the redundancy to a single copy.
        #[arg(long, short = 'y')]
        yes: bool,

        /// Wait until all data is converted; exit with code 1 if the job fails or is canceled.
        #[arg(long)]
        wait: bool,
    },
    /// Show who changed the storage policy of a volume, and when.
    History {
        /// Name of the volume.
        volume: String,

        /// Print the jobs as JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
}

/// Arguments of `scrub`.
#[derive(Parser, Debug)]
pub struct ScrubArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: ScrubWhat,
}

/// The subcommands of `scrub`.
#[derive(Subcommand, Debug)]
pub enum ScrubWhat {
    /// Show the progress, the settings and the latest changes.
    #[command(visible_alias = "show", alias = "describe")]
    Status {
        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Start a pass now, even outside the window.
    ///
    /// If a pass is under way, that pass continues instead. The intensity determines how long it takes.
    Start {
        /// Wait until the pass ends; exit with code 1 if it finds a bad copy or skips a disk.
        #[arg(long)]
        wait: bool,
    },
    /// Pause the scrub until it is resumed.
    Pause,
    /// Resume the scrub where it was paused.
    Resume,
    /// Change the period, the window or the intensity.
    #[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
    Set {
        /// Verify all data every DAYS days (1 to 365), or `default` for the server's --scrub-days.
        #[arg(long = "period", visible_alias = "scrub-period", alias = "scrub-days")]
        #[arg(value_name = "DAYS", value_parser = days, group = "setting")]
        period_days: Option<u16>,

        /// Time of day in UTC at which the scrub may run, for example 22:00-06:00, or `always`.
        #[arg(long, value_name = "FROM-TO", group = "setting")]
        window: Option<ScrubWindow>,

        /// How fast to read: `low`, `normal` or `high`.
        ///
        /// `normal` finishes a pass within the period, `low` reads half as fast, and `high` reads at full speed
        /// for half of the time.
        #[arg(long, value_name = "LEVEL", group = "setting")]
        intensity: Option<ScrubIntensity>,
    },
}

/// Parses a period; 0 stands for the default.
fn days(text: &str) -> Result<u16, String> {
    match spelling::is_one_of(text, &["default"]) {
        true => Ok(0),
        false => days_up_to(365)(text).map_err(|why| format!("{why}, or `default`")),
    }
}

#[cfg(test)]
mod tests {
    use super::{Rate, days, rate};
    use crate::args::Args;
    use clap::Parser;

    #[test]
    fn zero_is_neither_a_rate_nor_a_period() {
        assert_eq!(
            ["2KiB/s", "none", "0"].map(|text| rate(text).ok()),
            [Some(Rate(Some(2048))), Some(Rate(None)), None]
        );
        assert_eq!(
            ["30", "7d", "default", "0", "366"].map(|text| days(text).ok()),
            [Some(30), Some(7), Some(0), None, None]
        );
    }

    #[test]
    fn data_may_come_before_or_after_the_subcommand() {
        let parses = |line: &str| Args::try_parse_from(line.split(' ')).is_ok();
        assert!(parses("holdfast disk --data d fail x") && parses("holdfast disk fail x --data d"));
        assert!(parses("holdfast scrub set --data d --window 22:00-06:00 --intensity low"));
        assert!(!parses("holdfast scrub set --data d"), "there is nothing to set");
    }
}
