//! Arguments of `session`.

use clap::{Parser, Subcommand};

/// Arguments of `session`.
#[derive(Parser, Debug)]
pub struct SessionArgs {
    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: SessionWhat,
}

/// The subcommands of `session`.
#[derive(Subcommand, Debug)]
pub enum SessionWhat {
    /// List the mounts of volumes, with each node's last heartbeat.
    List {
        /// List only the mounts of this volume.
        #[arg(value_name = "VOLUME")]
        volume: Option<String>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show one session.
    #[command(alias = "describe")]
    Show {
        /// Session ID, as shown by `holdfast session list`.
        #[arg(value_name = "SESSION")]
        id: String,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Force a node to release a volume.
    ///
    /// Applications on that node get errors until the volume is mounted again. Writes that they have not
    /// synced are lost.
    #[command(visible_alias = "delete")]
    Evict {
        /// Session ID, as shown by `holdfast session list`.
        #[arg(value_name = "SESSION")]
        id: String,

        /// Do not ask for confirmation; required if standard input is not a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}
