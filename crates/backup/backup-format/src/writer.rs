//! Fills packs with chunks, and uploads them in parallel.

use tokio::task::JoinSet;

use crate::bytes::{random_u64, sha256};
use crate::chunk::CHUNK_NAME;
use crate::error::joined;
use crate::pack_list::PACK_MAX;
use crate::{CHUNK_MAX, ChunkRef, Error, PackId, PackInfo, PackKind, PackList, Repository, SeriesId, Slice};

/// The most uploads in flight, not counting the copy of the last one.
const UPLOADS_MAX: usize = 4;

/// The most bytes of a chunk that several pieces share.
///
/// Sharing keeps the index small, because the pieces have one hash, and compresses small files well. But the pieces of scattered
/// writes are needed at different times of a restore, and a reader must fetch or cache the whole chunk for each.
const SHARED_MAX: usize = 128 << 10;

/// The sizes that a writer aims at. Only tests change them.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// A pack is uploaded once it has this many bytes.
    pub pack_bytes: usize,
    /// The plaintext of an index node.
    pub node_bytes: usize,
}

impl Default for WriteOptions {
    fn default() -> WriteOptions {
        WriteOptions { pack_bytes: 16 << 20, node_bytes: 16 << 10 }
    }
}

/// Writes the packs of one backup. It holds at most two open packs and five uploads in memory.
///
/// A chunk is durable after the next [`PackWriter::flush`]. Once an upload has failed, every call fails. Dropping the writer abandons
/// its uploads.
pub struct PackWriter {
    repository: Repository,
    series: SeriesId,
    number: u64,
    /// The random part of the last pack's ID. It starts at a random value and counts up.
    random: u64,
    options: WriteOptions,
    /// The open data pack and the open index pack.
    open: [Option<(PackId, Vec<u8>)>; 2],
    uploads: JoinSet<Result<(), Error>>,
    failed: Option<Error>,
    packs: PackList,
    uploaded: u64,
}

impl PackWriter {
    /// A writer for the backup with this number, which also needs the earlier `packs`.
    pub fn new(
        repository: &Repository,
        series: SeriesId,
        number: u64,
        packs: PackList,
        options: WriteOptions,
    ) -> PackWriter {
        PackWriter {
            repository: repository.clone(),
            series,
            number,
            random: random_u64() >> 1,
            options: WriteOptions {
                pack_bytes: options.pack_bytes.min(PACK_MAX as usize / 2),
                node_bytes: options.node_bytes.clamp(1, CHUNK_MAX / 2),
            },
            open: [None, None],
            uploads: JoinSet::new(),
            failed: None,
            packs,
            uploaded: 0,
        }
    }

    /// Stores pieces of file data, each of 1 to [`CHUNK_MAX`] bytes, and returns a slice for each. Small neighbors share a chunk.
    pub async fn write(&mut self, pieces: &[&[u8]]) -> Result<Vec<Slice>, Error> {
        if pieces.iter().any(|piece| piece.is_empty() || piece.len() > CHUNK_MAX) {
            return Err(Error::Invalid("a piece of file data is empty or larger than a chunk".to_owned()));
        }
        let mut slices = Vec::with_capacity(pieces.len());
        while slices.len() < pieces.len() {
            let rest = &pieces[slices.len()..];
            let (mut count, mut bytes) = (1, rest[0].len());
            while let Some(next) = rest.get(count).filter(|next| bytes + next.len() <= SHARED_MAX) {
                (count, bytes) = (count + 1, bytes + next.len());
            }
            let chunk = self.add(PackKind::Data, &rest[..count].concat()).await?;
            let mut start = 0;
            for piece in &rest[..count] {
                slices.push(Slice { chunk, start, len: piece.len() as u32 });
                start += piece.len() as u32;
            }
        }
        Ok(slices)
    }

    /// Lists an existing pack, to which the new index refers.
    pub fn adopt(&mut self, pack: PackId, info: PackInfo) {
        self.packs.insert(pack, info);
    }

    /// Uploads the open packs, and waits until everything that was written is durable.
    pub async fn flush(&mut self) -> Result<(), Error> {
        self.close(PackKind::Data).await?;
        self.close(PackKind::Index).await?;
        self.wait_for_uploads(0).await
    }

    /// Flushes, stores the pack list, and returns its segments for a manifest or a checkpoint. Writing may continue afterward.
    pub async fn save_list(&mut self) -> Result<Vec<ChunkRef>, Error> {
        // Each segment must be alone in its pack.
        self.close(PackKind::Data).await?;
        self.close(PackKind::Index).await?;
        for packs in self.packs.take_unsaved() {
            let segment = self.packs.encode_segment(&packs);
            let chunk = self.add(PackKind::Index, &segment).await?;
            self.close(PackKind::Index).await?;
            self.packs.add_segment(chunk, packs);
        }
        self.wait_for_uploads(0).await?;
        Ok(self.packs.segments())
    }

    /// The inherited and adopted packs, and those whose upload has begun.
    pub fn packs(&self) -> &PackList {
        &self.packs
    }

    /// The bytes of the uploads that have begun.
    pub fn uploaded(&self) -> u64 {
        self.uploaded
    }

    pub(crate) fn node_bytes(&self) -> usize {
        self.options.node_bytes
    }

    /// Appends a chunk to the open pack of this kind.
    pub(crate) async fn add(&mut self, kind: PackKind, plain: &[u8]) -> Result<ChunkRef, Error> {
        self.wait_for_uploads(usize::MAX).await?;
        let sealed = self.repository.key().seal(CHUNK_NAME, plain);
        let (pack, bytes) = self.open[slot(kind)].get_or_insert_with(|| {
            self.random += 1;
            (PackId { number: self.number, random: self.random, kind }, Vec::new())
        });
        let chunk = ChunkRef {
            pack: *pack,
            offset: bytes.len() as u32,
            len: sealed.len() as u32,
            plain_len: plain.len() as u32,
            hash: sha256(&sealed),
        };
        bytes.extend_from_slice(&sealed);
        if bytes.len() >= self.options.pack_bytes {
            self.close(kind).await?;
        }
        Ok(chunk)
    }

    /// Begins the upload of the open pack of this kind, if there is one.
    async fn close(&mut self, kind: PackKind) -> Result<(), Error> {
        if self.open[slot(kind)].is_some() {
            // Wait before taking the pack, so that a canceled call cannot lose it.
            self.wait_for_uploads(UPLOADS_MAX - 1).await?;
        }
        if let Some((pack, bytes)) = self.open[slot(kind)].take() {
            let (info, copies) = (PackInfo::of(&bytes), pack.copies());
            for (bytes, copy) in std::iter::repeat_n(bytes, copies.len()).zip(copies) {
                let (repository, object) = (self.repository.clone(), copy.object(self.series));
                self.uploads.spawn(async move { repository.put(&object, bytes).await });
                self.packs.insert(copy, info);
                self.uploaded += info.size;
            }
        }
        Ok(())
    }

    /// Waits until at most `left` uploads are in flight.
    async fn wait_for_uploads(&mut self, left: usize) -> Result<(), Error> {
        while self.failed.is_none()
            && self.uploads.len() > left
            && let Some(done) = self.uploads.join_next().await
        {
            self.failed = joined(done).flatten().err();
        }
        self.failed.clone().map_or(Ok(()), Err)
    }
}

fn slot(kind: PackKind) -> usize {
    usize::from(kind != PackKind::Data)
}
