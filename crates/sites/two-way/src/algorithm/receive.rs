//! Stores a page of the peer's offer: its records in the ledger, and its bytes in staged files. No visible file changes.

mod destination;

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::limits::{INLINE_MAX, NAME_MAX, SYMLINK_MAX};
use namespace::two_way::{Node, Piece, Source, Step};
use namespace::{Answer, NewKind, Query};
use types::{FILE_SIZE_MAX, Ino};

use crate::algorithm::content::{Content, Layer, Version};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Peer;
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, View};
use crate::algorithm::protocol::{
    Delta, Entry, Id, READ_BYTES, READ_SPANS, ROOT, Record, Request, Response, Span,
};
use crate::algorithm::volume::{Parents, Volume, unexpected};

/// Reads in flight. They cover 100 ms at 600 Mbit/s.
const READS_IN_FLIGHT: usize = 8;

/// Extents that are written at once for each read.
const SEALS_IN_FLIGHT: usize = 8;

/// The most records, and the most spans, that a page may have.
const PAGE_MAX: usize = 4_096;

/// Both sites may fill the volume during a partition, and the merge must still go through.
const OVERDRAFT: u64 = 2;

/// Fetches the data of a page. Returns the transaction that stores the page, and the number of bytes.
pub(crate) async fn page(
    content: Content<'_>,
    peer: &dyn Peer,
    records: &[Record],
) -> Result<(Vec<Step>, u64)> {
    check_page(records).map_err(Error::Malformed)?;
    if records.is_empty() {
        return Ok((Vec::new(), 0));
    }
    let (mut steps, mut transfers) = (Vec::new(), Vec::new());
    let arrivals = arrivals(content.volume, records, &mut steps).await?;
    let places = destination::places(content, &arrivals).await?;
    for record in records {
        if let Some(delta) = &record.delta {
            let staged = arrivals.get(&record.id).and_then(|arrival| arrival.staged);
            let staged = staged.ok_or(Error::Malformed("data for a file that had none"))?;
            let place = places.get(&staged).copied().unwrap_or(Ino::ROOT);
            transfers.extend(delta.spans.iter().map(|span| Transfer { delta, staged, place, span: *span }));
        }
    }
    let bytes = transfers.iter().map(|transfer| transfer.span.bytes()).sum();
    if bytes > 0 || arrivals.values().any(|arrival| arrival.base.is_none()) {
        check_space(content.volume).await?;
    }
    let reads: Vec<_> = batches(&transfers).into_iter().map(|batch| fetch(content, peer, batch)).collect();
    steps.extend(stream::iter(reads).buffered(READS_IN_FLIGHT).try_concat().await?);
    Ok((steps, bytes))
}

/// The arrivals for the records. Adds the steps that store those which an earlier page has not begun.
async fn arrivals(
    volume: &Volume<'_>,
    records: &[Record],
    steps: &mut Vec<Step>,
) -> Result<BTreeMap<Id, Arrival>> {
    let mut ids: Vec<Id> = records.iter().map(|record| record.id).collect();
    let mut arrivals = volume.get_all(&ARRIVALS, &ids).await?;
    ids.extend(
        records.iter().filter_map(|record| record.delta.as_ref()?.basis.filter(|id| *id != record.id)),
    );
    let inos = volume.inodes(&ids).await?;
    let bases = volume.nodes(View::Base, &Vec::from_iter(inos.values().copied())).await?;
    let parents = volume.parents(bases.values().collect()).await?;
    let files = records.iter().filter(|record| record.delta.is_some()).count() as u16;
    let mut ino = if files > 0 { volume.reserve(files).await? } else { Ino(0) };

    let base_of = |id: Id| bases.get(inos.get(&id)?);
    for record in records {
        if arrivals.contains_key(&record.id) {
            continue;
        }
        let mut arrival = arrival(record, base_of(record.id), &parents)?;
        if let Some(Delta { basis, size, .. }) = record.delta {
            let basis =
                basis.map(|id| base_of(id).filter(|base| base.kind == NewKind::File).ok_or(Error::Diverged));
            let below = basis.transpose()?.map(|base| Layer {
                view: View::Base,
                ino: base.ino,
                size: base.size.min(size),
            });
            arrival.content =
                Some((record.id, Version { top: Layer { view: View::Received, ino, size }, below }));
            arrival.staged = Some(ino);
            steps.extend([Step::Stage(ino), Step::SetSize(ino, size)]);
            ino.0 += 1;
        }
        steps.push(ARRIVALS.put(record.id, &arrival));
        arrivals.insert(record.id, arrival);
    }
    Ok(arrivals)
}

/// How a record differs from the base, apart from its delta.
fn arrival(record: &Record, base: Option<&Node>, parents: &Parents) -> Result<Arrival> {
    let kind = record.entry.as_ref().map(|entry| &entry.kind).or(base.map(|base| &base.kind));
    let is_file = kind == Some(&NewKind::File);
    if base.map_or(is_file && record.delta.is_none(), |base| kind != Some(&base.kind)) {
        return Err(Error::Diverged);
    }
    let ino = base.map(|base| base.ino).or((record.id == ROOT).then_some(Ino::ROOT));
    let mut arrival = Arrival {
        stage: if ino.is_none() && record.entry.is_some() { Stage::Placing } else { Stage::Received },
        is_directory: kind == Some(&NewKind::Directory),
        theirs: record.entry.clone(),
        base: base.map(|base| base.ino),
        ino,
        their_time: record.time,
        add: record.entry.as_ref().map_or(Vec::new(), |entry| entry.links.clone()),
        ..Arrival::default()
    };
    if let (Some(base), Some(theirs)) = (base, &record.entry) {
        let before = parents.entry(base).links;
        arrival.add.retain(|link| before.binary_search(link).is_err());
        arrival.remove.clone_from(&base.names);
        arrival.remove.retain(|name| theirs.links.binary_search(&parents.link(name)).is_err());
        arrival.content = is_file.then(|| (record.id, Version::of(View::Base, base)));
    }
    Ok(arrival)
}

async fn check_space(volume: &Volume<'_>) -> Result<()> {
    let answer = volume.metadata.read(Query::Volume { volume: volume.metadata.volume() }).await?;
    let Answer::Volume(info) = answer else { return Err(unexpected(&answer)) };
    if info.used.saturating_sub(info.leaving) / OVERDRAFT > info.limit
        || info.inodes / OVERDRAFT > info.inode_limit()
    {
        return Err(Error::NoSpace(
            "the peer's changes exceed twice the volume's size; enlarge the volume".into(),
        ));
    }
    Ok(())
}

/// A span on its way into a staged file.
struct Transfer<'a> {
    delta: &'a Delta,
    staged: Ino,
    /// The inode whose storage policy applies.
    place: Ino,
    span: Span,
}

/// Splits transfers into runs that fit one request.
fn batches<'t, 'd>(mut transfers: &'t [Transfer<'d>]) -> Vec<&'t [Transfer<'d>]> {
    let mut batches = Vec::new();
    while !transfers.is_empty() {
        let mut bytes = 0;
        let fitting = transfers.iter().take(READ_SPANS).take_while(|transfer| {
            bytes += transfer.span.bytes();
            bytes <= READ_BYTES
        });
        let batch;
        (batch, transfers) = transfers.split_at(fitting.count());
        batches.push(batch);
    }
    batches
}

async fn fetch(content: Content<'_>, peer: &dyn Peer, batch: &[Transfer<'_>]) -> Result<Vec<Step>> {
    let wanted: Vec<_> =
        batch.iter().filter(|item| !item.span.is_hole).map(|item| (item.delta.source, item.span)).collect();
    let expected: u64 = batch.iter().map(|transfer| transfer.span.bytes()).sum();
    let bytes = match peer.ask(Request::Read(content.volume.state.accepted, wanted)).await? {
        Response::Bytes(bytes) if bytes.len() as u64 == expected => bytes,
        _ => return Err(Error::Malformed("data of the wrong length")),
    };
    let (mut rest, mut stores) = (bytes.as_slice(), Vec::new());
    for transfer in batch {
        let data;
        (data, rest) = rest.split_at(transfer.span.bytes() as usize);
        stores.push(store(content, transfer, data));
    }
    stream::iter(stores).buffered(SEALS_IN_FLIGHT).try_collect().await
}

async fn store(content: Content<'_>, transfer: &Transfer<'_>, data: &[u8]) -> Result<Step> {
    let Span { start, len, is_hole } = transfer.span;
    let pieces = match is_hole {
        true => vec![Piece { start, len: len.into(), source: Source::Unwritten }],
        false => content.store_at(Some(transfer.place), transfer.delta.size, start, data).await?,
    };
    Ok(Step::Fill(transfer.staged, pieces))
}

/// What is wrong with a message, if anything.
type Checked = Result<(), &'static str>;

fn require(holds: bool, otherwise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn check_page(records: &[Record]) -> Checked {
    let spans: usize = records.iter().filter_map(|record| Some(record.delta.as_ref()?.spans.len())).sum();
    require(records.len().max(spans) <= PAGE_MAX, "a page is too long")?;
    for Record { id, entry, delta, .. } in records {
        require(*id < Id::MAX && (*id != ROOT || entry.is_some()), "an invalid ID")?;
        entry.as_ref().map_or(Ok(()), |entry| check_entry(*id, entry))?;
        if let Some(delta) = delta {
            require(entry.as_ref().is_some_and(|entry| entry.kind == NewKind::File), "data without a file")?;
            check_delta(delta)?;
        }
    }
    Ok(())
}

fn check_entry(id: Id, Entry { kind, links, .. }: &Entry) -> Checked {
    let is_count_right = match kind {
        NewKind::Directory => links.len() == usize::from(id != ROOT),
        _ => id != ROOT && !links.is_empty(),
    };
    require(is_count_right && links.is_sorted_by(|a, b| a < b), "an invalid list of names")?;
    let is_text = |bytes: &[u8], max| (1..=max).contains(&bytes.len()) && !bytes.contains(&0);
    let is_name =
        |name: &[u8]| is_text(name, NAME_MAX) && !name.contains(&b'/') && name != b"." && name != b"..";
    require(links.iter().all(|link| is_name(&link.name)), "an invalid name")?;
    require(
        !matches!(kind, NewKind::Symlink(target) if !is_text(target, SYMLINK_MAX)),
        "an invalid link target",
    )
}

fn check_delta(Delta { size, spans, .. }: &Delta) -> Checked {
    require(*size <= FILE_SIZE_MAX && spans.is_sorted_by(|a, b| a.end() <= b.start), "overlapping ranges")?;
    spans.iter().try_for_each(|span| {
        let is_first_block = span.start == 0 && span.bytes() >= INLINE_MAX.min(*size);
        let is_inside = (1..=READ_BYTES).contains(&span.len.into()) && span.end() <= *size;
        require(is_inside && (span.start >= INLINE_MAX || is_first_block), "an invalid range")
    })
}
