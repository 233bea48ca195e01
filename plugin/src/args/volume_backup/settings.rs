//! Arguments of `backup target` and `backup plan`.

use std::path::PathBuf;

use clap::Subcommand;
use status::volume_backup::{DEFAULT_SCHEDULE, KEPT_AFTER_DELETION_MIN};
use types::spelling::{self, DurationError};
use types::{RetentionError, Schedule};

use super::backup_bucket;
use crate::args::job::rate;
use crate::args::{Rate, StoreArgs};

const DAY: u64 = 86_400;

/// The subcommands of `backup target`.
#[derive(Subcommand, Debug)]
pub enum TargetWhat {
    /// Test a bucket, and add it as a target for backups and restores.
    ///
    /// The cluster stores the paths of the files, not their contents. On several machines, the files must be on the replicator's
    /// machine. On Kubernetes, set the chart value cluster.backupTargets instead.
    #[command(visible_alias = "create")]
    Add(Box<AddTargetArgs>),
    /// List the targets and their state.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show the settings and the state of a target.
    #[command(alias = "describe")]
    Show {
        /// Name of the target.
        name: String,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Change the lock or the bandwidth of a target, or whether it is read-only.
    ///
    /// Existing locks are never shortened. To change other settings, use `holdfast backup target add --replace`.
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Set {
        /// Name of the target.
        name: String,

        /// Protect each backup with Object Lock for at least this long, or `none`; a bare number is days.
        #[arg(long, value_name = "DURATION", value_parser = lock, group = "settings")]
        lock: Option<Lock>,

        /// Limit the uploads of all its backups together, for example to 50MiB/s; or `none`.
        #[arg(long, value_name = "RATE", value_parser = rate, group = "settings")]
        bandwidth: Option<Rate>,

        /// Use the target only for restores.
        #[arg(long, value_name = "BOOL", value_parser = boolean, num_args = 0..=1, default_missing_value = "true", group = "settings")]
        read_only: Option<bool>,

        /// Do not ask at a terminal before lengthening the lock.
        #[arg(long, short = 'y')]
        yes: bool,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Remove a target that no plan uses.
    ///
    /// Its backups stay in the bucket, but their locks are no longer renewed.
    #[command(visible_alias = "delete")]
    Remove {
        /// Name of the target.
        name: String,
    },
}

/// Arguments of `backup target add`.
#[derive(clap::Args, Debug)]
#[command(mut_arg("bucket", |arg| backup_bucket(arg.required(true), "Prefix of an S3 bucket that is empty, or has backups with the same key")))]
pub struct AddTargetArgs {
    /// Name of the target: 1 to 63 lowercase letters, digits and hyphens.
    pub name: String,

    /// The bucket.
    #[command(flatten)]
    pub store: StoreArgs,

    /// File with the key that encrypts the backups, from `holdfast backup create-key`.
    #[arg(long, value_name = "FILE")]
    pub backup_key: PathBuf,

    /// Protect each backup with Object Lock for at least this long, for example 14d or 6mo; a bare number is days.
    ///
    /// The bucket must have Object Lock enabled. Nobody can delete a locked backup, so expired and deleted backups take space for
    /// up to twice this time.
    #[arg(long, value_name = "DURATION", value_parser = lock, conflicts_with = "read_only")]
    pub lock: Option<Lock>,

    /// Limit the uploads of all its backups together, for example to 50MiB/s. Restores are not limited.
    #[arg(long, value_name = "RATE", value_parser = rate, conflicts_with = "read_only")]
    pub bandwidth: Option<Rate>,

    /// Use the target only for restores, and change nothing in the bucket.
    #[arg(long)]
    pub read_only: bool,

    /// Replace all settings of an existing target with this name.
    #[arg(long)]
    pub replace: bool,

    /// With --lock, do not ask for confirmation at a terminal.
    #[arg(long, short = 'y')]
    pub yes: bool,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// The subcommands of `backup plan`.
#[derive(Subcommand, Debug)]
pub enum PlanWhat {
    /// Back up volumes on a schedule, all at the same instant.
    ///
    /// The first backup begins at once. On Kubernetes, create a BackupPlan resource instead.
    Create {
        /// Name of the plan: lowercase letters, digits and hyphens.
        name: String,

        /// A volume to back up; repeat the flag for volumes that belong together.
        #[arg(long = "volume", value_name = "VOLUME", required = true, value_delimiter = ',')]
        volumes: Vec<String>,

        /// The target [default: the only one that is not read-only].
        #[arg(long, value_name = "NAME")]
        target: Option<String>,

        /// Intervals with the number of backups to keep, such as 1h:24,1d:14; or `none` for manual backups only.
        #[arg(long, value_name = "SCHEDULE", default_value = DEFAULT_SCHEDULE, value_parser = schedule)]
        schedule: String,

        /// When backups begin and end.
        #[command(flatten)]
        times: TimesArgs,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// List the plans with their last backups.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show the settings and the state of a plan.
    #[command(alias = "describe")]
    Show {
        /// Name of the plan.
        name: String,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Change the schedule, the times or the volumes of a plan.
    ///
    /// Scheduled backups that the new schedule does not keep will expire.
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true).args(["at", "time_zone", "keep_after_deletion"]))]
    Set {
        /// Name of the plan.
        name: String,

        /// Intervals with the number of backups to keep, such as 1h:24,1d:14; or `none` for manual backups only.
        #[arg(long, value_name = "SCHEDULE", value_parser = schedule, group = "settings")]
        schedule: Option<String>,

        /// When backups begin and end.
        #[command(flatten)]
        times: TimesArgs,

        /// A volume to back up from now on; repeat the flag for all of them.
        #[arg(long = "volume", value_name = "VOLUME", value_delimiter = ',', group = "settings")]
        volumes: Vec<String>,

        /// Do not ask at a terminal before keeping fewer backups or volumes.
        #[arg(long, short = 'y')]
        yes: bool,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Stop the scheduled backups of a plan, and their expiry.
    Pause {
        /// Name of the plan.
        name: String,
    },
    /// Continue a paused plan.
    Resume {
        /// Name of the plan.
        name: String,
    },
    /// Free the disk space of the snapshots that a plan holds.
    ///
    /// Its backups stay. Its next backup uploads all data again.
    Reset {
        /// Name of the plan.
        name: String,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// End a plan. Its backups stay until you delete them.
    Delete {
        /// Name of the plan.
        name: String,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// The flags of a plan that say when its backups begin and end.
#[derive(clap::Args, Debug)]
pub struct TimesArgs {
    /// A time of day such as 02:30, a cron line such as '30 2 * * 1-5', or `none` for midnight.
    ///
    /// All intervals of the schedule begin at a time of day. With a cron line, backups are taken at its times only, and the
    /// schedule says which of them are kept.
    #[arg(long, visible_alias = "cron", value_name = "TIME")]
    pub at: Option<String>,

    /// The time zone of --at and of the schedule's days, such as Europe/Berlin; or `none` for UTC.
    #[arg(long, alias = "timezone", value_name = "ZONE")]
    pub time_zone: Option<String>,

    /// Let the scheduled backups expire this long after all volumes of the plan are deleted, or `forever`; a bare number is days.
    #[arg(long, value_name = "DURATION", value_parser = kept)]
    pub keep_after_deletion: Option<Kept>,
}

fn schedule(text: &str) -> Result<String, RetentionError> {
    text.parse::<Schedule>().map(|_| text.to_owned())
}

/// Parses a retention in seconds, in which a bare number is days.
fn retention(text: &str) -> Result<u64, DurationError> {
    match spelling::retention(text) {
        Err(DurationError::NoUnit(days)) => Ok(days.saturating_mul(DAY)),
        parsed => parsed,
    }
}

/// The seconds for which the backups of deleted volumes stay, or `None` until they are deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kept(pub Option<u64>);

fn kept(text: &str) -> anyhow::Result<Kept> {
    if spelling::is_one_of(text, &["forever", "none"]) {
        return Ok(Kept(None));
    }
    let seconds = retention(text)?;
    anyhow::ensure!(
        seconds >= KEPT_AFTER_DELETION_MIN,
        "expected at least a day, such as 30d or 6mo, or forever"
    );
    Ok(Kept(Some(seconds)))
}

/// The seconds for which Object Lock protects a backup, or `None` for no lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lock(pub Option<u64>);

fn lock(text: &str) -> anyhow::Result<Lock> {
    if spelling::is_one_of(text, &["none"]) {
        return Ok(Lock(None));
    }
    let seconds = retention(text)?;
    anyhow::ensure!(
        (1..=3_650 * DAY).contains(&seconds),
        "expected a duration of up to 10 years, such as 14d or 6mo, or none"
    );
    Ok(Lock(Some(seconds)))
}

fn boolean(text: &str) -> Result<bool, &'static str> {
    spelling::boolean(text).ok_or("expected true or false")
}
