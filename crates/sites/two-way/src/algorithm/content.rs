//! Versions of a file's content: reading, comparing and copying them, one window of the map at a time.

use std::ops::Range;

use futures_util::future::try_join_all;
use namespace::limits::INLINE_MAX;
use namespace::two_way::{Node, Piece, Source, Step, TwoWayAnswer, TwoWayQuery};
use namespace::wire_struct;
use types::Ino;

use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Site;
use crate::algorithm::ledger::View;
use crate::algorithm::volume::Volume;

/// How many map rows a read asks for and loads at once.
const PIECES_PER_READ: u16 = 32;

/// The first `size` bytes of an inode in a view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Layer {
    pub(crate) view: View,
    pub(crate) ino: Ino,
    pub(crate) size: u64,
}

/// A file's content. The holes of the top layer show the layer below, and its unwritten ranges are real holes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Version {
    pub(crate) top: Layer,
    pub(crate) below: Option<Layer>,
}

wire_struct!(Layer { view, ino, size });
wire_struct!(Version { top, below });

impl Version {
    pub(crate) const EMPTY: Version =
        Version { top: Layer { view: View::Base, ino: Ino(0), size: 0 }, below: None };

    pub(crate) fn of(view: View, node: &Node) -> Version {
        Version { top: Layer { view, ino: node.ino, size: node.size }, below: None }
    }

    pub(crate) fn size(&self) -> u64 {
        self.top.size
    }
}

/// Pieces that follow each other without a gap. Beyond a file's end is an endless hole.
type Window = Vec<Piece>;

fn end(piece: &Piece) -> u64 {
    piece.start + piece.len
}

fn end_of(window: &[Piece]) -> u64 {
    window.last().map_or(u64::MAX, end)
}

fn hole(range: Range<u64>) -> Option<Piece> {
    (!range.is_empty()).then(|| Piece {
        start: range.start,
        len: range.end - range.start,
        source: Source::Hole,
    })
}

/// A piece with a hole in place of unwritten space.
fn plain(piece: Piece) -> Piece {
    if piece.source == Source::Unwritten { Piece { source: Source::Hole, ..piece } } else { piece }
}

/// The parts of ascending pieces that lie in a range.
fn clip(pieces: &[Piece], range: Range<u64>) -> Vec<Piece> {
    let part = |piece: &Piece| {
        let start = piece.start.max(range.start);
        let (skipped, len) = (start - piece.start, end(piece).min(range.end) - start);
        let source = match &piece.source {
            Source::Inline(bytes) => Source::Inline(bytes[skipped as usize..][..len as usize].to_vec()),
            Source::Extent(row, offset) => Source::Extent(*row, offset + skipped as u32),
            other => other.clone(),
        };
        Piece { start, len, source }
    };
    let first = pieces.partition_point(|piece| end(piece) <= range.start);
    pieces[first..].iter().take_while(|piece| piece.start < range.end).map(part).collect()
}

fn is_same_source(a: &Source, b: &Source) -> bool {
    match (a, b) {
        // The rest of the row changes when the extent moves to other disks.
        (Source::Extent(a, a_offset), Source::Extent(b, b_offset)) => (a.id, a_offset) == (b.id, b_offset),
        _ => a == b,
    }
}

/// The content of a volume's files.
#[derive(Clone, Copy)]
pub(crate) struct Content<'a> {
    pub(crate) volume: &'a Volume<'a>,
    pub(crate) site: Site<'a>,
}

impl Content<'_> {
    async fn layer(&self, layer: Layer, from: u64, max: u16) -> Result<Window> {
        let (mut window, mut next) = (Vec::new(), from);
        if from < layer.size {
            let substitute = self.volume.substitutes(layer.view, &[layer.ino]).await?.remove(&layer.ino);
            let (at, ino) = match substitute.and_then(|substitute| substitute.earlier) {
                Some(earlier) => (None, earlier.copy),
                None => (self.volume.at(layer.view).ok_or(Error::Unreadable)?, layer.ino),
            };
            let TwoWayAnswer::Pieces(pieces, has_more) =
                self.volume.ask(TwoWayQuery::Pieces(at, ino, from, max)).await?
            else {
                return Err(Error::Unreadable);
            };
            for piece in clip(&pieces, from..layer.size) {
                window.extend(hole(next..piece.start));
                next = end(&piece);
                window.push(piece);
            }
            if has_more && end_of(&pieces) < layer.size {
                return Ok(window);
            }
        }
        window.extend(hole(next..u64::MAX));
        Ok(window)
    }

    /// The next pieces of a version, which are never unwritten.
    async fn window(&self, version: &Version, from: u64, max: u16) -> Result<Window> {
        let below = self.layer(version.below.unwrap_or(Version::EMPTY.top), from, max).await?;
        let mut window = Vec::new();
        for piece in self.layer(version.top, from, max).await? {
            if piece.source != Source::Hole {
                window.push(plain(piece));
                continue;
            }
            window.extend(clip(&below, piece.start..end(&piece)).into_iter().map(plain));
            if end_of(&below) < end(&piece) {
                break;
            }
        }
        Ok(window)
    }

    /// The next ranges of `new` that are not stored where those of `old` are, as pieces of both. Moves `from` past them.
    pub(crate) async fn differences(
        &self,
        old: &Version,
        new: &Version,
        from: &mut u64,
    ) -> Result<Vec<(Piece, Piece)>> {
        let (max, size) = (self.site.limits.pieces, new.size());
        let (old, new) = (self.window(old, *from, max).await?, self.window(new, *from, max).await?);
        let range = *from..end_of(&old).min(end_of(&new)).min(size);
        *from = range.end;
        let mut pairs = Vec::new();
        for piece in clip(&new, range) {
            for old in clip(&old, piece.start..end(&piece)) {
                let new = clip(std::slice::from_ref(&piece), old.start..end(&old)).pop();
                pairs.extend(
                    new.filter(|new| !is_same_source(&old.source, &new.source)).map(|new| (old, new)),
                );
            }
        }
        Ok(pairs)
    }

    /// Whether two versions have the same bytes. It reads only ranges that they do not share, up to the first difference.
    /// Damaged data counts as different, so the merge keeps both versions.
    pub(crate) async fn are_equal(&self, a: &Version, b: &Version) -> Result<bool> {
        let mut from = 0;
        while a.size() == b.size() && from < a.size() {
            for (a, b) in self.differences(a, b, &mut from).await? {
                match async { Ok(self.load(a).await? == self.load(b).await?) }.await {
                    Ok(true) => {}
                    Err(Error::Damaged(_)) => return Ok(false),
                    outcome => return outcome,
                }
            }
        }
        Ok(a.size() == b.size())
    }

    async fn load(&self, piece: Piece) -> Result<Vec<u8>> {
        match piece.source {
            Source::Hole | Source::Unwritten => Ok(vec![0; piece.len as usize]),
            Source::Inline(bytes) => Ok(bytes),
            Source::Extent(row, offset) => {
                self.site.storage.load(row, offset..offset + piece.len as u32).await
            }
        }
    }

    pub(crate) async fn read(&self, version: &Version, mut range: Range<u64>) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while !range.is_empty() {
            let window = self.window(version, range.start, PIECES_PER_READ).await?;
            let loads: Vec<_> =
                clip(&window, range.clone()).into_iter().map(|piece| self.load(piece)).collect();
            try_join_all(loads).await?.iter().for_each(|part| bytes.extend_from_slice(part));
            range.start = end_of(&window);
        }
        Ok(bytes)
    }

    /// Stores up to 1 MiB for a file of `size` bytes. A [`Step::Fill`] commits the pieces.
    pub(crate) async fn store(&self, size: u64, start: u64, bytes: &[u8]) -> Result<Vec<Piece>> {
        self.store_at(None, size, start, bytes).await
    }

    /// As [`Content::store`]. Data of the peer has a `place`, whose policy it gets.
    pub(crate) async fn store_at(
        &self,
        place: Option<Ino>,
        size: u64,
        mut start: u64,
        bytes: &[u8],
    ) -> Result<Vec<Piece>> {
        if size <= INLINE_MAX && self.site.storage.may_inline() {
            return Ok(vec![Piece {
                start,
                len: bytes.len() as u64,
                source: Source::Inline(bytes.to_vec()),
            }]);
        }
        let mut pieces = Vec::new();
        let storage = self.site.storage;
        for row in
            place.map_or_else(|| storage.seal(bytes), |place| storage.store_arrival(place, bytes)).await?
        {
            pieces.push(Piece { start, len: row.plain_len.into(), source: Source::Extent(row, 0) });
            start += u64::from(row.plain_len);
        }
        Ok(pieces)
    }

    /// What a version's top layer changes, unless that is too much for one transaction.
    pub(crate) async fn patch(&self, version: &Version) -> Result<Option<Vec<Piece>>> {
        let (limits, mut patch, mut from) = (self.site.limits, Vec::new(), 0);
        while from < version.size() && patch.len() <= limits.pieces_in_place {
            let window = self.layer(version.top, from, limits.pieces).await?;
            from = end_of(&window);
            patch.extend(window.into_iter().filter(|piece| piece.source != Source::Hole).map(plain));
        }
        Ok((patch.len() <= limits.pieces_in_place).then_some(patch))
    }

    /// Creates a staged file that shares the extents of a version.
    pub(crate) async fn stage_copy(&self, version: &Version, ino: Ino) -> Result<()> {
        let (mut steps, mut from) = (vec![Step::Stage(ino), Step::SetSize(ino, version.size())], 0);
        loop {
            let mut window = self.window(version, from, self.site.limits.pieces).await?;
            from = end_of(&window);
            window.retain(|piece| piece.source != Source::Hole);
            steps.push(Step::Fill(ino, window));
            self.volume.commit(std::mem::take(&mut steps)).await?;
            if from >= version.size() {
                return Ok(());
            }
        }
    }
}
