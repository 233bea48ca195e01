//! Arguments of `backup`.

mod claim;
mod moment;
mod mount;
mod restore_all;
mod settings;

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Parser, Subcommand};
use types::{ByteSize, spelling};

pub use self::claim::ClaimArgs;
pub use self::moment::Moment;
pub use self::mount::BackupMountArgs;
pub use self::restore_all::RestoreAllArgs;
pub use self::settings::{AddTargetArgs, Lock, PlanWhat, TargetWhat, TimesArgs};
use super::options::{OfRestore, OptionFlags};
use super::{ServerArg, StoreArgs};

/// Arguments of `backup`.
#[derive(Parser, Debug)]
pub struct VolumeBackupArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: VolumeBackupWhat,
}

/// The subcommands of `backup`.
#[derive(Subcommand, Debug)]
pub enum VolumeBackupWhat {
    /// Create the key that encrypts backups.
    ///
    /// Keep a copy outside the cluster. Without the key, nobody can read the backups.
    CreateKey {
        /// The new file; an existing one is never replaced.
        file: PathBuf,
    },
    /// Manage the buckets that backups go to.
    #[command(subcommand)]
    Target(TargetWhat),
    /// Choose which volumes are backed up, and how often.
    #[command(subcommand)]
    Plan(PlanWhat),
    /// Take a backup now, and wait for it.
    ///
    /// The backup stays until you delete it. The exit code is 1 if it lacks unreadable files, or if it fails for a minute
    /// without progress. It continues in the background even then, and if you interrupt the command.
    #[command(visible_alias = "create")]
    Now {
        /// The plan, or one of its volumes or claims.
        #[arg(value_name = "PLAN")]
        name: String,

        /// Return once the backup is requested.
        #[arg(long)]
        no_wait: bool,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// List backups, oldest first, including those of other clusters.
    ///
    /// The exit code is 1 if a target or a backup cannot be read.
    List {
        /// List only the backups of this plan or, if there are none, of this volume or NAMESPACE/CLAIM.
        name: Option<String>,

        /// Also list the expired and deleted backups that Object Lock still keeps, and those of other volumes that had NAME. They
        /// can be restored.
        #[arg(long)]
        all: bool,

        /// Where the backups are.
        #[command(flatten)]
        source: SourceArgs,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show one backup and its volumes.
    #[command(alias = "describe")]
    Show {
        /// The backup: an ID, or NAME@latest for the newest complete one of a plan, a volume or a NAMESPACE/CLAIM. NAME@TIME, as in
        /// db@2026-12-24T18:00Z, is the newest from that time or earlier.
        backup: BackupName,

        /// Where the backups are.
        #[command(flatten)]
        source: SourceArgs,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// List a directory in a backup.
    Ls {
        /// The directory.
        #[command(flatten)]
        files: BackupFilesArgs,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Copy a file or a directory from a backup to this machine.
    ///
    /// The command reads the bucket itself, so on Kubernetes it needs --bucket. It replaces no existing file. After an error or
    /// an interruption, the same command continues. The exit code is 1 if a file is incomplete.
    Extract {
        /// What to copy.
        #[command(flatten)]
        files: BackupFilesArgs,

        /// Directory in which the file or directory is created; created if missing.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,

        /// Continue after damage, and keep what remains of each damaged file as NAME.NUMBER.partial.
        #[arg(long)]
        partial: bool,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Show backups as a read-only directory on this machine.
    ///
    /// The directory has PLAN/TIME_ID/VOLUME for each backup, and a link PLAN/latest. The command reads the bucket itself, so on
    /// Kubernetes it needs --bucket. It runs until you interrupt it or unmount the directory. Damaged files fail with an I/O error.
    Mount(Box<BackupMountArgs>),
    /// Restore the volumes of a backup as new volumes, and wait for them.
    ///
    /// No existing volume is changed. On Kubernetes, the command also creates the claims. The restore continues if you interrupt
    /// the command; repeat it to wait again. The exit code is 1 if the restore fails or a file is incomplete.
    Restore(Box<BackupRestoreArgs>),
    /// Restore all claims of some namespaces, or everything in the backups.
    ///
    /// Each claim, or outside Kubernetes each volume, gets its old name and its newest complete backup. Missing namespaces are
    /// created, and nothing that exists is changed. If you interrupt the command, repeat it to continue. The exit code is 1 if a
    /// claim has no backup of that time, or cannot be restored.
    RestoreAll(Box<RestoreAllArgs>),
    /// List running and recent restores.
    Restores {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// End a restore that is not done, and delete its incomplete volume.
    CancelRestore {
        /// The new volume.
        #[arg(value_name = "VOLUME")]
        name: String,
    },
    /// Check that backups can be restored.
    ///
    /// Without --full, the command only checks that their objects exist. The exit code is 1 if a backup is damaged or cannot be
    /// checked.
    Verify {
        /// The backup: an ID or NAME@latest [default: all].
        backup: Option<BackupName>,

        /// Read and check all data.
        #[arg(long)]
        full: bool,

        /// Where the backups are.
        #[command(flatten)]
        source: SourceArgs,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Keep a scheduled backup until it is deleted.
    Keep {
        /// The backup: an ID or NAME@latest.
        backup: BackupName,

        /// Let it expire again.
        #[arg(long)]
        undo: bool,

        /// The target that has the backup [default: search all].
        #[arg(long, value_name = "NAME")]
        target: Option<String>,
    },
    /// Delete backups.
    ///
    /// Other backups are not affected. This cannot be undone.
    Delete {
        /// The backups: IDs or NAME@latest.
        #[arg(value_name = "BACKUP", required_unless_present = "series", conflicts_with = "series")]
        backups: Vec<BackupName>,

        /// Delete all backups whose IDs begin with SERIES and a hyphen, such as those of a deleted plan.
        #[arg(long, value_name = "SERIES")]
        series: Option<backup_format::SeriesId>,

        /// The target that has the backups [default: search all].
        #[arg(long, value_name = "NAME")]
        target: Option<String>,

        /// Do not ask for confirmation; required if standard input is not a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// Where a command that only reads finds the backups: in the targets of a cluster, or in a bucket.
#[derive(clap::Args, Debug)]
#[command(mut_arg("bucket", |arg| backup_bucket(arg, "Read the backups under this prefix directly, without a cluster")))]
pub struct SourceArgs {
    /// Look only in this target of the cluster [default: all].
    #[arg(long, value_name = "NAME", conflicts_with = "bucket")]
    pub target: Option<String>,

    /// The bucket.
    #[command(flatten)]
    pub store: StoreArgs,

    /// File with the key that encrypts the backups; required with --bucket.
    #[arg(long, value_name = "FILE", requires = "bucket")]
    pub backup_key: Option<PathBuf>,
}

fn backup_bucket(arg: clap::Arg, help: &'static str) -> clap::Arg {
    arg.requires("backup_key").help(help).long_help(help)
}

/// A file or a directory in a backup.
#[derive(clap::Args, Debug)]
pub struct BackupFilesArgs {
    /// The backup: an ID, or NAME@latest for the newest complete one of a plan, a volume or a NAMESPACE/CLAIM. NAME@TIME, as in
    /// db@2026-12-24T18:00Z, is the newest from that time or earlier.
    pub backup: BackupName,

    /// A file or a directory, from the volume's root.
    #[arg(default_value = "/")]
    pub path: PathBuf,

    /// The volume or NAMESPACE/CLAIM, if the backup has several.
    #[arg(long, value_name = "VOLUME")]
    pub volume: Option<String>,

    /// Where the backups are.
    #[command(flatten)]
    pub source: SourceArgs,
}

/// Arguments of `backup restore`.
#[derive(clap::Args, Debug)]
pub struct BackupRestoreArgs {
    /// The backup: an ID, or NAME@latest for the newest complete one of a plan, a volume or a NAMESPACE/CLAIM. NAME@TIME, as in
    /// db@2026-12-24T18:00Z, is the newest from that time or earlier.
    pub backup: BackupName,

    /// Restore only this volume or NAMESPACE/CLAIM of the backup.
    #[arg(long, value_name = "VOLUME")]
    pub volume: Option<String>,

    /// Name of the new volume or, on Kubernetes, of the new claim [default: the name in the backup].
    #[arg(long = "as", value_name = "NAME")]
    pub name: Option<String>,

    /// The target that has the backup [default: search all].
    #[arg(long, value_name = "NAME")]
    pub target: Option<String>,

    /// Restore what remains of a damaged or partial backup.
    #[arg(long)]
    pub partial: bool,

    /// Restore an encrypted volume without encryption.
    #[arg(long, conflicts_with = types::VolumeOptions::ENCRYPTION)]
    pub unencrypted: bool,

    /// Return once the restore has begun.
    #[arg(long)]
    pub no_wait: bool,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,

    /// The new claims.
    #[command(flatten)]
    pub claim: ClaimArgs,

    /// Size of the new volume [default: its size in the backup].
    #[arg(long, value_name = "SIZE", help_heading = OfRestore::HEADING, value_parser = ByteSize::parse_input)]
    pub size: Option<ByteSize>,

    /// Metadata partition of the new volume.
    #[arg(long, value_name = "N", help_heading = OfRestore::HEADING)]
    pub partition: Option<u8>,

    /// The options that differ from those in the backup.
    #[command(flatten)]
    pub options: OptionFlags<OfRestore>,
}

/// How a command names a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupName {
    /// By its ID.
    Id(String),
    /// The newest complete backup of a plan, a volume or a claim; `None` for that of the only plan.
    Latest(Option<String>),
    /// The same among the backups from this time or earlier.
    At(String, Moment),
}

impl FromStr for BackupName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<BackupName, &'static str> {
        let (text, is_latest) = (text.trim(), |word| spelling::is_one_of(word, &["latest"]));
        let is_id = text.parse::<backup_format::BackupId>().is_ok()
            || text.parse::<backup_format::ManifestName>().is_ok();
        match text.split_once('@') {
            Some((name, word)) if !name.is_empty() && is_latest(word) => {
                Ok(BackupName::Latest(Some(name.to_owned())))
            }
            Some((name, word)) if !name.is_empty() && word.starts_with(|c: char| c.is_ascii_digit()) => {
                Ok(BackupName::At(name.to_owned(), word.parse()?))
            }
            None if is_latest(text) => Ok(BackupName::Latest(None)),
            None if is_id => Ok(BackupName::Id(text.to_owned())),
            _ => Err(
                "expected an ID from `holdfast backup list`, or NAME@latest or NAME@TIME with the name of a plan or a volume",
            ),
        }
    }
}
