//! pNFS: clients read and write through data servers. docs/FORMATS/nfs4.md specifies the handles and the heartbeats.

mod data_server;
pub(crate) mod flex_files;
pub(crate) mod heartbeat;
mod registration;
mod signing;

pub use self::data_server::DataServer;
pub(crate) use self::heartbeat::Registry;
pub(crate) use self::signing::{Grant, Key};

/// `LAYOUT4_FLEX_FILES`.
pub(crate) const FLEX_FILES: u32 = 4;

/// The NFS version that data servers speak.
const DATA_VERSION: u32 = 3;
