//! Reads damaged fragments block by block, and joins what they still have.
//!
//! A fragment that is written from the result may lack blocks. Such a *gap* consists of zeros and has a checksum that does not
//! match them, so every read of it fails like that of a corrupt block.

use std::collections::BTreeMap;
use std::ops::Range;

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoError};
use erasure::Matrix;
use types::{BLOCK, BlockSet, Epoch, FragmentId, FragmentKind};

use crate::fragments::{Put, ReadError, Verified};
use crate::recode::{Source, fragments_of};

/// The block checksum of a gap. Other blocks may have it too, but no block of zeros does.
pub(crate) const GAP_CRC: u32 = u32::from_le_bytes(*b"LOST");

const SIZE: usize = BLOCK as usize;

/// The blocks of a fragment that cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Flaws {
    /// Those whose bytes are wrong or absent.
    pub corrupt: BlockSet,
    /// Those for which the disk returns an error, which may pass.
    pub unreadable: BlockSet,
}

impl Flaws {
    /// The flaws of a fragment of `len` bytes that has no good block.
    pub fn total(len: u32) -> Flaws {
        Flaws { corrupt: BlockSet::whole(len), unreadable: BlockSet::EMPTY }
    }

    /// Both kinds together.
    pub fn all(&self) -> BlockSet {
        self.corrupt | self.unreadable
    }
}

/// What an extent's metadata says about its stored bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    /// As [`Recode::stored_len`](crate::Recode::stored_len).
    pub stored_len: u32,
    /// As [`Recode::content_crc`](crate::Recode::content_crc).
    pub content_crc: Option<u32>,
}

impl Expected {
    fn allows(&self, stored: &[u8]) -> bool {
        self.content_crc.is_none_or(|crc| content_crc(&block_crcs(stored)) == crc)
    }
}

/// A fragment as far as it can be read.
pub struct Examined {
    /// Its name.
    pub id: FragmentId,
    /// Its bad blocks.
    pub flaws: Flaws,
    /// Whole blocks, with zeros for the bad ones.
    bytes: Vec<u8>,
}

fn bytes_of(block: u32) -> Range<usize> {
    block as usize * SIZE..(block as usize + 1) * SIZE
}

/// The number of a shard. All whole copies have the same.
fn number(id: &FragmentId) -> usize {
    if id.kind == FragmentKind::Data { 0 } else { id.index.into() }
}

impl Examined {
    /// Reads every good block of a fragment, as background I/O. A bad sector costs about ten failed reads.
    ///
    /// # Errors
    ///
    /// The store does not have the fragment, or does not answer.
    pub async fn read((store, id): &Source, expected: Expected) -> Result<Examined, ReadError> {
        let len = id.kind.len_for(expected.stored_len);
        let count = BlockSet::count(len);
        let (mut bytes, mut flaws) = (vec![0; count as usize * SIZE], Flaws::default());
        let (mut left, mut failures) = (Vec::from([(0, count)]), Vec::<(u32, IoError)>::new());
        while let Some((first, end)) = left.pop() {
            let range = first * SIZE as u32..len.min(end * SIZE as u32);
            if range.is_empty() {
                continue;
            }
            match store.read_background(*id, range.clone()).await.map(Verified::into_bytes) {
                Ok(Some(read)) if read.len() == range.len() => {
                    bytes[range.start as usize..range.end as usize].copy_from_slice(&read);
                }
                // The error counts the header as block 0.
                Err(ReadError::Damaged { block: next, .. }) if (first + 1..=end).contains(&next) => {
                    flaws.corrupt.extend([next - 1]);
                    left.extend([(next, end), (first, next - 1)]);
                }
                Ok(_) | Err(ReadError::Damaged { .. } | ReadError::OutOfRange(_)) => {
                    flaws.corrupt.extend(first..end);
                }
                Err(ReadError::Io(error @ IoError::Failed { .. })) => {
                    // If a read of other blocks has failed at the same place, that is the header, which every read needs.
                    let is_header = failures.iter().any(|(past, other)| *past <= first && *other == error);
                    match is_header || end - first == 1 {
                        true => flaws.unreadable.extend(first..end),
                        false => left.extend([(first.midpoint(end), end), (first, first.midpoint(end))]),
                    }
                    failures.push((end, error));
                }
                Err(error) => return Err(error),
            }
        }
        let is_whole_copy = id.kind == FragmentKind::Data && flaws.all().is_empty();
        if is_whole_copy && !expected.allows(&bytes) {
            flaws = Flaws::total(len);
        }
        Ok(Examined { id: *id, flaws, bytes })
    }

    fn block(&self, block: u32) -> Option<&[u8]> {
        (!self.flaws.all().contains(block)).then(|| &self.bytes[bytes_of(block)])
    }
}

/// The stored bytes of an extent, as far as some fragments have them.
pub struct Salvaged<'a> {
    /// With zeros for the lost blocks.
    pub stored: Vec<u8>,
    /// The blocks that no fragment has, and that cannot be computed.
    pub lost: BlockSet,
    fragments: &'a [Examined],
}

impl<'a> Salvaged<'a> {
    /// Joins fragments of any locations and redundancies. `None` if they would be too few even without flaws, or if they give
    /// a whole extent with another checksum.
    pub fn of(fragments: &'a [Examined], expected: Expected) -> Option<Salvaged<'a>> {
        let mut kinds = BTreeMap::<FragmentKind, BTreeMap<usize, Vec<&Examined>>>::new();
        for fragment in fragments {
            kinds
                .entry(fragment.id.kind)
                .or_default()
                .entry(number(&fragment.id))
                .or_default()
                .push(fragment);
        }
        if kinds.iter().all(|(kind, shards)| shards.len() < kind.needed().into()) {
            return None;
        }
        let count = BlockSet::count(expected.stored_len);
        let (mut stored, mut lost) = (vec![0; count as usize * SIZE], BlockSet::EMPTY);
        for block in 0..count {
            let to = &mut stored[bytes_of(block)];
            let is_found = kinds.iter().any(|(kind, shards)| {
                let columns = BlockSet::count(kind.len_for(expected.stored_len));
                let (shard, column) = ((block / columns) as usize, block % columns);
                let good = shards.iter().filter_map(|(number, twins)| {
                    Some((*number, twins.iter().find_map(|twin| twin.block(column))?))
                });
                // Data shards come first, so the wanted one is among these if it is good.
                let (have, inputs): (Vec<usize>, Vec<&[u8]>) = good.take(kind.needed().into()).unzip();
                match have.iter().position(|number| *number == shard) {
                    Some(at) => to.copy_from_slice(inputs[at]),
                    None if have.len() < kind.needed().into() => return false,
                    None => Matrix::new(&have, &[shard]).apply(&inputs, &mut [&mut *to]),
                }
                true
            });
            lost.extend((!is_found).then_some(block));
        }
        stored.truncate(expected.stored_len as usize);
        (!lost.is_empty() || expected.allows(&stored)).then_some(Salvaged { stored, lost, fragments })
    }

    /// The best fragment with this name that can be made, for [`FragmentStore::replace`](crate::FragmentStore::replace).
    pub fn put_of(&self, id: FragmentId, epoch: Epoch) -> (Put, IoBuf) {
        let (stored_len, needed) = (id.kind.len_for(self.stored.len() as u32), usize::from(id.kind.needed()));
        let mut bytes = fragments_of(&self.stored, id.kind, &[id.index.into()])[0].to_vec();
        let (columns, own) = (BlockSet::count(stored_len), number(&id));
        let inputs = if own < needed { own..own + 1 } else { 0..needed };
        let mut block_crcs = block_crcs(&bytes);
        for column in 0..columns {
            if !inputs.clone().any(|shard| self.lost.contains(shard as u32 * columns + column)) {
                continue;
            }
            // A parity block that cannot be computed is kept for the day on which another shard returns.
            let is_twin = |other: &&Examined| (other.id.kind, number(&other.id)) == (id.kind, own);
            let kept = self.fragments.iter().filter(is_twin).find_map(|twin| twin.block(column));
            bytes[bytes_of(column)].copy_from_slice(kept.unwrap_or(&[0; SIZE]));
            block_crcs[column as usize] = kept.map_or(GAP_CRC, checksum::crc32c);
        }
        let put = Put { id, epoch, stored_len, content_crc: content_crc(&block_crcs), block_crcs };
        (put, IoBuf::from_bytes(&bytes))
    }
}

impl Put {
    /// The gaps among the blocks of its `data`. `None` if any other block does not match its checksum.
    pub fn verify(&self, data: &[IoBuf]) -> Option<BlockSet> {
        let (mut blocks, mut gaps) = (data.iter().flat_map(|buf| buf.chunks(SIZE)), BlockSet::EMPTY);
        for (at, crc) in (0..).zip(&self.block_crcs) {
            match blocks.next()? {
                block if checksum::crc32c(block) == *crc => {}
                block if *crc == GAP_CRC && block == [0; SIZE] => gaps.extend([at]),
                _ => return None,
            }
        }
        Some(gaps)
    }
}
