//! Copies a fragment from one store to another.

use std::net::SocketAddr;
use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoVec};
use types::{BLOCK, Epoch, FragmentId};

use crate::fragments::{FragmentStore, Put, PutError, ReadError, Verified};
use crate::layout::DiskId;

/// A request for a store to copy a whole fragment from another store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// The fragment's ID in the destination store.
    pub id: FragmentId,
    /// The epoch of the fragment's placement group.
    pub epoch: Epoch,
    /// The fragment's ID in the source store.
    pub from: FragmentId,
    /// The fragment's length in bytes.
    pub stored_len: u32,
    /// The expected content checksum (see [`Put::content_crc`]). `None` accepts any content that the source
    /// has verified.
    pub content_crc: Option<u32>,
    /// Whether to overwrite an existing fragment; see [`FragmentStore::replace`].
    pub replaces: bool,
}

/// Why a fragment was not copied. After a `Put` error the copy may or may not exist; after other errors
/// nothing was written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FetchError {
    /// Reading from the source store failed.
    #[error("cannot read the source copy")]
    Read(#[source] ReadError),
    /// The source returned content with the wrong length or checksum.
    #[error("the source copy {0} does not have the expected content")]
    OtherContent(FragmentId),
    /// Writing to the destination store failed.
    #[error("cannot write the new copy")]
    Put(#[source] PutError),
}

/// The network address of a store, for processes on other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreAddress {
    /// The address of the store's node.
    pub at: SocketAddr,
    /// The node's address on the storage network, if it has one.
    pub storage: Option<StorageAddress>,
    /// The ID of the disk on that node.
    pub disk: DiskId,
}

/// A node's address on the storage network. Only processes in the same network use it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StorageAddress {
    /// The address.
    pub at: SocketAddr,
    /// The prefix length of the network, in bits.
    pub prefix: u8,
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
