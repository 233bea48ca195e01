//! The failures that files survive. A file needs its data and its metadata, so the weaker of the two decides.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Report;
use crate::text::count;

/// The further failures that all files of a cluster or of a volume survive. The bucket and backups do not count.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Survival {
    /// Any so many disks can be lost at once, and a copy of the data and of the metadata remains.
    pub disks: u64,
    /// The same for nodes. `None` on one machine, for a volume, and while two copies of some data share a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<u64>,
    /// Whether the data keeps a copy and the metadata its quorum if any one zone is lost. `None` with fewer than two zones, and
    /// for a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<bool>,
    /// The fewest reachable copies of any data; a code `K+M` counts as `M + 1`.
    pub data_copies: u64,
    /// The fewest reachable copies of any metadata partition.
    pub metadata_copies: u64,
    /// The metadata replicas that can be lost while the others keep their quorum.
    pub spare_votes: u64,
    /// A zone without which the metadata has no quorum, even while all its replicas work.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crowded_zone: Option<CrowdedZone>,
}

/// A zone with half or more of the voters of a metadata partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CrowdedZone {
    /// Its name; empty for the nodes that have no zone.
    pub name: String,
    /// The voters in it.
    pub replicas: u64,
    /// All voters of the partition.
    pub voters: u64,
}

impl Survival {
    /// What data with so many copies survives beside this metadata, in lost disks.
    pub fn of_data(&self, data_copies: u64) -> Survival {
        Survival {
            disks: data_copies.min(self.metadata_copies).saturating_sub(1),
            data_copies,
            metadata_copies: self.metadata_copies,
            spare_votes: self.spare_votes,
            ..Survival::default()
        }
    }

    /// Whether the data alone would survive more lost disks.
    pub fn is_limited_by_metadata(&self) -> bool {
        self.metadata_copies < self.data_copies
    }
}

impl Report {
    /// What all files survive. Only the process that places the data knows it, and release 0.4 does not.
    pub fn survival(&self) -> Option<&Survival> {
        self.placement.as_ref()?.survival.as_deref()
    }
}

/// The text after "fault tolerance:". It leaves out the zones.
impl fmt::Display for Survival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Survival { disks, metadata_copies, spare_votes, .. } = *self;
        if disks == 0 {
            return f.write_str(match (self.data_copies, metadata_copies) {
                (0, _) => "none, because some data is unavailable",
                (1, 0 | 1) => "none, because the metadata and some data have only one copy",
                (1, _) => "none, because some data has only one copy",
                _ => "none, because the metadata has only one copy",
            });
        }
        f.write_str(&count(disks, "lost disk"))?;
        match self.nodes {
            None => {}
            Some(0) => f.write_str(", but no lost node")?,
            Some(nodes) => write!(f, " or {}", count(nodes, "lost node"))?,
        }
        if self.is_limited_by_metadata() {
            write!(f, ", because the metadata has only {metadata_copies} copies")?;
        }
        let recovery = "the metadata may need a recovery, which can lose the last changes";
        match spare_votes {
            _ if spare_votes >= disks => Ok(()),
            0 => write!(f, "; {recovery}"),
            _ => write!(f, "; after more than {spare_votes}, {recovery}"),
        }
    }
}

impl fmt::Display for CrowdedZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = match self.voters {
            1 => "the only metadata replica with a vote".to_owned(),
            voters => format!("{} of {voters} metadata replicas", self.replicas),
        };
        match self.name.as_str() {
            "" => {
                write!(f, "nodes without a zone have {share}, so the loss of a zone may stop file operations")
            }
            name => write!(f, "zone {name} has {share}, so its loss would stop file operations"),
        }
    }
}
