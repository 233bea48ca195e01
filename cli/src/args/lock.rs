//! Arguments of `lock`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// Arguments of `lock`.
#[derive(Parser, Debug)]
pub struct LockArgs {
    /// Data directory of a running `holdfast up`, or of the metadata leader to see all volumes.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// The subcommand.
    #[command(subcommand)]
    pub what: LockWhat,
}

/// The subcommands of `lock`.
#[derive(Subcommand, Debug)]
pub enum LockWhat {
    /// List held file locks and waiting lock requests.
    ///
    /// Covers volumes with several mounts. The kernel manages the locks of other volumes; see /proc/locks.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
}
