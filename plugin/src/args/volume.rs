//! Arguments of `volume`.

use clap::{Parser, Subcommand};
use types::{ByteSize, Consistency, SizeError, spelling};

use super::options::{OfClone, OfNewVolume, OfVolume, OptionFlags};
use super::{ServerArg, SnapshotName};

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
        /// List deleted volumes instead: those in the trash, and those whose data snapshots or clones still use.
        #[arg(long)]
        deleted: bool,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show a volume's claim, health, sizes, policy, mounts and snapshots, and where its data is.
    #[command(visible_alias = "show", alias = "get")]
    Describe {
        /// Name of the volume, or NAMESPACE/CLAIM.
        #[arg(value_name = "VOLUME")]
        name: String,
        /// Print JSON instead of text.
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

        /// Its options.
        #[command(flatten)]
        options: OptionFlags<OfNewVolume>,

        /// Metadata partition of the volume [default: chosen round-robin].
        ///
        /// It cannot be changed later. Volumes that are snapshotted or replicated together must share a partition.
        #[arg(long, value_name = "N")]
        partition: Option<u8>,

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
    /// Create a volume with the content of a snapshot or of another volume.
    ///
    /// This is fast at any size, because the clone shares the data of its source. It starts with the source's redundancy and
    /// placement. The placement options apply to the data that the clone writes; shared data stays where it is.
    Clone {
        /// The snapshot, or a volume to clone as it is now.
        #[arg(value_name = "VOLUME[@SNAPSHOT]", value_parser = source)]
        source: CloneSource,

        /// The new volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// Make the clone permanently read-only, for example to browse or back up a snapshot.
        #[arg(long)]
        read_only: bool,

        /// Maximum size of the contents, at least the source's size [default: the source's size].
        #[arg(long, value_name = "SIZE", value_parser = ByteSize::parse_input)]
        size: Option<ByteSize>,

        /// Consistency mode of the clone's shared mounts [default: the source's mode].
        #[arg(long, value_name = "MODE")]
        consistency: Option<Consistency>,

        /// Where its new data lies.
        #[command(flatten)]
        placement: OptionFlags<OfClone>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Make a clone independent of its source, in the background.
    ///
    /// Only metadata is copied, and the clone may be in use. Afterward, the clone no longer keeps its source snapshot from being freed.
    Flatten {
        /// The clone.
        #[command(flatten)]
        target: VolumeTarget,
    },
    /// Show or change the options and the size of a volume, which can stay in use.
    ///
    /// All changes are checked before any is made. A job converts the existing data to a new redundancy or placement.
    Set {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// New size, for example 200GiB, or `max` for the capacity of the disks.
        #[arg(long, value_name = "SIZE", value_parser = size)]
        size: Option<VolumeSize>,

        /// The new values.
        #[command(flatten)]
        options: OptionFlags<OfVolume>,

        /// Do not ask at a terminal before lowering the redundancy to a single copy.
        #[arg(long, short = 'y')]
        yes: bool,

        /// Wait until all data is converted; exit with code 1 if the job fails or is canceled.
        #[arg(long, conflicts_with = "json")]
        wait: bool,

        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Move a volume to the trash.
    ///
    /// The volume must not be mounted. It stays in the trash for 24 hours, or until the disks run short of space. Its snapshots and
    /// clones are kept.
    Delete {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// Do not ask for confirmation; required if standard input is not a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Recover a volume from the trash.
    ///
    /// If several deleted volumes have the name, give it as NAME~ID, as `holdfast volume list --deleted` shows it.
    #[command(aliases = ["recover", "restore"])]
    Undelete {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// Recover it under another name.
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
    },
    /// Permanently delete a volume in the trash, and free its space.
    ///
    /// This cannot be undone. If several deleted volumes have the name, give it as NAME~ID.
    Purge {
        /// The volume.
        #[command(flatten)]
        target: VolumeTarget,

        /// Do not ask for confirmation; required if standard input is not a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// What a volume is cloned from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CloneSource {
    /// A volume.
    pub volume: String,
    /// One of its snapshots, or `None` for its present content.
    pub snapshot: Option<String>,
}

fn source(text: &str) -> Result<CloneSource, &'static str> {
    if !text.contains('@') {
        return Ok(CloneSource { volume: text.to_owned(), snapshot: None });
    }
    text.parse().map(|SnapshotName { volume, name }| CloneSource { volume, snapshot: Some(name) })
}

/// The volume that a command changes.
#[derive(clap::Args, Debug)]
pub struct VolumeTarget {
    /// Name of the volume: 1 to 63 lowercase letters, digits and hyphens; or NAMESPACE/CLAIM.
    #[arg(value_name = "VOLUME")]
    pub name: String,

    /// Make the change even if Kubernetes manages the volumes; claims and Volume resources are not updated.
    #[arg(long)]
    pub bypass_kubernetes: bool,
}

/// A size in bytes, or `None` for the capacity of the disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeSize(pub Option<u64>);

fn size(text: &str) -> Result<VolumeSize, SizeError> {
    match spelling::is_one_of(text, &["max"]) {
        true => Ok(VolumeSize(None)),
        false => ByteSize::parse_input(text).map(|ByteSize(bytes)| VolumeSize(Some(bytes))),
    }
}
