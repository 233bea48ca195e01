//! The number of copies that nobody chose, which grows with the cluster.

use serde::{Deserialize, Serialize};

/// A volume whose redundancy nobody chose gets one copy for each node, up to this many.
pub const COPIES_MAX: u8 = 3;

/// Whether the cluster adds copies to a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum Growth {
    /// Somebody chose its redundancy, or may have done so.
    Chosen,
    /// It gets more copies when there are nodes for them.
    Automatic {
        /// The most copies that it gets in this way.
        up_to: u8,
        /// Why it has not got them, although there are enough nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        obstacle: Option<String>,
    },
    /// A job is adding copies.
    Copying {
        /// The redundancy that all of its data has.
        from: String,
    },
    /// Its creator named the redundancy, and has not said whether that was a default. The volume stays as it is.
    #[serde(other)]
    Unknown,
}

/// Says whether somebody chose the redundancy of a volume. A volume that is [`Growth::Chosen`] stays so.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetGrowth {
    /// The volume's name.
    pub volume: String,
    /// The most copies that the cluster may give it, or `None` if its redundancy was chosen.
    pub up_to: Option<u8>,
    /// When the volume was created, in seconds since 1970. The history of jobs shows whether it was changed since.
    pub created_at: u64,
}
