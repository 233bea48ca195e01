//! Arguments of `fsck` and `dump`, which read a data directory that is not in use.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// Arguments of `fsck`.
#[derive(Parser, Debug)]
pub struct FsckArgs {
    /// The data directory.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `dump`.
#[derive(Parser, Debug)]
pub struct DumpArgs {
    /// The data directory.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Instead of a format, print which bytes of which file are used, and for what.
    #[arg(long)]
    pub map: bool,

    /// Print the map as JSON.
    #[arg(long, requires = "map")]
    pub json: bool,

    /// Which format.
    #[command(subcommand)]
    pub what: Option<DumpWhat>,
}

/// What `dump` can print.
#[derive(Subcommand, Debug, Clone)]
pub enum DumpWhat {
    /// cluster.json: identity, disks, state.
    Cluster,
    /// The superblock copies of each disk.
    Superblocks,
    /// The journal of each disk: its batches and records.
    Journal,
    /// The last checkpoint of each disk's index: its fragments and where they lie.
    Checkpoint,
    /// The Raft log: entries with their commands, votes.
    Log,
    /// The metadata rows as they will be after the log is replayed.
    Rows,
}
