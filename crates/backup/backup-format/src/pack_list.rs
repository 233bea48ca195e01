//! The list of the packs that a backup needs.
//!
//! The list only grows from one full backup to the next, and is stored in segments. A backup adds one segment with its new packs, and
//! merges it with the preceding ones that are not larger, like a carry in binary addition. So its upload follows the number of new
//! packs, while the number of small segments stays logarithmic.

use std::collections::{BTreeMap, BTreeSet};

use crate::bytes::{Input, sha256};
use crate::{ChunkRef, Error, PackId, Reader};

/// The most bytes of a pack that readers accept.
pub(crate) const PACK_MAX: u64 = 64 << 20;

/// The most packs in a segment. They fit one chunk.
const SEGMENT_MAX: usize = 16_384;

/// What a pack must contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PackInfo {
    /// The number of its bytes.
    pub size: u64,
    /// Their SHA-256.
    pub hash: [u8; 32],
}

impl PackInfo {
    pub(crate) fn of(bytes: &[u8]) -> PackInfo {
        PackInfo { size: bytes.len() as u64, hash: sha256(bytes) }
    }

    /// Whether these are the bytes of the pack.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        PackInfo::of(bytes) == *self
    }
}

/// Every pack that a backup needs, including the copies of index packs and the packs of the list itself.
#[derive(Clone, Default, Debug)]
pub struct PackList {
    packs: BTreeMap<PackId, PackInfo>,
    /// The stored segments, each with the packs that it lists.
    segments: Vec<(ChunkRef, Vec<PackId>)>,
}

impl PackList {
    /// The packs, in the order of their IDs.
    pub fn iter(&self) -> impl Iterator<Item = (PackId, PackInfo)> + '_ {
        self.packs.iter().map(|(pack, info)| (*pack, *info))
    }

    /// What a listed pack must contain.
    pub fn get(&self, pack: PackId) -> Option<PackInfo> {
        self.packs.get(&pack).copied()
    }

    /// Whether the pack is listed.
    pub fn contains(&self, pack: PackId) -> bool {
        self.packs.contains_key(&pack)
    }

    /// Adds a pack.
    pub fn insert(&mut self, pack: PackId, info: PackInfo) {
        self.packs.insert(pack, info);
    }

    /// The number of packs.
    pub fn len(&self) -> usize {
        self.packs.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.packs.is_empty()
    }

    /// The bytes of all packs.
    pub fn bytes(&self) -> u64 {
        self.packs.values().map(|info| info.size).sum()
    }

    /// The bytes of the packs with file data.
    pub fn data_bytes(&self) -> u64 {
        self.iter().filter(|(pack, _)| pack.kind == crate::PackKind::Data).map(|(_, info)| info.size).sum()
    }

    /// The packs of the segments that must be written now. The stored segments that they absorb are forgotten.
    pub(crate) fn take_unsaved(&mut self) -> Vec<Vec<PackId>> {
        let saved: BTreeSet<PackId> = self.segments.iter().flat_map(|(_, packs)| packs).copied().collect();
        let mut unsaved: Vec<PackId> =
            self.packs.keys().filter(|pack| !saved.contains(pack)).copied().collect();
        while let Some((_, packs)) =
            self.segments.pop_if(|(_, packs)| packs.len() <= unsaved.len() && packs.len() < SEGMENT_MAX)
        {
            unsaved.extend(packs);
        }
        unsaved.sort_unstable();
        unsaved.chunks(SEGMENT_MAX).map(<[PackId]>::to_vec).collect()
    }

    pub(crate) fn encode_segment(&self, packs: &[PackId]) -> Vec<u8> {
        let mut out = Vec::new();
        for pack in packs {
            let info = &self.packs[pack];
            pack.encode(&mut out);
            out.extend_from_slice(&info.size.to_le_bytes());
            out.extend_from_slice(&info.hash);
        }
        out
    }

    /// Records a stored segment. It is the only chunk of its pack, so its reference also describes that pack.
    pub(crate) fn add_segment(&mut self, chunk: ChunkRef, packs: Vec<PackId>) {
        for copy in chunk.pack.copies() {
            self.insert(copy, PackInfo { size: chunk.len.into(), hash: chunk.hash });
        }
        self.segments.push((chunk, packs));
    }

    pub(crate) fn segments(&self) -> Vec<ChunkRef> {
        self.segments.iter().map(|(chunk, _)| *chunk).collect()
    }
}

pub(crate) fn decode_segment(bytes: &[u8]) -> Option<Vec<(PackId, PackInfo)>> {
    let (mut input, mut packs) = (Input(bytes), Vec::new());
    while !input.is_empty() {
        let pack = PackId::decode(&mut input)?;
        let size = input.u64().filter(|size| (1..=PACK_MAX).contains(size))?;
        packs.push((pack, PackInfo { size, hash: input.array()? }));
    }
    Some(packs)
}

impl Reader {
    /// Reads a pack list from its segments.
    pub async fn pack_list(&self, segments: &[ChunkRef]) -> Result<PackList, Error> {
        let mut list = PackList::default();
        for batch in segments.chunks(32) {
            let read = self.read_chunks(batch).await?;
            for (chunk, bytes) in batch.iter().zip(read) {
                let packs = decode_segment(&bytes?).ok_or_else(|| {
                    Error::damaged(chunk.pack.object(self.series()), "it is not a valid list of packs")
                })?;
                list.add_segment(*chunk, packs.iter().map(|(pack, _)| *pack).collect());
                list.packs.extend(packs);
            }
        }
        Ok(list)
    }
}
