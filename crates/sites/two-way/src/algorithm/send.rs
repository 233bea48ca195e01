//! Answers the peer's requests from the snapshot that this site offers.
//!
//! The offer differs from the peer's last one in two kinds of files: those that have changed here since the base, and those that
//! the peer had changed and the merge did not leave as they came.

use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::NewKind;
use namespace::limits::{INLINE_MAX, XATTR_COUNT_MAX};
use namespace::two_way::{Attributes, Node, Piece, Source, TwoWayAnswer, TwoWayQuery};
use planted_bugs::Bug;
use types::{FILE_SIZE_MAX, Ino};

use crate::algorithm::content::{Content, Layer, Version};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Site;
use crate::algorithm::ledger::{self, ARRIVALS, Phase, TOMBSTONES, View};
use crate::algorithm::protocol::{
    Cause, Cursor, Delta, Entry, Id, READ_BYTES, READ_SPANS, Record, Request, Response, Span,
};
use crate::algorithm::volume::{Parents, Volume};
use crate::algorithm::{obstacles, skipped};

/// How many files are compared or read at once.
const CONCURRENCY: usize = 16;

/// A page ends when its spans have this much data. That is also the most that a crash makes the peer fetch again.
const PAGE_DATA: u64 = 64 << 20;

/// A page ends when its records are this long.
const PAGE_BYTES: usize = 256 << 10;

/// The longest record that fits a message of 2 MiB at the end of a page.
const RECORD_BYTES: usize = (2 << 20) - PAGE_BYTES - (4 << 10);

/// Answers a request of the peer. It changes nothing.
pub async fn answer(site: Site<'_>, request: Request) -> Result<Response> {
    let volume = Volume::open(site.metadata).await?;
    match respond(Content { volume: &volume, site }, request).await {
        Err(Error::BadFile(ino, cause)) => {
            let why = skipped::explain(&volume, ino, cause).await?;
            Err(Error::Unsendable(why.unwrap_or_else(|| {
                "a deleted file cannot be sent; the offer is replaced if both sites are at feature level 2".into()
            })))
        }
        outcome => outcome,
    }
}

async fn respond(content: Content<'_>, request: Request) -> Result<Response> {
    let (state, site) = (&content.volume.state, content.site);
    match request {
        _ if state.phase == Phase::Closing => Err(Error::NotReplicated),
        Request::Position => {
            Ok(Response::Position { side: state.side, offered: state.offered, accepted: state.accepted })
        }
        Request::Standing => Ok(Response::Standing {
            declined: if let Phase::Declined(_, remedy) = &state.phase {
                Some((state.accepted, remedy.clone()))
            } else {
                None
            },
        }),
        Request::Skipped(token, obstacles) => Ok(Response::Skipped(
            token == state.offered && skipped::are_skipped(content.volume, &obstacles).await?,
        )),
        Request::Changes(token, _) | Request::Read(token, _) | Request::Diagnose { token, .. }
            if token != state.offered || state.offer.is_none() =>
        {
            Err(Error::Diverged)
        }
        Request::Changes(_, cursor) => {
            let page = changes(content, cursor).await?;
            // A resync may have begun to delete the ledger, in which case the page is wrong.
            if Volume::open(site.metadata).await?.state == *state { Ok(page) } else { Err(Error::Diverged) }
        }
        Request::Read(_, spans) => read(content, spans).await.map(Response::Bytes),
        Request::Diagnose { cursor, is_full, .. } => {
            obstacles::diagnose(content, cursor, is_full).await.map(Response::Diagnosis)
        }
    }
}

async fn read(content: Content<'_>, spans: Vec<(Ino, Span)>) -> Result<Vec<u8>> {
    if spans.len() > READ_SPANS || spans.iter().map(|(_, span)| u64::from(span.len)).sum::<u64>() > READ_BYTES
    {
        return Err(Error::Malformed("it asks for too much at once"));
    }
    stream::iter(spans)
        .map(|(ino, span)| read_span(content, ino, span))
        .buffered(CONCURRENCY)
        .try_concat()
        .await
}

pub(crate) async fn read_span(content: Content<'_>, ino: Ino, span: Span) -> Result<Vec<u8>> {
    let version = Version { top: Layer { view: View::Offer, ino, size: FILE_SIZE_MAX }, below: None };
    content.read(&version, span.start..span.end()).await.map_err(|error| match error {
        Error::Damaged(_) => Error::BadFile(ino, Cause::Damaged),
        error => error,
    })
}

/// A file that the peer may not have as this site offers it.
#[derive(Clone)]
pub(crate) struct Candidate {
    /// Its position in its list.
    file: Vec<u8>,
    pub(crate) id: Id,
    pub(crate) ino: Option<Ino>,
    /// What the peer has under this ID.
    pub(crate) theirs: Option<Entry>,
    /// Content that the peer has, and under which ID.
    pub(crate) basis: Option<(Id, Version)>,
}

/// Candidates, and the cursor after them.
type Listed = (Vec<Candidate>, Option<Cursor>);

pub(crate) async fn changes(content: Content<'_>, cursor: Cursor) -> Result<Response> {
    let (volume, limits) = (content.volume, content.site.limits);
    let (mut candidates, next) = match cursor.is_in_replies {
        false => own_changes(volume, &cursor, limits.inodes).await?,
        true => replies(volume, &cursor, limits.inodes).await?,
    };
    let inos: Vec<Ino> = candidates.iter().filter_map(|candidate| candidate.ino).collect();
    let nodes = volume.nodes(View::Offer, &inos).await?;
    let parents = volume.parents(nodes.values().collect()).await?;
    let substitutes = volume.substitutes(View::Offer, &inos).await?;
    for candidate in &mut candidates {
        // The peer has all the content of a substitute, possibly in another file.
        if let Some(node) = candidate.ino.and_then(|ino| nodes.get(&ino))
            && let Some(earlier) =
                substitutes.get(&node.ino).and_then(|substitute| substitute.earlier.as_ref())
        {
            candidate.basis = Some((earlier.basis, Version::of(View::Offer, node)));
        }
    }

    let (mut described, mut offset) = (Vec::new(), cursor.offset);
    for candidate in &candidates {
        let node = candidate.ino.and_then(|ino| nodes.get(&ino));
        described.push(describe(content, candidate, node, &parents, std::mem::take(&mut offset)));
    }
    let mut described = stream::iter(described).buffered(CONCURRENCY);
    let (mut records, mut index, mut load) = (Vec::new(), 0, Load::default());
    while let Some((record, rest)) = described.try_next().await? {
        records.extend(record.inspect(|record| load.add(record)));
        index += usize::from(rest.is_none());
        if let Some(next) = candidates.get(index).filter(|_| rest.is_some() || load.is_full(limits.pieces)) {
            let next = Cursor { file: next.file.clone(), offset: rest.unwrap_or(0), ..cursor };
            return Ok(Response::Changes(records, Some(next)));
        }
    }
    Ok(Response::Changes(records, next))
}

/// How much a page holds.
#[derive(Default)]
struct Load {
    spans: usize,
    data: u64,
    bytes: usize,
}

impl Load {
    fn add(&mut self, record: &Record) {
        self.bytes += ledger::encode(record).len();
        record.delta.iter().flat_map(|delta| &delta.spans).for_each(|span| self.add_span(span));
    }

    fn add_span(&mut self, span: &Span) {
        (self.spans, self.data) = (self.spans + 1, self.data + span.bytes());
    }

    fn is_full(&self, spans_max: u16) -> bool {
        self.spans >= spans_max.into() || self.data >= PAGE_DATA || self.bytes >= PAGE_BYTES
    }
}

/// What the peer has of each of these inodes.
pub(crate) async fn candidates(volume: &Volume<'_>, inos: &[Ino]) -> Result<Vec<Candidate>> {
    let (ids, bases) = (volume.ids(inos).await?, volume.nodes(View::Base, inos).await?);
    let arrivals = volume.get_all(&ARRIVALS, &Vec::from_iter(ids.values().copied())).await?;
    let parents = volume.parents(bases.values().collect()).await?;
    let candidate = |ino: &Ino| {
        let (id, base) = (ids[ino], bases.get(ino));
        let (theirs, basis) = match arrivals.get(&id) {
            Some(arrival) => (arrival.theirs.clone(), arrival.content),
            None => {
                (base.map(|base| parents.entry(base)), base.map(|base| (id, Version::of(View::Base, base))))
            }
        };
        Candidate { file: Vec::new(), id, ino: Some(*ino), theirs, basis }
    };
    Ok(inos.iter().map(candidate).collect())
}

/// The files that have changed since the base, which the peer has as the base does.
async fn own_changes(volume: &Volume<'_>, cursor: &Cursor, look: u16) -> Result<Listed> {
    let (from, to) = (volume.state.base, volume.state.offer.ok_or(Error::Diverged)?);
    let query = TwoWayQuery::Changed { from, to, cursor: cursor.file.clone(), look };
    let TwoWayAnswer::Changed(mut changed, next) = volume.ask(query).await? else {
        return Err(Error::Unreadable);
    };
    let ids = volume.ids(&Vec::from_iter(changed.iter().map(|(ino, _)| *ino))).await?;
    let arrivals = volume.get_all(&ARRIVALS, &Vec::from_iter(ids.values().copied())).await?;
    changed.retain(|(ino, _)| !arrivals.contains_key(&ids[ino]));
    let bases = volume.nodes(View::Base, &Vec::from_iter(changed.iter().map(|(ino, _)| *ino))).await?;
    let parents = volume.parents(bases.values().collect()).await?;
    let candidate = |(ino, file): (Ino, Vec<u8>)| Candidate {
        file,
        id: ids[&ino],
        ino: Some(ino),
        theirs: bases.get(&ino).map(|base| parents.entry(base)),
        basis: bases.get(&ino).map(|base| (ids[&ino], Version::of(View::Base, base))),
    };
    let next = Cursor { is_in_replies: next.is_none(), file: next.unwrap_or_default(), offset: 0 };
    Ok((changed.into_iter().map(candidate).collect(), Some(next)))
}

/// The files that the peer had changed.
async fn replies(volume: &Volume<'_>, cursor: &Cursor, max: u16) -> Result<Listed> {
    let mut next = ledger::decode(&cursor.file).unwrap_or(0);
    let Some(arrivals) = volume.scan(&ARRIVALS, &mut next, max).await? else { return Ok((Vec::new(), None)) };
    let candidates = arrivals
        .into_iter()
        .filter(|(_, arrival)| !(planted_bugs::is(Bug::RejectionNotSent) && arrival.conflicts > 0))
        .map(|(id, arrival)| Candidate {
            file: ledger::encode(&id),
            id,
            ino: arrival.ino.or(arrival.base),
            theirs: arrival.theirs,
            basis: arrival.content,
        });
    Ok((candidates.collect(), Some(Cursor { is_in_replies: true, file: ledger::encode(&next), offset: 0 })))
}

/// The record of a file unless the peer has it already, and the offset at which its spans go on in the next page.
async fn describe(
    content: Content<'_>,
    candidate: &Candidate,
    node: Option<&Node>,
    parents: &Parents,
    offset: u64,
) -> Result<(Option<Record>, Option<u64>)> {
    let (volume, id) = (content.volume, candidate.id);
    let Some(node) = node else {
        if candidate.theirs.is_none() {
            return Ok((None, None));
        }
        let time = volume.get(&TOMBSTONES, candidate.ino.map_or(0, |ino| ino.0)).await?;
        return Ok((
            Some(Record { id, time: time.unwrap_or(volume.state.offered), entry: None, delta: None }),
            None,
        ));
    };
    let mut record = Record { id, time: node.ctime, entry: Some(parents.entry(node)), delta: None };
    let mut rest = None;
    if node.kind == NewKind::File {
        let (basis, old) = candidate.basis.map_or((None, Version::EMPTY), |(id, old)| (Some(id), old));
        let spans;
        (spans, rest) = differing_spans(content, &old, &Version::of(View::Offer, node), offset).await?;
        let is_same = basis == Some(id) && old.size() == node.size && spans.is_empty() && offset == 0;
        record.delta = (!is_same).then_some(Delta { basis, source: node.ino, size: node.size, spans });
    }
    let record = (record.entry != candidate.theirs || record.delta.is_some()).then_some(record);
    let has_new_xattrs =
        || candidate.theirs.as_ref().is_none_or(|theirs| theirs.attributes.xattrs != node.attributes.xattrs);
    if record.as_ref().is_some_and(|record| ledger::encode(record).len() > RECORD_BYTES)
        || (has_too_many_xattrs(&node.attributes) && has_new_xattrs())
    {
        return Err(Error::BadFile(node.ino, Cause::TooManyNames));
    }
    Ok((record, rest))
}

/// The most bytes of one inode's attributes. A command of the merge has 1 MiB, and carries them twice.
const XATTR_BYTES_MAX: usize = 480 << 10;

/// What an attribute takes besides its name and its value: their lengths, and its encryption.
const XATTR_OVERHEAD: usize = 8 + namespace::ENCRYPTION_OVERHEAD;

/// Whether the attributes may not fit the peer's messages to its metadata service, where each value may grow by its encryption.
pub(crate) fn has_too_many_xattrs(attributes: &Attributes) -> bool {
    let bytes: usize =
        attributes.xattrs.iter().map(|(name, value)| name.len() + value.len() + XATTR_OVERHEAD).sum();
    attributes.xattrs.len() > XATTR_COUNT_MAX || bytes > XATTR_BYTES_MAX
}

async fn differing_spans(
    content: Content<'_>,
    old: &Version,
    new: &Version,
    mut from: u64,
) -> Result<(Vec<Span>, Option<u64>)> {
    let (mut spans, mut load) = (Vec::<Span>::new(), Load::default());
    while from < new.size() {
        for (_, piece) in content.differences(old, new, &mut from).await? {
            if load.is_full(content.site.limits.pieces) {
                let rest = spans.last().map(Span::end);
                return Ok((spans, rest));
            }
            // The receiver may have the first block inline, where it cannot replace a part.
            if piece.start < INLINE_MAX && spans.is_empty() {
                spans.push(Span { start: 0, len: new.size().min(INLINE_MAX) as u32, is_hole: false });
            }
            if let Some(span) = beyond_first_block(&piece) {
                load.add_span(&span);
                append(&mut spans, span);
            }
        }
    }
    Ok((spans, None))
}

/// A piece that differs has data on at least one side, so it is no longer than an extent.
fn beyond_first_block(piece: &Piece) -> Option<Span> {
    let (start, end) = (piece.start.max(INLINE_MAX), piece.start + piece.len);
    (start < end).then(|| Span { start, len: (end - start) as u32, is_hole: piece.source == Source::Hole })
}

fn append(spans: &mut Vec<Span>, span: Span) {
    match spans.last_mut() {
        Some(last)
            if (last.end(), last.is_hole) == (span.start, span.is_hole)
                && span.end() - last.start <= READ_BYTES =>
        {
            last.len += span.len;
        }
        _ => spans.push(span),
    }
}
