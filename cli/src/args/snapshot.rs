//! Arguments of `snapshot`.

use std::fmt;
use std::str::FromStr;

use clap::{Parser, Subcommand};

use super::ServerArg;

/// Arguments of `snapshot`.
#[derive(Parser, Debug)]
pub struct SnapshotArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: SnapshotWhat,
}

/// The subcommands of `snapshot`.
#[derive(Subcommand, Debug)]
pub enum SnapshotWhat {
    /// Take a snapshot of one volume, or of several at the same instant.
    ///
    /// It contains every call that returned before the command began. The volumes may be in use. To read a snapshot, clone it
    /// with `holdfast volume clone`.
    Create {
        /// Name of the snapshot: 1 to 63 lowercase letters, digits and hyphens.
        #[arg(value_name = "NAME")]
        name: String,

        /// The volumes.
        #[arg(value_name = "VOLUME", required = true)]
        volumes: Vec<String>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// List snapshots, with the space that deleting each one would free.
    List {
        /// List only the snapshots of this volume.
        #[arg(value_name = "VOLUME")]
        volume: Option<String>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// List the files that have changed since a snapshot.
    ///
    /// Each line starts with + (created), - (removed), M (modified) or R (renamed).
    Diff {
        /// The earlier snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        from: SnapshotName,

        /// A later snapshot of the same volume, with or without the volume's name [default: the volume's present state].
        #[arg(value_name = "LATER")]
        to: Option<String>,

        /// Print JSON instead of lines.
        #[arg(long)]
        json: bool,
    },
    /// Restore a volume to a snapshot.
    ///
    /// The volume must not be mounted. Its present state is saved as another snapshot first, and all later snapshots are kept.
    Rollback {
        /// The snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        snapshot: SnapshotName,

        /// Roll back even if Kubernetes manages the volumes.
        #[arg(long)]
        bypass_kubernetes: bool,
    },
    /// Delete a snapshot.
    ///
    /// Its clones are not affected. This cannot be undone.
    Delete {
        /// The snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        snapshot: SnapshotName,

        /// Only show how much space this would free.
        #[arg(long)]
        dry_run: bool,

        /// Delete it even if Kubernetes manages the volumes; VolumeSnapshots are not updated.
        #[arg(long)]
        bypass_kubernetes: bool,
    },
}

/// A snapshot, written as `VOLUME@SNAPSHOT`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotName {
    /// Its volume.
    pub volume: String,
    /// Its own name.
    pub name: String,
}

impl FromStr for SnapshotName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SnapshotName, &'static str> {
        let parts = text.split_once('@').filter(|(volume, name)| !volume.is_empty() && !name.is_empty());
        let (volume, name) =
            parts.ok_or("write a snapshot as VOLUME@SNAPSHOT, for example data@before-upgrade")?;
        Ok(SnapshotName { volume: volume.to_owned(), name: name.to_owned() })
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.volume, self.name)
    }
}
