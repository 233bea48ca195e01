//! Arguments of `backup restore-all`.

use super::{ClaimArgs, Moment};

/// Arguments of `backup restore-all`.
#[derive(clap::Args, Debug)]
pub struct RestoreAllArgs {
    /// Restore only the claims that were in these namespaces [default: everything in the backups].
    #[arg(value_name = "NAMESPACE")]
    pub only: Vec<String>,

    /// Use the newest complete backups from this time or earlier, such as 2026-12-24T18:00Z [default: the latest].
    #[arg(long, value_name = "TIME")]
    pub at: Option<Moment>,

    /// Skip what has had no backup since this time, such as claims that were deleted long ago.
    #[arg(long, value_name = "TIME")]
    pub since: Option<Moment>,

    /// The target that has the backups [default: search all].
    #[arg(long, value_name = "NAME")]
    pub target: Option<String>,

    /// Restore encrypted volumes without encryption.
    #[arg(long)]
    pub unencrypted: bool,

    /// Show what would be restored, and change nothing.
    #[arg(long)]
    pub dry_run: bool,

    /// Return once the restores have begun.
    #[arg(long, conflicts_with = "dry_run")]
    pub no_wait: bool,

    /// Print JSON instead of a table.
    #[arg(long)]
    pub json: bool,

    /// The new claims.
    #[command(flatten)]
    pub claim: ClaimArgs,
}
