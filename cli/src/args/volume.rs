//! Arguments of `volume`.

use clap::{Parser, Subcommand};
use types::{ByteSize, Consistency, spelling};

use super::ServerArg;
use super::parse::copies;

/// Arguments of `volume`.
#[derive(Parser, Debug)]
pub struct VolumeArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: VolumeWhat,
}

/// The subcommands of `volume`.
#[derive(Subcommand, Debug)]
pub enum VolumeWhat {
    /// List all volumes, with their sizes and the nodes that have them mounted.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Create an empty volume.
    ///
    /// The command also succeeds if the volume already exists with the settings that you give.
    Create {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// Maximum size of the contents, for example 100GiB, or `max` for the capacity of the disks.
        ///
        /// No space is reserved: all volumes share the disks.
        #[arg(long, value_name = "SIZE", value_parser = size, default_value = "max")]
        size: VolumeSize,

        /// Number of copies of file data, from replica:1 to replica:8.
        ///
        /// [default: one copy per storage node, up to 3; on one machine, the --redundancy of `holdfast up`]
        #[arg(long, value_name = "replica:N", value_parser = copies)]
        redundancy: Option<u8>,

        /// Consistency mode of the volume's shared mounts: strict, cached, close-to-open or uncached.
        ///
        /// It cannot be changed later. `holdfast up --consistency` overrides it, and its help describes the modes.
        ///
        /// [default: strict]
        #[arg(long, value_name = "MODE")]
        consistency: Option<Consistency>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Change the size of a volume.
    ///
    /// A volume can grow while it is mounted. To shrink it, unmount it first.
    Resize {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// New size, for example 200GiB, or `max` for the capacity of the disks.
        #[arg(long, value_name = "SIZE", value_parser = size)]
        size: VolumeSize,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Delete a volume and all its files.
    ///
    /// The volume must not be mounted. This cannot be undone.
    Delete {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// Do not ask for confirmation; required if standard input is not a terminal.
        #[arg(long)]
        yes: bool,
    },
}

/// The volume that a command changes.
#[derive(clap::Args, Debug)]
pub struct VolumeTarget {
    /// Name of the volume: 1 to 63 lowercase letters, digits and hyphens.
    #[arg(value_name = "VOLUME")]
    pub name: String,

    /// Make the change even if Kubernetes manages the volumes; claims and Volume resources are not updated.
    #[arg(long)]
    pub bypass_kubernetes: bool,
}

/// A size in bytes, or `None` for the capacity of the disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeSize(pub Option<u64>);

fn size(text: &str) -> Result<VolumeSize, String> {
    match spelling::is_one_of(text, &["max"]) {
        true => Ok(VolumeSize(None)),
        false => {
            text.parse().map(|ByteSize(bytes)| VolumeSize(Some(bytes))).map_err(|error| format!("{error}"))
        }
    }
}
