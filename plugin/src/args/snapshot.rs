//! Arguments of `snapshot`.

use std::fmt;
use std::str::FromStr;

use clap::error::ErrorKind;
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
    /// The snapshot contains every write that returned before the command began. The volumes may be in use. To read a snapshot,
    /// clone it with `holdfast volume clone`.
    #[command(override_usage = "holdfast snapshot create [OPTIONS] <VOLUME@NAME> [VOLUME@NAME]...\n       \
                                holdfast snapshot create [OPTIONS] <NAME> <VOLUME>...")]
    Create {
        /// The new snapshot, or only its NAME: 1 to 63 lowercase letters, digits and hyphens.
        #[arg(value_name = "VOLUME@NAME")]
        first: String,

        /// More snapshots with the same NAME, or the volumes if the first argument is only a NAME.
        #[arg(value_name = "VOLUME@NAME")]
        rest: Vec<String>,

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
    /// Show one snapshot.
    #[command(alias = "describe")]
    Show {
        /// The snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        snapshot: SnapshotName,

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

        /// A later snapshot of the same volume, with or without the volume's name [default: the volume's current state].
        #[arg(value_name = "LATER")]
        to: Option<String>,

        /// Print JSON instead of lines.
        #[arg(long)]
        json: bool,
    },
    /// Restore a volume to a snapshot.
    ///
    /// The volume must not be mounted. Its current state is saved as another snapshot first, and all later snapshots are kept.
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

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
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

impl SnapshotName {
    /// Reads the arguments of `snapshot create` in either of their forms. Returns the name and the volumes.
    pub fn to_create(first: &str, rest: &[String]) -> Result<(String, Vec<String>), clap::Error> {
        let invalid = |why: &str| clap::Error::raw(ErrorKind::InvalidValue, format!("{why}\n"));
        if !rest.is_empty() && !first.contains('@') && !rest.iter().any(|word| word.contains('@')) {
            return Ok((first.to_owned(), rest.to_vec()));
        }
        let SnapshotName { volume, name } = first.parse::<SnapshotName>().map_err(invalid)?;
        let mut volumes = vec![volume];
        for word in rest {
            let other = word.parse::<SnapshotName>().map_err(invalid)?;
            if other.name != name {
                return Err(invalid(
                    "snapshots that are taken together must have the same name, as in db@nightly wal@nightly",
                ));
            }
            volumes.push(other.volume);
        }
        Ok((name, volumes))
    }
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
