//! Arguments of `status` and `sync`, and the flag that names a running server.

use std::path::{Path, PathBuf};

use clap::Parser;
use clap::error::ErrorKind;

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

/// The server of a command with subcommands. The flag is global so that it may also follow the subcommand, and clap cannot
/// require a global flag.
#[derive(clap::Args, Debug)]
pub struct ServerArg {
    /// Data directory of a standalone `holdfast up` or of the metadata leader (required).
    #[arg(long, value_name = "DIR", global = true)]
    data: Option<PathBuf>,
}

impl ServerArg {
    /// The data directory. Without the flag, exits with a usage error.
    pub fn data(&self) -> &Path {
        self.data.as_deref().unwrap_or_else(|| {
            let why = "the following required arguments were not provided:\n  --data <DIR>\n";
            clap::Error::raw(ErrorKind::MissingRequiredArgument, why).exit()
        })
    }
}

/// Arguments of `sync`.
#[derive(Parser, Debug)]
pub struct SyncArgs {
    /// The mount point, or any directory in the mount.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
