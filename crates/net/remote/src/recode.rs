//! The message that has an agent compute a fragment from those of other agents.

use prost::Message;
use store::{DiskId, Recode, STORED_MAX, Source, StoreAddress};
use types::{Epoch, FragmentId, FragmentKind, SHARDS_MAX};

use crate::messages::{Malformed, address, disk_id, fragment_id};
use crate::storage_link;

/// The most sources of one call. Further ones are left out.
const SOURCES_MAX: usize = 64;

/// The request of RECODE. Its response is the same as for FETCH.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RecodeCall {
    /// The disk that gets the fragment.
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    /// The stored length of the whole extent.
    #[prost(uint32, tag = "4")]
    pub stored_len: u32,
    #[prost(fixed32, optional, tag = "5")]
    pub content_crc: Option<u32>,
    #[prost(bool, tag = "6")]
    pub replaces: bool,
    #[prost(message, repeated, tag = "7")]
    pub sources: Vec<SourceHead>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SourceHead {
    /// The address of the agent.
    #[prost(string, tag = "1")]
    pub at: String,
    #[prost(bytes = "vec", tag = "2")]
    pub disk: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub id: Vec<u8>,
    /// The agent's address on the storage network; empty for none.
    #[prost(string, tag = "4")]
    pub storage: String,
}

impl SourceHead {
    /// `None` if other nodes cannot reach the source.
    pub(crate) fn new((store, id): &Source) -> Option<SourceHead> {
        let StoreAddress { at, storage, disk } = store.place()?;
        let storage = storage_link::to_wire(storage);
        Some(SourceHead { at: at.to_string(), disk: disk.0.to_vec(), id: id.to_bytes().to_vec(), storage })
    }

    pub(crate) fn read(&self) -> Result<(StoreAddress, FragmentId), Malformed> {
        let (at, storage) = (address(&self.at)?, storage_link::from_wire(&self.storage));
        Ok((StoreAddress { at, storage, disk: disk_id(&self.disk)? }, fragment_id(&self.id)?))
    }
}

impl RecodeCall {
    /// `None` if other nodes cannot reach one of the sources.
    pub(crate) fn new(disk: DiskId, recode: Recode, from: &[Source]) -> Option<RecodeCall> {
        Some(RecodeCall {
            disk: disk.0.to_vec(),
            id: recode.id.to_bytes().to_vec(),
            epoch: recode.epoch.0,
            stored_len: recode.stored_len,
            content_crc: recode.content_crc,
            replaces: recode.replaces,
            sources: from.iter().take(SOURCES_MAX).map(SourceHead::new).collect::<Option<_>>()?,
        })
    }

    pub(crate) fn read(&self) -> Result<(Recode, Vec<(StoreAddress, FragmentId)>), Malformed> {
        let id = fragment_id(&self.id)?;
        // Without a row, the length includes the padding of the shards.
        let most = STORED_MAX + u32::from(SHARDS_MAX) * types::BLOCK as u32;
        let is_in_range = (1..=most).contains(&self.stored_len)
            && self.sources.len() <= SOURCES_MAX
            && (id.kind == FragmentKind::Data || id.index < SHARDS_MAX);
        if !is_in_range {
            return Err(Malformed("the length, the shard or the number of sources is out of range".into()));
        }
        let (stored_len, content_crc, replaces) = (self.stored_len, self.content_crc, self.replaces);
        let recode = Recode { id, epoch: Epoch(self.epoch), stored_len, content_crc, replaces };
        Ok((recode, self.sources.iter().map(SourceHead::read).collect::<Result<_, Malformed>>()?))
    }
}
