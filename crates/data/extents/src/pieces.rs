//! Splits data into several shorter extents when the disks are too fragmented to store it as one.

use device::IoBuf;
use namespace::ExtentRow;
use types::{BLOCK, PathPolicy};

use crate::extents::{Extents, SealError};

/// The extents stored so far. Dropping this abandons them, as is needed if the remaining data cannot be
/// stored.
struct Sealed<'a> {
    extents: &'a Extents,
    pieces: Vec<ExtentRow>,
}

impl Drop for Sealed<'_> {
    fn drop(&mut self) {
        for piece in &self.pieces {
            self.extents.abandoned(piece.id);
        }
    }
}

impl Extents {
    /// Like [`Extents::seal`], but splits the data into several extents if no disk has a contiguous free run
    /// for one. The extents are returned in order. All but the last are at least `least` bytes long, and at
    /// least one block.
    ///
    /// A fragmented disk thus keeps accepting writes until compaction has restored long free runs.
    pub async fn seal_in_pieces(
        &self,
        policy: PathPolicy,
        plaintext: &[u8],
        least: usize,
    ) -> Result<Vec<ExtentRow>, SealError> {
        self.seal_buffer_in_pieces(policy, &IoBuf::from_bytes(plaintext), plaintext.len(), least).await
    }

    /// Like [`Extents::seal_in_pieces`], for the first `len` bytes of `buffer`, which is zero-padded to a
    /// whole block. The data is not copied if it fits in one extent.
    pub async fn seal_buffer_in_pieces(
        &self,
        policy: PathPolicy,
        buffer: &IoBuf,
        len: usize,
        least: usize,
    ) -> Result<Vec<ExtentRow>, SealError> {
        let plaintext = &buffer[..len];
        let least = least.max(BLOCK as usize);
        let mut sealed = Sealed { extents: self, pieces: Vec::new() };
        let (mut rest, mut len) = (plaintext, plaintext.len());
        loop {
            len = len.min(rest.len());
            let seen = self.seen_for(policy.labels());
            let piece = match len == plaintext.len() {
                true => buffer.clone(),
                false => IoBuf::from_bytes(&rest[..len]),
            };
            match self.seal_buffer(policy, &piece, len).await {
                Ok(piece) => sealed.pieces.push(piece),
                Err(SealError::NoSpace(_)) if len > least => {
                    len = (len / 2).next_multiple_of(BLOCK as usize).max(least);
                    continue;
                }
                Err(SealError::NoSpace(_)) if self.room_may_come(&seen).await => continue,
                Err(error) => {
                    for piece in &sealed.pieces {
                        self.discard(piece).await;
                    }
                    return Err(error);
                }
            }
            rest = &rest[len..];
            if rest.is_empty() {
                return Ok(std::mem::take(&mut sealed.pieces));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{GroupId, PathPolicy, SessionId, VolumeId};

    use crate::memory::MemoryStore;
    use crate::{Extents, FixedPlacement, Group, SealError};

    fn over(longest: u32, capacity: u64) -> Extents {
        let store = MemoryStore::new(capacity);
        store.set_longest(longest);
        let group = Group::numbered(GroupId(1), vec![Arc::new(store)]);
        Extents::new(VolumeId(1), SessionId(1), 1, FixedPlacement::of(vec![group]), None)
    }

    #[tokio::test]
    async fn short_runs_take_a_long_extent_in_order() {
        let bytes: Vec<u8> = (0..1_000_001_u32).map(|at| (at % 251) as u8).collect();
        for run in [4096, 5000, 100_000, 1 << 20] {
            let extents = over(run, 1 << 24);
            let pieces =
                extents.seal_in_pieces(PathPolicy::INHERIT, &bytes, 4096).await.expect("there is space");
            let lens: Vec<u32> = pieces.iter().map(|piece| piece.plain_len).collect();
            assert!(lens.iter().all(|len| *len <= run), "{lens:?}");
            assert!(lens.iter().rev().skip(1).all(|len| len.is_multiple_of(4096)) || lens.len() == 1);
            assert_eq!(lens.iter().sum::<u32>(), 1_000_001);
            assert_eq!(extents.in_flight(), pieces.len());
        }
    }

    #[tokio::test]
    async fn no_piece_is_too_small_and_none_is_left_behind() {
        let extents = over(4096, 1 << 24);
        let refused = extents.seal_in_pieces(PathPolicy::INHERIT, &[1; 100_000], 8192).await;
        assert!(matches!(refused, Err(SealError::NoSpace(8192))), "{refused:?}");
        let extents = over(4096, 20 * 4096);
        let refused = extents.seal_in_pieces(PathPolicy::INHERIT, &[1; 100_000], 4096).await;
        assert!(matches!(refused, Err(SealError::NoSpace(_))));
        assert_eq!(extents.in_flight(), 0, "those that were stored are given up");
        assert_eq!(extents.space().free, 20 * 4096, "and gone");
    }
}
