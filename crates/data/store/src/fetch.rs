//! Copies that a store gets from another one.

use std::net::SocketAddr;
use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoVec};
use types::{BLOCK, Epoch, FragmentId};

use crate::fragments::{FragmentStore, Put, PutError, ReadError, Verified};
use crate::layout::DiskId;

/// A whole copy that a store is to get from another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// Its name here.
    pub id: FragmentId,
    /// The epoch of its group.
    pub epoch: Epoch,
    /// The name of the copy there.
    pub from: FragmentId,
    /// Its bytes.
    pub stored_len: u32,
    /// What its content has to be, as [`Put::content_crc`]; `None`: whatever the other store has verified.
    pub content_crc: Option<u32>,
    /// Whether it replaces what is here, see [`FragmentStore::replace`].
    pub replaces: bool,
}

/// Why there is no new copy. Only after an error of the put itself is it unknown whether it is there.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// The other store does not give it.
    #[error("cannot read the source copy")]
    Read(#[source] ReadError),
    /// The other store gives something else.
    #[error("the source copy {0} does not have the expected content")]
    OtherContent(FragmentId),
    /// This store does not take it.
    #[error("cannot write the new copy")]
    Put(#[source] PutError),
}

/// Where processes of other nodes find a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreAddress {
    /// Its node.
    pub at: SocketAddr,
    /// Which of the disks there.
    pub disk: DiskId,
}

/// Reads from one store and puts into the other, through this process.
pub async fn through<S: FragmentStore + ?Sized>(
    to: Arc<S>,
    fetch: Fetch,
    from: Arc<dyn FragmentStore>,
) -> Result<(), FetchError> {
    let (put, data) = read_copy(fetch, from).await?;
    let put = match fetch.replaces {
        true => to.replace(put, data).await,
        false => to.put_checksummed(put, data).await.map(drop),
    };
    put.map_err(FetchError::Put)
}

/// Reads and checksums the source of a copy.
pub(crate) async fn read_copy(
    fetch: Fetch,
    from: Arc<dyn FragmentStore>,
) -> Result<(Put, IoVec), FetchError> {
    let Fetch { id, epoch, stored_len, .. } = fetch;
    let read = from.read_background(fetch.from, 0..stored_len).await.map_err(FetchError::Read)?;
    let data = padded(read, stored_len as usize).ok_or(FetchError::OtherContent(fetch.from))?;
    let block_crcs = block_crcs(&data);
    let content_crc = content_crc(&block_crcs);
    if fetch.content_crc.is_some_and(|wanted| wanted != content_crc) {
        return Err(FetchError::OtherContent(fetch.from));
    }
    Ok((Put { id, epoch, stored_len, block_crcs, content_crc }, vec![data]))
}

/// The bytes of a read, padded with zeros to whole blocks, if there are `len` of them. They are copied only if necessary.
fn padded(mut read: Verified, len: usize) -> Option<IoBuf> {
    let is_padded = |buffer: &IoBuf| {
        buffer.len() == len.next_multiple_of(BLOCK as usize) && buffer[len..].iter().all(|byte| *byte == 0)
    };
    if read.range == (0..len) && matches!(&read.blocks[..], [buffer] if is_padded(buffer)) {
        return read.blocks.pop();
    }
    read.into_bytes().filter(|bytes| bytes.len() == len).map(|bytes| IoBuf::from_bytes(&bytes))
}
