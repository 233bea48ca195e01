//! Arguments of `status`, `disk` and `sync`, which act on a running process.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// Arguments of `status`.
#[derive(Parser, Debug)]
pub struct StatusArgs {
    /// Data directory of a running `holdfast up`, `holdfast agent` or `holdfast metadata serve`.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `disk`.
#[derive(Parser, Debug)]
pub struct DiskArgs {
    /// Data directory of a standalone `holdfast up` or of the metadata leader.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// The subcommand.
    #[command(subcommand)]
    pub what: DiskWhat,
}

/// The subcommands of `disk`.
#[derive(Subcommand, Debug)]
pub enum DiskWhat {
    /// List all disks, including missing ones.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Mark a disk as permanently failed and rebuild its data on other disks.
    ///
    /// This cannot be undone. The data is rebuilt from the remaining copies, if other disks are available.
    /// The command is rejected if the disk holds the only complete copy of any data.
    Fail {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,
    },
}

/// Arguments of `sync`.
#[derive(Parser, Debug)]
pub struct SyncArgs {
    /// The mount point, or any directory in the mount.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
