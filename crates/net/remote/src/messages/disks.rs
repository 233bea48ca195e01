//! A disk in a heartbeat and in the cluster map.

use prost::Message;
use store::Space;

/// A disk, as its node reports it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DiskHead {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub total: u64,
    #[prost(uint64, tag = "3")]
    pub free: u64,
    #[prost(bool, tag = "4")]
    pub failed: bool,
    /// In a map: the number of its node in `MapDone::nodes`.
    #[prost(uint32, tag = "5")]
    pub node: u32,
    /// Free bytes after the disk has grown to its current limit.
    #[prost(uint64, tag = "6")]
    pub grown_free: u64,
    /// In a heartbeat: the bytes that its filesystem lacks of the share that must stay free.
    #[prost(uint64, tag = "7")]
    pub shortfall: u64,
    /// In a heartbeat: the part of `total` that the disk file has to leave to other programs.
    #[prost(uint64, tag = "8")]
    pub ceded: u64,
    /// In a heartbeat: it is `failed` only because it hangs, or did recently.
    #[prost(bool, tag = "9")]
    pub hung: bool,
    /// In a heartbeat: its index was rebuilt when it was opened.
    #[prost(bool, tag = "10")]
    pub rebuilt: bool,
    /// In a heartbeat: it may have fragments whose headers a rebuild could not read.
    #[prost(bool, tag = "11")]
    pub unread_headers: bool,
    /// The highest feature level that its agent supports, which clients take from the map. Release 0.4 does not send it.
    #[prost(uint32, tag = "12")]
    pub level: u32,
}

impl DiskHead {
    pub(crate) fn space(&self) -> Space {
        Space { total: self.total, free: self.free }
    }

    pub(crate) fn grown_space(&self) -> Space {
        Space { total: self.total.saturating_sub(self.ceded), free: self.grown_free.max(self.free) }
    }
}
