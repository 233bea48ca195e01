//! Arguments of `lock`.

use clap::{Parser, Subcommand};

/// Arguments of `lock`.
#[derive(Parser, Debug)]
#[command(mut_arg("data", |arg| arg.help("Data directory of a running `holdfast up`, or of the metadata leader for all volumes [default: use the kubeconfig]")))]
pub struct LockArgs {
    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,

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
        /// List only the locks of this volume.
        #[arg(value_name = "VOLUME")]
        volume: Option<String>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
}
