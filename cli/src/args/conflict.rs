//! Arguments of `conflict`.

use clap::{Parser, Subcommand, ValueEnum};

use super::ServerArg;

/// Arguments of `conflict`.
#[derive(Parser, Debug)]
pub struct ConflictArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// Only this volume [default: all that are replicated both ways].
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
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show what both sites did, and where the losing version is kept.
    Show {
        /// The conflict.
        id: u64,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Keep one version and delete the other. The result replicates to the other site.
    Resolve {
        /// The conflicts.
        #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<u64>,
        /// Resolve every conflict that `list` shows.
        #[arg(long)]
        all: bool,
        /// The version to keep.
        #[arg(long, value_name = "VERSION")]
        keep: KeepArg,
        /// Also delete a losing directory that is not empty, with all that it contains.
        #[arg(long)]
        delete_tree: bool,
    },
}

/// A version in a conflict.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeepArg {
    /// Leave the files as they are, and delete the loser.
    Winner,
    /// Put the loser's content in the place of the winner's.
    Loser,
}
