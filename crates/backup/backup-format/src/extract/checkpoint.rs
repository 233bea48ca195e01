//! What an extraction records so that a later attempt can continue it, and how often it does.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Extracted;
use super::metadata::Omissions;
use super::staging::OuterName;

/// The least and the most bytes between two checkpoints. Within these bounds, a kill loses at most a fifth of the work.
const STEP_BYTES_MIN: u64 = 16 << 20;
const STEP_BYTES_MAX: u64 = 1 << 30;

/// With a slow store, a checkpoint is also due after this time.
const STEP_TIME: Duration = Duration::from_secs(30);

/// The state of an extraction. When it is stored, all that it describes is durable.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// See [`ExtractOptions`](super::ExtractOptions).
    pub(super) request: String,
    pub(super) backup: String,
    pub(super) has_created_destination: bool,
    pub(super) position: Position,
    /// The data of the files before the position.
    pub(super) bytes: u64,
    pub(super) omissions: Omissions,
    pub(super) publishing: Option<Publishing>,
}

/// The files with a smaller inode number are finished, and so are the ranges of this one up to the offset.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) ino: u64,
    pub(super) offset: u64,
    /// The data before the offset.
    pub(super) bytes: u64,
    /// Why some of that is lost.
    pub(super) damage: Option<String>,
}

impl Position {
    pub(super) fn before(ino: u64) -> Position {
        Position { ino, ..Position::default() }
    }
}

/// All files are finished, and some may be in the destination already.
#[derive(Serialize, Deserialize)]
pub(super) struct Publishing {
    /// The names to move.
    pub(super) names: Vec<OuterName>,
    pub(super) result: Extracted,
}

/// Decides when a checkpoint is due.
pub(super) struct Pace {
    saved_bytes: u64,
    unsaved_bytes: u64,
    saved_at: Instant,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace { saved_bytes: 0, unsaved_bytes: 0, saved_at: Instant::now() }
    }

    /// Counts work, and returns whether a checkpoint is due.
    pub(super) fn add(&mut self, bytes: u64) -> bool {
        self.unsaved_bytes += bytes;
        self.unsaved_bytes >= (self.saved_bytes / 4).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX)
            || self.saved_at.elapsed() >= STEP_TIME
    }

    pub(super) fn has_unsaved_work(&self) -> bool {
        self.unsaved_bytes > 0
    }

    pub(super) fn note_saved(&mut self) {
        self.saved_bytes += std::mem::take(&mut self.unsaved_bytes);
        self.saved_at = Instant::now();
    }
}
