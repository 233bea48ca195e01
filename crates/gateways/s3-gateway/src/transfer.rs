//! Moves the bytes of objects in blocks.

use std::ops::Range;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use gateway::{Attr, File, Stability, TransferPermit, Volume};
use s3s::{S3Error, S3Result, s3_error};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::checksum::{Algorithm, Digest, Hasher};
use crate::errors::{changed, of_errno};

const LARGE_BLOCK: usize = 1 << 20;
const SMALL_BLOCK: usize = 64 << 10;

static LARGE_TRANSFERS: LargeTransfers = LargeTransfers::new();

/// The transfers that may use large blocks. Others use small blocks instead of waiting, so slow clients block nobody.
struct LargeTransfers {
    all: Semaphore,
    /// The part of them that volumes with limits may have. Their transfers can last for hours.
    limited: Semaphore,
}

impl LargeTransfers {
    const fn new() -> LargeTransfers {
        LargeTransfers { all: Semaphore::const_new(32), limited: Semaphore::const_new(20) }
    }

    fn try_join(&self, volume: &Volume) -> Option<Large<'_>> {
        let own = volume.memory_for_transfer()?;
        let limited = if own.is_limited() { Some(self.limited.try_acquire().ok()?) } else { None };
        Some(Large { _permits: (own, limited, self.all.try_acquire().ok()?) })
    }
}

/// A place among the [`LargeTransfers`].
struct Large<'a> {
    _permits: (TransferPermit, Option<SemaphorePermit<'a>>, SemaphorePermit<'a>),
}

/// The block size of one transfer, which holds up to three blocks at a time.
struct BlockSize(Option<Large<'static>>);

impl BlockSize {
    fn choose(file: Option<&File>) -> BlockSize {
        BlockSize(file.and_then(|file| LARGE_TRANSFERS.try_join(file.volume())))
    }

    /// The length of the next block, if `left` bytes remain.
    fn next(&self, left: u64) -> usize {
        left.min(if self.0.is_some() { LARGE_BLOCK } else { SMALL_BLOCK } as u64) as usize
    }
}

/// Regroups a body of `len` bytes into blocks for `target`. It reads the body to its end, where signatures are checked.
pub(crate) fn blocks(
    body: impl Stream<Item = S3Result<Bytes>> + Unpin,
    len: u64,
    target: Option<&File>,
) -> impl Stream<Item = S3Result<Vec<u8>>> {
    let start = (body, Bytes::new(), len, BlockSize::choose(target));
    stream::try_unfold(start, move |(mut body, mut rest, left, size)| async move {
        let wrong_length = || s3_error!(IncompleteBody, "the body does not have the announced {len} bytes");
        if left == 0 {
            while rest.is_empty() {
                let Some(bytes) = body.try_next().await? else { return Ok(None) };
                rest = bytes;
            }
            return Err(wrong_length());
        }
        let wanted = size.next(left);
        let mut block = Vec::with_capacity(wanted);
        while block.len() < wanted {
            if rest.is_empty() {
                // Releases hyper's buffer, so that hyper can read into it again.
                drop(rest);
                rest = body.try_next().await?.ok_or_else(wrong_length)?;
            }
            block.extend_from_slice(&rest.split_to(rest.len().min(wanted - block.len())));
        }
        Ok(Some((block, (body, rest, left - wanted as u64, size))))
    })
}

/// Reads a range. It fails as soon as the file has changed since `seen`, so that no client takes a
/// mixture of two versions for an object.
pub(crate) fn read(file: File, seen: Attr, range: Range<u64>) -> impl Stream<Item = S3Result<Vec<u8>>> {
    let size = BlockSize::choose(Some(&file));
    stream::try_unfold((file, range, size), move |(file, mut range, size)| async move {
        if range.is_empty() {
            return Ok(None);
        }
        let len = size.next(range.end - range.start);
        let data = file.read(range.start, len as u32).await.map_err(of_errno)?;
        range.start += len as u64;
        if data.bytes.len() != len || !is_unchanged(&seen, &data.attr) {
            return Err(changed());
        }
        Ok(Some((data.bytes, (file, range, size))))
    })
}

/// `Attr::change` would not do: it also moves when the file is replaced, which leaves its bytes intact.
fn is_unchanged(seen: &Attr, now: &Attr) -> bool {
    (seen.size, seen.mtime) == (now.size, now.mtime)
}

/// Hashes blocks, and writes them to the start of `target` without syncing it.
///
/// MD5 is the slowest step, so one block is hashed while the next is received and the previous is written.
pub(crate) async fn digest(
    blocks: impl Stream<Item = S3Result<Vec<u8>>>,
    algorithm: Option<Algorithm>,
    target: Option<&File>,
) -> S3Result<Digest> {
    let mut blocks = pin!(blocks.fuse());
    let (mut hasher, mut offset) = (Hasher::new(algorithm), 0);
    let (mut received, mut hashed) = (blocks.try_next().await?, None);
    while received.is_some() || hashed.is_some() {
        ((hasher, hashed), offset, received) = tokio::try_join!(biased; hash(hasher, received), write(target, offset, hashed), blocks.try_next())?;
    }
    Ok(hasher.finish())
}

async fn hash(mut hasher: Hasher, block: Option<Vec<u8>>) -> S3Result<(Hasher, Option<Vec<u8>>)> {
    let is_small = block.as_ref().is_none_or(|block| block.len() <= SMALL_BLOCK);
    let work = move || {
        hasher.update(block.as_deref().unwrap_or_default());
        (hasher, block)
    };
    if is_small {
        Ok(work())
    } else {
        tokio::task::spawn_blocking(work).await.map_err(S3Error::internal_error)
    }
}

/// Returns the offset of the next block.
async fn write(target: Option<&File>, offset: u64, block: Option<Vec<u8>>) -> S3Result<u64> {
    let (Some(file), Some(block)) = (target, block) else { return Ok(offset) };
    let end = offset + block.len() as u64;
    file.write(offset, block, Stability::Unstable).await.map_err(of_errno)?;
    Ok(end)
}

/// Copies a range within a volume by sharing its extents. Fails if `source` has changed since `seen`.
pub(crate) async fn share(source: &File, seen: &Attr, range: Range<u64>, target: &File, at: u64) -> S3Result {
    let len = range.end - range.start;
    let copied = target.copy_from(source, range.start, at, len).await.map_err(of_errno)?;
    if copied != len || !is_unchanged(seen, &source.attr().await.map_err(of_errno)?) {
        return Err(changed());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gateway::Gateway;
    use gateway_fixture::Fixture;
    use types::VolumeOptions;

    use super::{LargeTransfers, Volume};

    #[tokio::test]
    async fn volumes_with_limits_leave_large_blocks_to_the_others() {
        let (fixture, mut options) = (Fixture::new(&["data"]).await, VolumeOptions::default());
        options.set("maxBytesPerSecond", "1M").unwrap();
        let gateways: [Arc<Gateway>; 3] = [
            fixture.limited(&options).await.into(),
            fixture.limited(&options).await.into(),
            fixture.gateway(),
        ];
        let large = LargeTransfers::new();
        let join_all = |volume: &Volume| Vec::from_iter((0..40).filter_map(|_| large.try_join(volume)));
        let held = gateways.each_ref().map(|gateway| join_all(&gateway.volumes()[0]));
        assert_eq!(held.each_ref().map(Vec::len), [12, 8, 12]);
        drop(held);
        assert_eq!(join_all(&gateways[2].volumes()[0]).len(), 32);
    }
}
