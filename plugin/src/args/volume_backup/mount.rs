//! Arguments of `backup mount`.

use std::path::PathBuf;

use super::{BackupName, SourceArgs};

/// Arguments of `backup mount`.
#[derive(clap::Args, Debug)]
pub struct BackupMountArgs {
    /// The mount point, which must exist.
    pub dir: PathBuf,

    /// Show only this backup: an ID, NAME@latest or NAME@TIME. If it has one volume, its files are directly in the mount point.
    pub backup: Option<BackupName>,

    /// Show only this volume or NAMESPACE/CLAIM of the backup.
    #[arg(long, value_name = "VOLUME", requires = "backup")]
    pub volume: Option<String>,

    /// Let other users read the files, as far as their owners, modes and ACLs allow.
    #[arg(long)]
    pub allow_other: bool,

    /// Let the user who mounts read all files, whatever their owners and modes. Root always can.
    #[arg(long, conflicts_with = "allow_other")]
    pub ignore_permissions: bool,

    /// Where the backups are.
    #[command(flatten)]
    pub source: SourceArgs,
}
