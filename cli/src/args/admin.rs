//! Arguments of `status`, `disk` and `sync`, which act on a running process.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// Arguments of `status`.
#[derive(Parser, Debug)]
pub struct StatusArgs {
    /// The data directory of the running `up`.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `disk`.
#[derive(Parser, Debug)]
pub struct DiskArgs {
    /// The data directory of the running `up`.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// What to do.
    #[command(subcommand)]
    pub what: DiskWhat,
}

/// What `disk` can do.
#[derive(Subcommand, Debug)]
pub enum DiskWhat {
    /// Show the disks, those that are away too.
    List {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Give a disk up for ever: its data is copied from the other copies to the other disks, as far as there are any.
    Fail {
        /// Its id or its path, as `list` shows them.
        disk: String,
    },
}

/// Arguments of `sync`.
#[derive(Parser, Debug)]
pub struct SyncArgs {
    /// The mount, or any directory in it.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
