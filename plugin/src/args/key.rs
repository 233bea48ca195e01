//! Arguments of `key`.

use clap::{Parser, Subcommand};

use super::ServerArg;

/// Arguments of `key`.
#[derive(Parser, Debug)]
pub struct KeyArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: KeyWhat,
}

/// The subcommands of `key`.
#[derive(Subcommand, Debug)]
pub enum KeyWhat {
    /// List the earlier keys of a volume, and who replaced them.
    #[command(aliases = ["show", "describe"])]
    List {
        /// The volume.
        volume: String,
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Make an earlier key current again.
    ///
    /// The key that it replaces is kept, so this can be undone.
    Restore {
        /// The volume.
        volume: String,
        /// Number of the key, as shown by `holdfast key list`.
        number: u32,
    },
    /// Delete earlier keys, so that retired master keys no longer unlock the volume.
    ///
    /// This cannot be undone. First check that a new mount can read the volume's files. Without this command, earlier keys are
    /// deleted a week after a mount has opened the current one.
    Delete {
        /// The volume.
        volume: String,
        /// Numbers of the keys, as shown by `holdfast key list`.
        #[arg(value_name = "NUMBER", required = true)]
        numbers: Vec<u32>,
        /// Do not ask for confirmation.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}
