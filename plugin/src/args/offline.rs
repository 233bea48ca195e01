//! Arguments of `fsck` and `dump`, which read a data directory that is not in use.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// Arguments of `fsck`.
#[derive(Parser, Debug)]
#[command(mut_arg("data", |arg| arg.help("Data directory to check [default: use the kubeconfig]")))]
pub struct FsckArgs {
    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,

    /// The bucket of a stopped data directory. A running server checks its own.
    #[command(flatten)]
    pub store: super::StoreArgs,

    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `dump`.
#[derive(Parser, Debug)]
pub struct DumpArgs {
    /// Data directory to read.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Print which byte ranges of each storage file are in use, and for what.
    #[arg(long)]
    pub map: bool,

    /// Print the map as JSON; requires --map.
    #[arg(long, requires = "map")]
    pub json: bool,

    /// The structure to print.
    #[command(subcommand)]
    pub what: Option<DumpWhat>,
}

/// The structures that `dump` can print.
#[derive(Subcommand, Debug, Clone)]
pub enum DumpWhat {
    /// Print cluster.json: the cluster ID, the disks and the setup state.
    Cluster,
    /// Print the superblock copies of each disk.
    Superblocks,
    /// Print the batches and records in each disk's journal.
    Journal,
    /// Print the fragments and their locations from each disk's latest index checkpoint.
    Checkpoint,
    /// Print the entries and votes in the Raft log.
    Log,
    /// Print the metadata rows as they will be after the log is replayed.
    Rows,
}
