//! Answers the questions of a verification from this site's files. It changes nothing.

use std::collections::BTreeMap;
use std::hash::Hasher;

use futures_util::{StreamExt, stream};
use namespace::NewKind;
use namespace::two_way::{Node, Source, TwoWayAnswer, TwoWayQuery};
use siphasher::sip::SipHasher13;
use types::{EXTENT_MAX, Errno, Ino};

use super::{FILES_MAX, File, Findings, Question};
use crate::algorithm::content::{Content, Version};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Site;
use crate::algorithm::ledger::{self, ARRIVALS, View};
use crate::algorithm::protocol::{Entry, Id};
use crate::algorithm::volume::Volume;

/// Data is hashed in aligned windows of this size, so the digest does not depend on the boundaries of extents.
const WINDOW: u64 = EXTENT_MAX;

/// The windows that the files of a question share. Each gets at least one.
const WINDOWS: usize = 64;

/// How many files are read at once.
const CONCURRENCY: usize = 8;

/// How often a query is tried while turns replace the snapshot that it reads.
const ATTEMPTS: u32 = 8;

/// A longer path is reported without its start.
const PATH_BYTES: usize = 1_024;

/// Answers a question of either site.
pub async fn answer(site: Site<'_>, question: Question) -> Result<Findings> {
    let mut attempts = 1;
    loop {
        let findings = match &question {
            Question::List(cursor) => list(site, cursor).await,
            Question::Examine(seed, files) => examine(site, *seed, files).await,
            Question::Locate(id) => locate(site, *id).await,
        };
        match findings {
            Err(Error::Rejected(_)) if attempts < ATTEMPTS => attempts += 1,
            findings => return findings,
        }
    }
}

/// The volume, and the number of its base.
async fn open(site: Site<'_>) -> Result<(Volume<'_>, u64)> {
    let volume = Volume::open(site.metadata).await?;
    let none =
        || Error::Refused("the first transfer is not complete; run `holdfast replication sync`".into());
    let base = volume.state.base.ok_or_else(none)?;
    Ok((volume, base))
}

/// A cursor is the key of an inode, and so outlasts the snapshot.
async fn list(site: Site<'_>, cursor: &[u8]) -> Result<Findings> {
    let (volume, base) = open(site).await?;
    let (to, look) = (volume.state.offer.unwrap_or(base), site.limits.inodes.min(FILES_MAX as u16));
    let query = TwoWayQuery::Changed { from: None, to, cursor: cursor.to_vec(), look };
    let TwoWayAnswer::Changed(inos, next) = volume.ask(query).await? else { return Err(Error::Unreadable) };
    let ids = volume.ids(&Vec::from_iter(inos.into_iter().map(|(ino, _)| ino))).await?;
    Ok(Findings::Ids(ids.into_values().collect(), next))
}

async fn locate(site: Site<'_>, id: Id) -> Result<Findings> {
    let volume = Volume::open(site.metadata).await?;
    let (mut ino, mut path) = (volume.inodes(&[id]).await?.remove(&id), Vec::new());
    while let Some(name) =
        volume.node(View::Present, ino).await?.and_then(|node| node.names.into_iter().next())
    {
        if path.len() > PATH_BYTES {
            return Ok(Findings::Path([b"...", &path[..]].concat()));
        }
        (ino, path) = (Some(name.parent), [b"/", &name.name[..], &path].concat());
    }
    Ok(Findings::Path(if path.is_empty() { b"/".to_vec() } else { path }))
}

async fn examine(site: Site<'_>, seed: u64, asked: &[(Id, u64)]) -> Result<Findings> {
    if asked.len() > FILES_MAX {
        return Err(Error::Malformed("it asks for too much at once"));
    }
    let ids: Vec<Id> = asked.iter().map(|(id, _)| *id).collect();
    let volume = Volume::open(site.metadata).await?;
    let before = nodes(&volume, View::Present, &volume.inodes(&ids).await?).await?;
    let (content, windows) = (Content { volume: &volume, site }, (WINDOWS / asked.len().max(1)).max(1));
    let reads: Vec<_> =
        asked.iter().map(|(id, from)| hash_data(content, seed, before.get(id), *from, windows)).collect();
    let sums: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).collect().await;

    // Reading may take longer than a turn, so only the description is repeated.
    let mut described = describe(site, seed, &ids).await;
    for _ in 1..ATTEMPTS {
        if matches!(described, Err(Error::Rejected(_))) {
            described = describe(site, seed, &ids).await;
        }
    }
    let mut files = Vec::new();
    for ((id, file), sum) in ids.iter().zip(described?).zip(sums) {
        files.push(match sum {
            _ if before.get(id).map(|node| node.change) != file.change => {
                (File { is_settled: false, ..file }, None)
            }
            Ok((data, next)) => (File { data, ..file }, next),
            Err(Error::Damaged(_)) => (File { is_damaged: true, ..file }, None),
            Err(error) => return Err(error),
        });
    }
    Ok(Findings::Files(files))
}

async fn nodes(volume: &Volume<'_>, view: View, inos: &BTreeMap<Id, Ino>) -> Result<BTreeMap<Id, Node>> {
    let mut nodes = volume.nodes(view, &Vec::from_iter(inos.values().copied())).await?;
    Ok(inos.iter().filter_map(|(id, ino)| Some((*id, nodes.remove(ino)?))).collect())
}

/// The files without their data.
async fn describe(site: Site<'_>, seed: u64, ids: &[Id]) -> Result<Vec<File>> {
    let (volume, base) = open(site).await?;
    let inos = volume.inodes(ids).await?;
    let (bases, present) =
        (nodes(&volume, View::Base, &inos).await?, nodes(&volume, View::Present, &inos).await?);
    let parents = volume.parents(present.values().collect()).await?;
    let entries: BTreeMap<Id, Entry> = present.iter().map(|(id, node)| (*id, parents.entry(node))).collect();
    let mut related = ids.to_vec();
    related.extend(entries.values().flat_map(|entry| &entry.links).map(|link| link.parent));
    related.sort_unstable();
    related.dedup();
    let arrivals = volume.get_all(&ARRIVALS, &related).await?;
    // A new turn deletes the arrivals that go with this base.
    if open(site).await?.1 != base {
        return Err(Error::Rejected(Errno::EAGAIN));
    }
    let file = |id: &Id| {
        let change = present.get(id).map(|node| node.change);
        let is_settled = change == bases.get(id).map(|node| node.change) && !arrivals.contains_key(id);
        let Some((node, Entry { kind, links, attributes, mtime })) = present.get(id).zip(entries.get(id))
        else {
            return File { is_settled, ..File::default() };
        };
        // A directory's mtime follows the last merge at each site.
        let mtime = (*kind != NewKind::Directory).then_some(*mtime);
        File {
            change,
            is_settled,
            are_parents_settled: links.iter().all(|link| !arrivals.contains_key(&link.parent)),
            names: hash(seed, 0, &ledger::encode(links)),
            attributes: hash(seed, 0, &ledger::encode(&((kind.clone(), attributes.clone()), mtime))),
            size: if *kind == NewKind::File { node.size } else { 0 },
            ..File::default()
        }
    };
    Ok(ids.iter().map(file).collect())
}

/// The sum of the hashes of a file's next windows, and where it goes on. A window of zeros adds nothing, so it equals a hole.
async fn hash_data(
    content: Content<'_>,
    seed: u64,
    node: Option<&Node>,
    mut from: u64,
    windows: usize,
) -> Result<(u64, Option<u64>)> {
    let Some(node) = node.filter(|node| node.kind == NewKind::File) else { return Ok((0, None)) };
    let mut sum = 0u64;
    for _ in 0..windows {
        if from >= node.size {
            break;
        }
        let query = TwoWayQuery::Pieces(None, node.ino, from, 1);
        let TwoWayAnswer::Pieces(pieces, _) = content.volume.ask(query).await? else {
            return Err(Error::Unreadable);
        };
        let Some(piece) = pieces.first().filter(|piece| piece.start < node.size) else {
            return Ok((sum, None));
        };
        if piece.source == Source::Unwritten {
            from = piece.start + piece.len;
            continue;
        }
        let start = piece.start.max(from) / WINDOW * WINDOW;
        from = node.size.min(start + WINDOW);
        let bytes = content.read(&Version::of(View::Present, node), start..from).await?;
        if bytes.iter().any(|byte| *byte != 0) {
            sum = sum.wrapping_add(hash(seed, start, &bytes));
        }
    }
    Ok((sum, (from < node.size).then_some(from)))
}

fn hash(seed: u64, offset: u64, bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(seed, offset);
    hasher.write(bytes);
    hasher.finish()
}
