//! Requests about the conflicts of two-way replication, and their reports.

use serde::{Deserialize, Serialize};

/// A request about conflicts. Without a volume, it concerns all that are replicated both ways.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictRequest {
    /// The volume.
    pub volume: Option<String>,
    /// What to do.
    pub action: ConflictAction,
}

/// What a [`ConflictRequest`] asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum ConflictAction {
    /// Lists some unresolved conflicts.
    List {
        /// From the page before.
        cursor: Option<ConflictCursor>,
    },
    /// Reports one conflict.
    Show {
        /// The conflict.
        id: u64,
    },
    /// Deletes a conflict and one of its versions.
    Resolve {
        /// The conflict.
        id: u64,
        /// Whether the loser replaces the winner.
        keep_loser: bool,
        /// Whether a losing directory may be deleted with all that it contains. Otherwise that is refused.
        #[serde(default)]
        delete_tree: bool,
    },
}

/// Where a listing goes on: a volume's ID, and a position among its conflicts.
pub type ConflictCursor = (u32, u64);

/// The answer to a [`ConflictRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConflictPage {
    /// The conflicts, in no particular order.
    pub conflicts: Vec<ConflictReport>,
    /// The cursor of the next page, if there is one.
    pub next: Option<ConflictCursor>,
}

/// A conflict.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictReport {
    /// Its volume at this site.
    pub volume: String,
    /// Its number in the volume, the same at both sites.
    pub id: u64,
    /// `content`, `attributes`, `deletion`, `directory`, `name`, `rename`, `cycle` or `replaced`.
    pub kind: String,
    /// What happened, in words.
    pub explanation: String,
    /// The change that took effect.
    pub winner: ConflictSide,
    /// The other change.
    pub loser: ConflictSide,
    /// The path of the losing version in the volume. A deletion or a rename that has lost has none.
    pub kept: Option<String>,
}

/// What one site did.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictSide {
    /// The site.
    pub site: String,
    /// When, in seconds since 1970 by its own clock.
    pub time: u64,
    /// What it did to the path, in words.
    pub change: String,
    /// The path in the volume. Backslashes, control characters and invalid UTF-8 are escaped.
    pub path: String,
}
