//! The envelopes of the JSON API, and its small documents. docs/reference/api.md describes the routes.

use serde::{Deserialize, Serialize};

use crate::overview::Platform;
use crate::problem::Code;

/// What a caller may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// Read everything except file names.
    Viewer,
    /// Read and change everything.
    Admin,
}

/// The answer to `whoami`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WhoAmI {
    /// The authenticated name.
    pub name: String,
    /// What the caller may do.
    pub access: Access,
    /// The kind of installation.
    pub platform: Platform,
    /// The release of the server.
    pub version: String,
    /// The words before a subcommand: `holdfast` or `kubectl holdfast`.
    pub command: String,
    /// The flags after it that select this installation, quoted for a shell. May be empty.
    pub flags: String,
    /// The kubeconfig file with which `holdfast console` reaches the cluster. Only that command sets it.
    #[serde(default)]
    pub kubeconfig: Option<String>,
    /// The same for the context.
    #[serde(default)]
    pub context: Option<String>,
}

/// One page of a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct List<T> {
    /// The entries.
    pub items: Vec<T>,
    /// The number of entries on all pages.
    pub total: u64,
    /// The value of `after` for the next page, or `None` at the end.
    pub next: Option<String>,
}

/// The body of every response that is not a success.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErrorBody {
    /// What failed, why, and what to do.
    pub error: String,
    /// What kind of error it is.
    #[serde(default)]
    pub code: Code,
}

/// A request to end a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Eviction {
    /// The session's ID.
    pub id: String,
    /// The session's node. The request is refused if the session belongs to another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// A request for the inode number of a path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lookup {
    /// The volume.
    pub volume: String,
    /// The path from the volume's root. Symbolic links are not followed.
    pub path: String,
}

/// A scheduled backup of the metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupFile {
    /// The name of its file.
    pub name: String,
    /// When it was taken, in seconds since 1970.
    pub created: u64,
    /// The last log entry in it.
    pub entry: u64,
    /// Its ID among the protected backups; `None` if compaction and deduplication may free its data.
    #[serde(default)]
    pub protection_id: Option<u64>,
    /// Why some of the data that is kept for it cannot be read.
    #[serde(default)]
    pub fault: Option<crate::admin::FileFault>,
    /// Its size.
    pub bytes: u64,
}
