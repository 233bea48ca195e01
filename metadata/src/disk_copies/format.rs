//! The IDs and the contents of a copy's fragments.

use store::{FragmentInfo, FragmentStore, ListError, METADATA_COPY};
use types::{ExtentId, FragmentId, FragmentKind, LayoutId, Nanos, SessionId, VolumeId};

/// The most bytes in a fragment. A full disk has few long runs of free blocks.
pub(super) const PIECE: usize = 256 << 10;

const MAGIC: [u8; 8] = *b"HFMCPY01";
const VERSION: u32 = 1;

/// The fragments that are listed at a time.
const LISTED: usize = 512;

/// A base with its changes. Later series compare higher.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Series {
    /// See [`namespace::generation`].
    pub(super) generation: u32,
    /// At least the index of the log when it began.
    pub(super) number: u64,
}

/// What a fragment holds.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Base = 0,
    Changes = 1,
    Seal = 2,
}

impl Series {
    /// The ID of one of its fragments. Each part counts its pieces from 0.
    pub(super) fn id(self, part: Part, piece: u64) -> FragmentId {
        FragmentId {
            group: METADATA_COPY,
            extent: ExtentId { volume: VolumeId(0), session: SessionId(self.number), counter: piece },
            layout: LayoutId(self.generation),
            index: part as u8,
            kind: FragmentKind::Data,
        }
    }

    /// The series of a fragment. A client may store any ID of its own volume, so those have none.
    pub(super) fn of(id: &FragmentId) -> Option<Series> {
        (id.extent.volume == VolumeId(0))
            .then_some(Series { generation: id.layout.0, number: id.extent.session.0 })
    }

    /// The series whose seal this is.
    pub(super) fn sealed_by(id: &FragmentId) -> Option<Series> {
        Series::of(id).filter(|series| series.id(Part::Seal, 0) == *id)
    }
}

/// The fragment that is written last, and makes a series usable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Seal {
    /// As in [`Setup`](super::Setup).
    pub(super) machine_copies: Option<u8>,
    pub(super) base_pieces: u64,
    /// When it was written. This tells series with the same number apart.
    pub(super) time: Nanos,
}

impl Seal {
    pub(super) fn encode(&self) -> Vec<u8> {
        let copies = u32::from(self.machine_copies.unwrap_or(0));
        let (pieces, time) = (self.base_pieces.to_le_bytes(), self.time.0.to_le_bytes());
        [&MAGIC[..], &VERSION.to_le_bytes(), &copies.to_le_bytes(), &pieces, &time].concat()
    }

    /// `None` for any other format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Seal> {
        let rest = bytes.strip_prefix(&MAGIC)?.strip_prefix(&VERSION.to_le_bytes())?;
        let (copies, rest) = rest.split_first_chunk()?;
        let (pieces, time) = rest.split_first_chunk()?;
        Some(Seal {
            machine_copies: Some(u8::try_from(u32::from_le_bytes(*copies)).ok()?)
                .filter(|copies| *copies > 0),
            base_pieces: u64::from_le_bytes(*pieces),
            time: Nanos(i64::from_le_bytes(time.try_into().ok()?)),
        })
    }
}

/// What precedes the changed rows of one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ChangesHead {
    /// The bytes of the rows.
    pub(super) len: u64,
    /// The index of the last log entry of partition 0.
    pub(super) index: u64,
    pub(super) time: Nanos,
}

impl ChangesHead {
    pub(super) fn encode(&self) -> Vec<u8> {
        [self.len.to_le_bytes(), self.index.to_le_bytes(), self.time.0.to_le_bytes()].concat()
    }

    /// Also returns the bytes that follow it.
    pub(super) fn decode(bytes: &[u8]) -> Option<(ChangesHead, &[u8])> {
        let (len, rest) = bytes.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (time, rest) = rest.split_first_chunk()?;
        let (len, index) = (u64::from_le_bytes(*len), u64::from_le_bytes(*index));
        Some((ChangesHead { len, index, time: Nanos(i64::from_le_bytes(*time)) }, rest))
    }
}

/// The fragments of all series on a disk.
pub(super) async fn list(store: &dyn FragmentStore) -> Result<Vec<FragmentInfo>, ListError> {
    let mut all: Vec<FragmentInfo> = Vec::new();
    loop {
        let page = store.list(METADATA_COPY, all.last().map(|last| last.id), LISTED).await?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}
