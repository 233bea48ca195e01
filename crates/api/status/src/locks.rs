//! The entries of `holdfast lock list --json`.

use serde::{Deserialize, Serialize};

/// A lock that a program has, or waits for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockReport {
    /// The volume's name.
    pub volume: String,
    /// The file's path in the volume; `None` if it was removed.
    pub file: Option<String>,
    /// Its inode number.
    pub ino: u64,
    /// `fcntl` or `flock`.
    pub kind: String,
    /// No other program can have a lock on the range, not even a shared one.
    pub exclusive: bool,
    /// It is waited for.
    pub waits: bool,
    /// The first byte of the range.
    pub start: u64,
    /// The last one; `None`: to the end of the file, however far it grows.
    pub last: Option<u64>,
    /// The node of the program, in hexadecimal digits.
    pub node: String,
    /// The name of that node, if the metadata leader was asked and knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The program's process there, 0 if it is not known.
    pub pid: u32,
    /// The [`crate::SessionReport::id`] of the program's mount. Release 0.4 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}
