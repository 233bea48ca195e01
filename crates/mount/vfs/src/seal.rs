//! Turns a batch of buffered writes into the content of a commit: extents on the disks, or inline data.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arena::Record;
use device::IoBuf;
use extents::SealError;
use futures_util::{StreamExt, stream};
use namespace::limits::INLINE_MAX;
use namespace::{Answer, Attr, Content, ExtentRow, Segment};
use types::{BLOCK, Dseq, EXTENT_MAX, Errno, PathPolicy};

use crate::node::Node;
use crate::vfs::Vfs;
use crate::{errno, layout, pack};

/// How many extents of one batch are sealed at once.
const SEALS: usize = 8;

/// Extents above this size that contain only new data are copied from the arena by the thread that encodes
/// them.
const LARGE: u64 = 64 << 10;

/// How many gaps of one extent are read at once: one in each of its blocks.
const GAPS: usize = (EXTENT_MAX / BLOCK) as usize;

/// A file's committed state before a commit.
#[derive(Clone, Copy)]
pub(crate) struct Before {
    pub(crate) attr: Attr,
    /// The length of the file's inline data, which is stored in a metadata row instead of an extent: the whole
    /// file, or its first bytes.
    pub(crate) inline: u64,
}

impl Before {
    /// The length of the inline data once `content` is committed. A segment in the first block replaces all of it.
    pub(crate) fn inline_after(&self, content: &Content) -> u64 {
        match content {
            Content::Inline(bytes) => bytes.len() as u64,
            Content::Segments { segments, .. }
                if segments.iter().any(|segment| segment.start < INLINE_MAX) =>
            {
                0
            }
            Content::Segments { .. } => self.inline,
        }
    }
}

impl Vfs {
    /// Seals these records. Returns the file's state before their commit, and the content to commit. `end` is
    /// the highest file offset that they reach. `known` is that state, if the caller has it.
    ///
    /// A file that had no inline data most likely still has none, and its size is cached. So its data is
    /// sealed while the service is asked to confirm that, and a sync waits for the service once instead of
    /// twice. If the guess was wrong, the data is sealed again.
    pub(crate) async fn content_after(
        &self,
        node: &Node,
        through: Dseq,
        records: &[Record],
        end: u64,
        known: Option<Before>,
    ) -> Result<(Before, Content), Errno> {
        let mut expected = {
            let state = node.state();
            state
                .attr()
                .map(|attr| attr.size)
                .filter(|size| known.is_none() && state.is_in_extents && *size > INLINE_MAX)
        };
        loop {
            let asked = match expected {
                Some(_) => None,
                None => Some(self.rows_before(node, known).await?),
            };
            let (old, inline) = match &asked {
                Some(before) => (before.attr.size, before.inline),
                None => (expected.unwrap_or(0), 0),
            };
            let size = old.max(end);
            let asks = self.rows_before(node, asked);
            let (before, content) = if size <= self.inline_max() {
                let before = asks.await;
                match self.small_content(node, through, size).await {
                    // The old bytes are in an unreadable extent, so the file cannot be made inline.
                    Err(Errno::EIO) => {
                        (before, Box::pin(self.seal_all(node, through, records, inline, size)).await)
                    }
                    content => (before, content),
                }
            } else {
                tokio::join!(asks, self.seal_all(node, through, records, inline, size))
            };
            let is_expected = |before: &Before| before.attr.size == old && before.inline == inline;
            match (before, content) {
                (Ok(before), Ok(content)) if is_expected(&before) => {
                    node.state().is_in_extents = inline == 0 && size > INLINE_MAX;
                    return Ok((before, content));
                }
                (before, content) => {
                    if let Ok(Content::Segments { extents, .. }) = &content {
                        extents.iter().for_each(|extent| self.volume.extents.abandoned(extent.id));
                    }
                    before.and(content)?;
                    expected = None;
                }
            }
        }
    }

    /// Whether the volume's file data is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.volume.extents.is_encrypted()
    }

    /// The largest file that is stored inline. It is 0 on an encrypted volume, because metadata rows are not
    /// encrypted.
    pub(crate) fn inline_max(&self) -> u64 {
        if self.is_encrypted() { 0 } else { INLINE_MAX }
    }

    /// The whole new content of an inline file.
    async fn small_content(&self, node: &Node, through: Dseq, size: u64) -> Result<Content, Errno> {
        let mut bytes = vec![0; size as usize];
        self.read_rows(node.ino, 0, &mut bytes).await?;
        self.lay_over(node, through, 0, &mut bytes)?;
        Ok(Content::Inline(bytes))
    }

    /// The file's committed state. Asks the service unless it is `known`.
    pub(crate) async fn rows_before(&self, node: &Node, known: Option<Before>) -> Result<Before, Errno> {
        if let Some(before) = known {
            return Ok(before);
        }
        match self.volume.file_head(node.ino).await? {
            Answer::Inline { bytes, attr } => Ok(Before { attr, inline: bytes.len() as u64 }),
            Answer::Map { prefix, attr, .. } => Ok(Before { attr, inline: prefix.len() as u64 }),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Seals the data of the records up to `through`, completing partial blocks with the file's committed
    /// data.
    pub(crate) async fn seal_all(
        &self,
        node: &Node,
        through: Dseq,
        records: &[Record],
        inline: u64,
        size: u64,
    ) -> Result<Content, Errno> {
        let dirty = layout::union(records.iter().map(Record::range));
        let ranges = layout::extents(&dirty, size, inline);
        let packs = pack::packs(&ranges);
        let mut content = (Vec::new(), Vec::with_capacity(ranges.len()));
        let (mut failed, gave_up) = (None, AtomicBool::new(false));
        let seals: Vec<_> = packs
            .iter()
            .map(|pack| {
                let (dirty, gave_up) = (&dirty, &gave_up);
                async move {
                    match gave_up.load(Ordering::Relaxed) {
                        true => Ok((Vec::new(), Vec::new())),
                        false => self.seal(node, through, dirty, pack).await,
                    }
                }
            })
            .collect();
        // After a failure, still wait for the seals that have begun, so that their extents can be discarded.
        let mut sealed = pin!(stream::iter(seals).buffered(SEALS));
        while let Some(sealed) = sealed.next().await {
            match sealed {
                Ok((extents, segments)) => {
                    content.1.extend(segments);
                    content.0.extend(extents);
                }
                Err(errno) => {
                    failed = Some(errno);
                    gave_up.store(true, Ordering::Relaxed);
                }
            }
        }
        let content = Content::Segments { extents: content.0, segments: content.1 };
        let Some(errno) = failed else { return Ok(content) };
        self.discard(&content).await;
        Err(errno)
    }

    /// Deletes the extents of content that will not be committed.
    pub(crate) async fn discard(&self, content: &Content) {
        let Content::Segments { extents, .. } = content else { return };
        for extent in extents {
            self.volume.extents.discard(extent).await;
        }
    }

    /// Seals the concatenated ranges into one extent, or into several if the disks have no contiguous free
    /// space that large.
    async fn seal(
        &self,
        node: &Node,
        through: Dseq,
        dirty: &[Range<u64>],
        pack: &[Range<u64>],
    ) -> Result<(Vec<ExtentRow>, Vec<Segment>), Errno> {
        let len: u64 = pack.iter().map(|range| range.end - range.start).sum();
        let policy = self.volume.policy_for_write(node.ino).await;
        let _memory = self.hold.progress.wait_for_memory(policy, self.seals.begin(len)).await;
        let is_new = len > LARGE && pack.iter().all(|range| layout::gaps(range, dirty).is_empty());
        let whole =
            if is_new { self.seal_new(node, through, policy, pack, len as usize).await? } else { None };
        let (extents, buffer, ranges) = match whole {
            Some((extent, buffer)) => (vec![extent], buffer, pack.to_vec()),
            None => {
                let (buffer, ranges) = self.gather(node, through, dirty, pack, len).await?;
                let filled = ranges.iter().map(|range| (range.end - range.start) as usize).sum();
                let _sealing = self.hold.progress.begin_seal(policy);
                let sealed = self.compaction.seal_when_there_is_room(policy, &buffer, filled).await;
                (sealed.map_err(|error| seal_failed(node, &error))?, buffer, ranges)
            }
        };
        let segments = pack::segments(&ranges, &extents);
        if let (&[extent], &[Segment { start, .. }]) = (&extents[..], &segments[..])
            && self.volume.extents.deduplicates(policy)
        {
            let (volume, file, len) =
                (Arc::clone(&self.volume), (node.ino, policy), extent.plain_len as usize);
            let note = move || volume.duplicates.note(&volume.extents, file, start, &extent, &buffer[..len]);
            self.volume.extents.compute(len, note).await;
        }
        Ok((extents, segments))
    }

    /// Seals ranges of `len` bytes that the records cover completely, and also returns their plaintext. `None` if the disks
    /// have no room for them in one extent now.
    async fn seal_new(
        &self,
        node: &Node,
        through: Dseq,
        policy: PathPolicy,
        pack: &[Range<u64>],
        len: usize,
    ) -> Result<Option<(ExtentRow, IoBuf)>, Errno> {
        let (arena, ino, pack) = (Arc::clone(&self.arena), node.ino, pack.to_vec());
        let copy = move || {
            // The flush lock keeps the records in the arena, so they overwrite every byte.
            let mut buffer = IoBuf::for_overwrite(len);
            let mut rest = &mut buffer[..];
            for range in pack {
                let bytes;
                (bytes, rest) = rest.split_at_mut((range.end - range.start) as usize);
                arena
                    .overlay_through(ino, through, range.start, bytes)
                    .map_err(|failed| errno::of_memory(&failed))?;
            }
            rest.fill(0);
            Ok::<_, Errno>(buffer)
        };
        let _sealing = self.hold.progress.begin_seal(policy);
        match self.volume.extents.seal_from(policy, len, copy).await? {
            Ok(sealed) => Ok(Some(sealed)),
            Err(error) if error == SealError::NoGroup || errno::of_seal(&error) == Errno::ENOSPC => Ok(None),
            Err(error) => Err(seal_failed(node, &error)),
        }
    }

    /// Assembles the new content of the ranges, `len` bytes in all, in one buffer. Old bytes that are
    /// unreadable are left out; the returned ranges say what the buffer contains.
    async fn gather(
        &self,
        node: &Node,
        through: Dseq,
        dirty: &[Range<u64>],
        pack: &[Range<u64>],
        len: u64,
    ) -> Result<(IoBuf, Vec<Range<u64>>), Errno> {
        let (mut buffer, mut ranges) = (IoBuf::zeroed(len as usize), Vec::with_capacity(pack.len()));
        let (bytes, mut first, mut filled) = (&mut *buffer, 0, 0);
        let lost = self.read_gaps(node, dirty, pack, bytes).await?;
        for (range, lost) in pack.iter().zip(lost) {
            let place = move |part: &Range<u64>| {
                first + (part.start - range.start) as usize..first + (part.end - range.start) as usize
            };
            self.lay_over(node, through, range.start, &mut bytes[place(range)])?;
            for kept in layout::gaps(range, &lost) {
                let from = place(&kept);
                if from.start != filled {
                    bytes.copy_within(from.clone(), filled);
                }
                filled += from.len();
                ranges.push(kept);
            }
            first = place(range).end;
        }
        if filled < len as usize {
            buffer = IoBuf::from_bytes(&buffer[..filled]);
        }
        Ok((buffer, ranges))
    }

    /// Concurrently reads the committed bytes of the parts of a pack that are not dirty, into their places in `bytes`. Returns
    /// the unreadable parts of each range.
    async fn read_gaps(
        &self,
        node: &Node,
        dirty: &[Range<u64>],
        pack: &[Range<u64>],
        mut bytes: &mut [u8],
    ) -> Result<Vec<Vec<Range<u64>>>, Errno> {
        let mut reads = Vec::new();
        for (index, range) in pack.iter().enumerate() {
            let mut at = range.start;
            for gap in layout::gaps(range, dirty) {
                // Read the first block separately: it may be inline, and inline bytes must not be left out
                // because a later extent is unreadable.
                let middle = INLINE_MAX.clamp(gap.start, gap.end);
                for gap in [gap.start..middle, middle..gap.end].into_iter().filter(|gap| !gap.is_empty()) {
                    let (passed, rest) = std::mem::take(&mut bytes).split_at_mut((gap.end - at) as usize);
                    let place = &mut passed[(gap.start - at) as usize..];
                    (bytes, at) = (rest, gap.end);
                    reads.push(async move {
                        let read = self.read_rows(node.ino, gap.start, place).await;
                        (index, gap, read)
                    });
                }
            }
            bytes = &mut std::mem::take(&mut bytes)[(range.end - at) as usize..];
        }
        let (mut lost, mut reads) = (vec![Vec::new(); pack.len()], pin!(stream::iter(reads).buffered(GAPS)));
        while let Some((index, gap, read)) = reads.next().await {
            match read {
                Ok(_) => {}
                // Lost bytes next to a write must not make it fail. They keep their map rows.
                Err(Errno::EIO) if self.volume.broken().is_none() => lost[index].push(gap),
                Err(errno) => return Err(errno),
            }
        }
        Ok(lost)
    }

    fn lay_over(&self, node: &Node, through: Dseq, offset: u64, bytes: &mut [u8]) -> Result<(), Errno> {
        let laid = self.arena.overlay_through(node.ino, through, offset, bytes);
        laid.map_err(|failed| errno::of_memory(&failed))
    }
}

fn seal_failed(node: &Node, error: &SealError) -> Errno {
    tracing::warn!(ino = node.ino.0, %error, "cannot store an extent");
    errno::of_seal(error)
}
