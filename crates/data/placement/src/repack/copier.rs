//! The part of a step that handles file data: reading candidates, and writing carriers.
//!
//! It needs no metadata and no placement state, so the leader of the volume's metadata partition can do it for the main leader.

use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use codec::DecodeError;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use namespace::{Candidate, Moved};
use store::{Examined, PutError, Salvaged, Source, StoreFuture};
use types::{EXTENT_MAX, Epoch, VolumeId};

use crate::copies;
use crate::damage::carry::expected_of;
use crate::damage::is_damage;
use crate::driver::Driver;

/// Candidates that are read at once.
const READS_AT_ONCE: usize = 16;

/// A candidate, and where to read it.
pub struct CandidateRead {
    /// The candidate.
    pub candidate: Candidate,
    /// Its fragments, in the order in which they are tried.
    pub sources: Vec<Source>,
}

/// What survives of a candidate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    /// The stored bytes of its surviving frames.
    pub len: u32,
    /// Its members, with their offsets in those bytes.
    pub members: Vec<Moved>,
}

/// A carrier, and where to write it.
pub struct CarrierWrite {
    /// The candidates whose remains it joins, by their positions in the read.
    pub parts: Vec<u32>,
    /// The epoch of its group.
    pub epoch: Epoch,
    /// Its fragments, all of one kind.
    pub targets: Vec<Source>,
}

/// The outcome of a [`CarrierWrite`]. Any of its fragments may exist after a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Written {
    /// All fragments are durable, and the carrier has this checksum.
    Stored(u32),
    /// A disk has no room for its fragment.
    NoSpace,
    /// Any other failure.
    Failed,
}

/// The surviving frames of one read, in the memory of the process that has read them.
pub trait HeldFrames: Send {
    /// Writes carriers, and frees the frames. Returns one outcome for each carrier.
    fn write(self: Box<Self>, carriers: Vec<CarrierWrite>) -> StoreFuture<Vec<Written>>;
}

/// The outcome of reading candidates.
pub struct CandidatesRead {
    /// One for each candidate; `None` if it could not be read and verified.
    pub remains: Vec<Option<Remains>>,
    /// Their bytes.
    pub frames: Box<dyn HeldFrames>,
}

/// Another process that copies data for repacking.
pub trait Copier: Send + Sync {
    /// Identifies the process. It gets one step at a time, which bounds its memory.
    fn address(&self) -> &str;

    /// Has it run [`read_candidates`]. `None` if it gave no valid answer.
    fn read(&self, reads: Vec<CandidateRead>) -> StoreFuture<Option<CandidatesRead>>;
}

/// See [`Driver::set_copiers`].
pub(crate) type Copiers = Arc<dyn Fn(VolumeId) -> Option<Arc<dyn Copier>> + Send + Sync>;

impl Driver {
    /// Sets which process copies the data of each volume for repacking. `None` stands for this one.
    pub fn set_copiers(&self, of: impl Fn(VolumeId) -> Option<Arc<dyn Copier>> + Send + Sync + 'static) {
        self.hints().copiers = Some(Arc::new(of));
    }
}

/// Reads and verifies candidates in this process, and drops their dead frames.
pub fn read_candidates(reads: Vec<CandidateRead>) -> StoreFuture<CandidatesRead> {
    let reads: Vec<StoreFuture<_>> = reads.into_iter().map(read_one).collect();
    Box::pin(async move {
        let (mut remains, mut frames) = (Vec::new(), Vec::new());
        let mut outcomes = stream::iter(reads).buffered(READS_AT_ONCE);
        while let Some(outcome) = outcomes.next().await {
            let (described, bytes) = outcome.unzip();
            remains.push(described);
            frames.push(bytes);
        }
        CandidatesRead { remains, frames: Box::new(LocalFrames(frames)) }
    })
}

fn read_one(CandidateRead { candidate, sources }: CandidateRead) -> StoreFuture<Option<(Remains, Vec<u8>)>> {
    Box::pin(async move {
        let row = candidate.row;
        let stored = store::assemble_in_background(&sources, row.stored_len, Some(row.content_crc)).await;
        let stored = match stored {
            Err(error) if is_damage(&error) => without_dead_blocks(&candidate, &sources).await?,
            stored => stored.ok()?,
        };
        thin(&candidate, &stored).ok()
    })
}

/// The stored bytes of a candidate without a good copy, if none of its lost blocks is in use.
async fn without_dead_blocks(candidate: &Candidate, sources: &[Source]) -> Option<Vec<u8>> {
    let (expected, mut fragments) = (expected_of(&candidate.row), Vec::new());
    for source in sources {
        fragments.extend(Examined::read(source, expected).await.ok());
    }
    let salvaged = Salvaged::of(&fragments, expected)?;
    (!candidate.needs_any(&salvaged.lost)).then_some(salvaged.stored)
}

/// What survives of a candidate with these stored bytes.
fn thin(candidate: &Candidate, stored: &[u8]) -> Result<(Remains, Vec<u8>), DecodeError> {
    let (source, mut bytes, mut members) = (candidate.row.id, Vec::new(), Vec::new());
    for survivor in &candidate.survivors {
        let frames = stored.get(survivor.offset as usize..).ok_or(DecodeError::Damaged)?;
        let (codec, kept) =
            codec::thin(&survivor.codec, survivor.plain_len, frames, &survivor.kept, &survivor.used)?;
        let offset = bytes.len() as u32;
        members.push(Moved { id: survivor.id, source, codec, offset, kept: survivor.used });
        bytes.extend(kept);
    }
    Ok((Remains { len: bytes.len() as u32, members }, bytes))
}

struct LocalFrames(Vec<Option<Vec<u8>>>);

impl LocalFrames {
    /// Takes the bytes of a carrier. `None` if a part is missing, or if they are no valid extent.
    fn join(&mut self, parts: &[u32]) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        for part in parts {
            bytes.extend(self.0.get_mut(*part as usize)?.take()?);
        }
        (1..=EXTENT_MAX as usize).contains(&bytes.len()).then_some(bytes)
    }
}

impl HeldFrames for LocalFrames {
    fn write(mut self: Box<Self>, carriers: Vec<CarrierWrite>) -> StoreFuture<Vec<Written>> {
        let mut writes = Vec::new();
        for carrier in carriers {
            writes.push(write_one(self.join(&carrier.parts), carrier));
        }
        Box::pin(join_all(writes))
    }
}

async fn write_one(bytes: Option<Vec<u8>>, carrier: CarrierWrite) -> Written {
    let kind = carrier.targets.first().map(|(_, id)| id.kind);
    let (Some(bytes), Some(kind)) = (bytes, kind) else { return Written::Failed };
    let indexes: Vec<usize> = carrier.targets.iter().map(|(_, id)| usize::from(id.index)).collect();
    let (stored_len, mut puts) = (kind.len_for(bytes.len() as u32), Vec::new());
    for ((store, id), fragment) in carrier.targets.iter().zip(store::fragments_of(&bytes, kind, &indexes)) {
        let put = copies::put_of(*id, carrier.epoch, stored_len, &fragment);
        puts.push(store.replace(put, vec![fragment]));
    }
    let outcomes = join_all(puts).await;
    match outcomes.into_iter().find_map(Result::err) {
        None => Written::Stored(content_crc(&block_crcs(&bytes))),
        Some(PutError::NoSpace(_)) => Written::NoSpace,
        Some(_) => Written::Failed,
    }
}
