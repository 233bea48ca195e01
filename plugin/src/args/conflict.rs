//! Arguments of `conflict`.

use clap::{Parser, Subcommand, ValueEnum};

use super::ServerArg;

/// Arguments of `conflict`.
#[derive(Parser, Debug)]
pub struct ConflictArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Select only this volume [default: all volumes with two-way replication].
    #[arg(long, global = true, value_name = "VOLUME")]
    pub volume: Option<String>,

    /// The subcommand.
    #[command(subcommand)]
    pub what: ConflictWhat,
}

/// The subcommands of `conflict`.
#[derive(Subcommand, Debug)]
pub enum ConflictWhat {
    /// List the unresolved conflicts, oldest first.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show what both sites did, and where the losing version is kept.
    #[command(alias = "describe")]
    Show {
        /// ID of the conflict, as shown by `holdfast conflict list`.
        id: u64,
        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Keep one version and delete the other.
    ///
    /// The result replicates to the other site. This cannot be undone.
    Resolve {
        /// IDs of the conflicts, as shown by `holdfast conflict list`.
        #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<u64>,
        /// Resolve every conflict that `list` shows.
        #[arg(long)]
        all: bool,
        /// The version to keep.
        #[arg(long, value_name = "VERSION")]
        keep: KeepArg,
        /// Also delete a losing directory that is not empty, with all its contents.
        #[arg(long)]
        delete_tree: bool,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// A version in a conflict.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeepArg {
    /// Leave the files as they are, and delete the losing version unless it was written since the conflict.
    Winner,
    /// Replace the winning version with the losing version.
    Loser,
}
