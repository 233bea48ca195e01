//! Takes files out of the current offer, and decides what the peer gets in their place.

use std::collections::{BTreeMap, BTreeSet};

use namespace::NewKind;
use namespace::two_way::{Attributes, Name, Node};
use types::Ino;

use super::{Earlier, Skipped, has_level, scan};
use crate::algorithm::content::Content;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Site;
use crate::algorithm::ledger::{SKIPPED, TOMBSTONES, View};
use crate::algorithm::protocol::{Cause, Link, Obstacle};
use crate::algorithm::send::{self, Candidate, has_too_many_xattrs};
use crate::algorithm::volume::{PAGE, Volume};

/// If more files than this do not fit, the peer is full. The replication then waits, instead of skipping every change one by one.
const UNFITTING_MAX: usize = 64;

/// The most names that the peer keeps of a file with too many. They are stored in its entry.
const NAMES_MAX: usize = 256;

/// The seconds until a file is tried again. They double with each failure.
const FIRST_PAUSE: u32 = 60;
const LONGEST_PAUSE: u32 = 3_600;

pub(super) fn longer(pause_seconds: u32) -> u32 {
    pause_seconds.saturating_mul(2).min(LONGEST_PAUSE)
}

fn inodes(obstacles: &[Obstacle]) -> Vec<Ino> {
    obstacles.iter().map(|obstacle| obstacle.ino).collect()
}

/// Whether the offer has none of these obstacles any more.
pub(crate) async fn are_skipped(volume: &Volume<'_>, obstacles: &[Obstacle]) -> Result<bool> {
    let substitutes = volume.substitutes(View::Offer, &inodes(obstacles)).await?;
    Ok(obstacles
        .iter()
        .all(|obstacle| substitutes.get(&obstacle.ino).is_some_and(|one| one.avoids(obstacle.cause))))
}

/// Whether [`skip`] can remove all of these obstacles.
pub(crate) async fn can_skip(volume: &Volume<'_>, obstacles: &[Obstacle]) -> Result<bool> {
    let nodes = volume.nodes(View::Offer, &inodes(obstacles)).await?;
    let is_suitable = |obstacle: &Obstacle| {
        nodes.get(&obstacle.ino).is_some_and(|node| match obstacle.cause {
            Cause::TooManyNames if !has_too_many_xattrs(&node.attributes) => node.kind != NewKind::Directory,
            Cause::TooManyNames | Cause::Damaged | Cause::NoSpace => node.kind == NewKind::File,
        })
    };
    if !obstacles.iter().all(is_suitable) || !has_level(volume).await? {
        return Ok(false);
    }
    let mut unfitting: BTreeSet<u64> =
        obstacles.iter().filter(|one| one.cause == Cause::NoSpace).map(|one| one.ino.0).collect();
    let mut cursor = 0;
    while !unfitting.is_empty()
        && let Some(page) = scan(volume, &mut cursor).await?
    {
        unfitting.extend(page.iter().filter(|(_, file)| file.cause == Cause::NoSpace).map(|(ino, _)| *ino));
    }
    Ok(unfitting.len() <= UNFITTING_MAX)
}

/// Gives the files of the obstacles substitutes in the offer.
pub(crate) async fn skip(volume: &mut Volume<'_>, site: Site<'_>, obstacles: &[Obstacle]) -> Result<()> {
    let (offer, inos) = (volume.state.offer.ok_or(Error::Diverged)?, inodes(obstacles));
    let (nodes, own) =
        (volume.stored_nodes(View::Offer, &inos).await?, send::candidates(volume, &inos).await?);
    let replaced = replaced_files(volume, nodes.values().collect()).await?;
    let mut known = volume.get_all(&SKIPPED, &Vec::from_iter(inos.iter().map(|ino| ino.0))).await?;
    let mut steps = Vec::new();
    for (&Obstacle { ino, cause, damage, .. }, own) in obstacles.iter().zip(&own) {
        let (Some(node), before) = (nodes.get(&ino), known.remove(&ino.0)) else { continue };
        let mut substitute =
            before.as_ref().and_then(|before| before.substitute_in(Some(offer))).cloned().unwrap_or_default();
        // A file that was renamed over another may have crossed earlier, unfinished. The other one is the version to keep.
        let at_peer: Vec<&Candidate> =
            replaced.get(&ino).into_iter().chain([own]).filter(|file| file.theirs.is_some()).collect();
        if cause == Cause::TooManyNames && !at_peer.is_empty() {
            substitute.names = Some(names_at_peer(volume, node, &at_peer).await?);
            if has_too_many_xattrs(&node.attributes) && substitute.earlier.is_none() {
                substitute.earlier = earlier(Content { volume, site }, node, &at_peer).await?;
            }
        } else {
            substitute.earlier = earlier(Content { volume, site }, node, &at_peer).await?;
            substitute.is_absent = substitute.earlier.is_none();
            if substitute.is_absent && own.theirs.is_some() {
                // The peer would delete its version.
                return Err(Error::Unreadable);
            }
        }
        let mut file = Skipped {
            cause,
            damage,
            change: node.change,
            size: node.size,
            time: volume.state.offered,
            pause_seconds: before.as_ref().map_or(FIRST_PAUSE, |before| longer(before.pause_seconds)),
            substitutes: before.map(|before| before.substitutes).unwrap_or_default(),
        };
        file.set_substitute(offer, Some(substitute));
        steps.push(SKIPPED.put(ino.0, &file));
    }
    volume.advance_with(steps, true, |_| {}).await
}

/// Those of a file's names that the peer has already, or else its first.
async fn names_at_peer(volume: &Volume<'_>, node: &Node, at_peer: &[&Candidate]) -> Result<Vec<Name>> {
    let parents = volume.parents(vec![node]).await?;
    let links: BTreeSet<&Link> =
        at_peer.iter().flat_map(|file| &file.theirs).flat_map(|entry| &entry.links).collect();
    let known = node.names.iter().filter(|name| links.contains(&parents.link(name)));
    let names: Vec<_> = known.take(NAMES_MAX).cloned().collect();
    Ok(if names.is_empty() { node.names.iter().take(1).cloned().collect() } else { names })
}

/// Keeps the content of the first regular file among those that the peer has.
async fn earlier(content: Content<'_>, node: &Node, at_peer: &[&Candidate]) -> Result<Option<Earlier>> {
    let mut with_content = at_peer.iter().filter_map(|file| file.theirs.as_ref().zip(file.basis));
    let Some((theirs, (basis, version))) = with_content.find(|(theirs, _)| theirs.kind == NewKind::File)
    else {
        return Ok(None);
    };
    let copy = content.volume.reserve(1).await?;
    content.stage_copy(&version, copy).await?;
    let attributes = attributes_for_earlier(&node.attributes, &theirs.attributes);
    Ok(Some(Earlier { copy, basis, size: version.size(), mtime: theirs.mtime, attributes }))
}

/// A file's `new` attributes, unless they would open its earlier content to anyone, or cannot be sent.
pub(super) fn attributes_for_earlier(new: &Attributes, old: &Attributes) -> Attributes {
    let is_private = new.mode & 0o6077 == 0 && !has_too_many_xattrs(new);
    let is_narrower = (new.gid, &new.xattrs) == (old.gid, &old.xattrs) && new.mode & !old.mode == 0;
    if new.uid == old.uid && (is_private || is_narrower) { new.clone() } else { old.clone() }
}

/// For each of these files, a regular file that has one of its names at the peer, and was deleted here.
pub(super) async fn replaced_files(
    volume: &Volume<'_>,
    nodes: Vec<&Node>,
) -> Result<BTreeMap<Ino, Candidate>> {
    let (parents, mut owners) = (volume.parents(nodes.clone()).await?, BTreeMap::new());
    for node in nodes {
        owners.extend(node.names.iter().map(|name| (parents.link(name), node.ino)));
    }
    let (mut replaced, mut cursor) = (BTreeMap::new(), 0);
    while !owners.is_empty()
        && let Some(page) = volume.scan(&TOMBSTONES, &mut cursor, PAGE).await?
    {
        for deleted in
            send::candidates(volume, &Vec::from_iter(page.iter().map(|(ino, _)| Ino(*ino)))).await?
        {
            let links = deleted
                .theirs
                .iter()
                .filter(|theirs| theirs.kind == NewKind::File)
                .flat_map(|theirs| &theirs.links);
            for &ino in links.filter_map(|link| owners.get(link)).filter(|ino| Some(**ino) != deleted.ino) {
                replaced.insert(ino, deleted.clone());
            }
        }
    }
    Ok(replaced)
}
