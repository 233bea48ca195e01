//! The messages with which a mount follows its volume's options, and gets its share of the volume's limits and of the log.

use crate::wire::wire_struct;
use crate::{Command, Content, VolumeInfo};

/// Changing this many map rows takes about as long as another command.
const SEGMENTS_PER_COMMAND: usize = 2;

/// A part of each of a volume's limits, in millionths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LimitShares {
    /// Of the bytes per second.
    pub bytes: u32,
    /// Of the I/O operations per second.
    pub iops: u32,
    /// Of the metadata operations per second.
    pub metadata: u32,
}

/// What a shared mount reports about its use of the limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Demand {
    /// The shares that it would use.
    pub wanted: LimitShares,
    /// The shares that it has, which a new leader does not know. `None` in its first report.
    pub held: Option<LimitShares>,
}

/// The answer to [`LeaseAction::Pace`](crate::LeaseAction::Pace).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pace {
    /// The mount's volume.
    pub volume: VolumeInfo,
    /// The mount's new shares, if it has reported a demand.
    pub shares: Option<LimitShares>,
    /// Other volumes compete for the leader, so the mount should send small batches.
    pub is_contended: bool,
    /// The volume is above its share of the intent log.
    pub pauses_intents: bool,
}

impl Command {
    /// About how long it takes to apply this command, in units of a simple one. At least 1, except for an empty journal.
    pub fn work(&self) -> usize {
        let segments = match self {
            Command::Journal { commands } => return commands.iter().map(|item| item.command.work()).sum(),
            Command::Commit(commit) => match &commit.content {
                Content::Segments { segments, .. } => segments.len(),
                Content::Inline(_) => 0,
            },
            Command::Rewrite { from, to, .. } => from.len().max(to.len()),
            _ => 0,
        };
        (segments / SEGMENTS_PER_COMMAND).max(1)
    }
}

impl From<[u32; 3]> for LimitShares {
    fn from([bytes, iops, metadata]: [u32; 3]) -> LimitShares {
        LimitShares { bytes, iops, metadata }
    }
}

impl From<LimitShares> for [u32; 3] {
    fn from(shares: LimitShares) -> [u32; 3] {
        [shares.bytes, shares.iops, shares.metadata]
    }
}

wire_struct!(LimitShares { bytes, iops, metadata });
wire_struct!(Demand { wanted, held });
wire_struct!(Pace { volume, shares, is_contended, pauses_intents });
