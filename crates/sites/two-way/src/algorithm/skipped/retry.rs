//! Decides for each new offer which files stay skipped, and forgets those that the peer has got.
//!
//! A retry that fails costs the transfer of the file up to its obstacle. So a damaged file is retried only when the range that
//! failed can be read, or is gone.

use namespace::SnapshotInfo;
use namespace::two_way::{Node, Step};
use types::{FILE_SIZE_MAX, Ino, Nanos};

use super::substitute::{attributes_for_earlier, longer, replaced_files};
use super::{Skipped, Substitute, scan};
use crate::algorithm::content::{Content, Layer, Version};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::ledger::{ARRIVALS, Arrival, SKIPPED, View};
use crate::algorithm::protocol::{Cause, READ_BYTES};
use crate::algorithm::send::{self, Candidate};
use crate::algorithm::volume::Volume;

/// This many damaged files are read for every offer. The others are read when they have changed, or their pause is over.
const ALWAYS_READ: usize = 64;

/// Prepares the skipped files for a new offer. It has no effect until the state names that offer, and can be repeated.
pub(crate) async fn carry_over(content: Content<'_>, offer: &SnapshotInfo) -> Result<()> {
    let (volume, mut cursor, mut position) = (content.volume, 0, 0);
    while let Some(page) = scan(volume, &mut cursor).await? {
        let inos = Vec::from_iter(page.iter().map(|(ino, _)| Ino(*ino)));
        let (nodes, at_peer) =
            (volume.nodes_at(Some(offer.number), &inos).await?, send::candidates(volume, &inos).await?);
        let arrivals = volume.get_all(&ARRIVALS, &Vec::from_iter(at_peer.iter().map(|file| file.id))).await?;
        let changed = page
            .iter()
            .filter_map(|(ino, file)| nodes.get(&Ino(*ino)).filter(|node| node.change != file.change));
        let (replaced, mut steps) = (replaced_files(volume, changed.collect()).await?, Vec::new());
        for ((number, mut file), at_peer) in page.into_iter().zip(at_peer) {
            // After a merge or a rename has involved the file, the peer needs another substitute, which a new failure makes.
            let has_arrival = arrivals.contains_key(&at_peer.id);
            let node =
                nodes.get(&Ino(number)).filter(|node| !has_arrival && !replaced.contains_key(&node.ino));
            let mut next = None;
            if let Some(node) = node
                && let Some(last) = file.substitute_in(volume.state.offer.or(volume.state.base)).cloned()
                && (last.names.is_none() || node.change == file.change)
                && !is_worth_retrying(content, &mut file, node, offer.time, position < ALWAYS_READ).await?
            {
                (next, file.change) = (Some(following(volume, last, node, &at_peer)), node.change);
            }
            if next.is_none() && !has_arrival && file.substitute_in(volume.state.base).is_some() {
                steps.push(listing(at_peer));
            }
            // A crash may have left the substitute of an offer that was never made.
            file.substitutes
                .retain(|(snapshot, _)| [volume.state.base, volume.state.offer].contains(&Some(*snapshot)));
            file.set_substitute(offer.number, next);
            steps.push(SKIPPED.put(number, &file));
            position += 1;
        }
        volume.commit(steps).await?;
    }
    Ok(())
}

/// The substitute for the next offer.
fn following(volume: &Volume<'_>, mut last: Substitute, node: &Node, at_peer: &Candidate) -> Substitute {
    if let Some(earlier) = &mut last.earlier {
        earlier.attributes = attributes_for_earlier(&node.attributes, &earlier.attributes);
        // Unless an offer is being replaced, the peer has merged the last substitute, and has the content under this file's ID.
        if volume.state.offer.is_none() {
            earlier.basis = at_peer.id;
        }
    }
    last
}

/// The step that has the sender compare a file with the peer's version. The index of changes may not list it.
fn listing(Candidate { id, ino, theirs, basis, .. }: Candidate) -> Step {
    let base = ino.filter(|_| theirs.is_some());
    ARRIVALS.put(id, &Arrival { ino, base, theirs, content: basis, ..Arrival::default() })
}

async fn is_worth_retrying(
    content: Content<'_>,
    file: &mut Skipped,
    node: &Node,
    now: Nanos,
    is_always_read: bool,
) -> Result<bool> {
    let is_due = now.secs().abs_diff(file.time.secs()) >= file.pause_seconds.into();
    let has_changed = node.change != file.change;
    let span = match (file.cause, file.damage) {
        (Cause::NoSpace, _) => return Ok(is_due || node.size < file.size),
        (Cause::Damaged, Some(span)) if is_due || has_changed || is_always_read => span,
        _ => return Ok(has_changed),
    };
    let version =
        Version { top: Layer { view: View::Present, ino: node.ino, size: FILE_SIZE_MAX }, below: None };
    let start = span.start.min(FILE_SIZE_MAX);
    match content.read(&version, start..start + READ_BYTES.min(span.len.into())).await {
        Err(Error::Damaged(_)) => {
            if is_due {
                (file.time, file.pause_seconds) = (now, longer(file.pause_seconds));
            }
            Ok(false)
        }
        // It may have been deleted since the snapshot.
        Ok(_) | Err(Error::Rejected(_)) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Once the offer has become the base, deletes all other substitutes, and the copies that only they needed.
pub(crate) async fn forget_sent(volume: &mut Volume<'_>) -> Result<()> {
    if !volume.has_skipped {
        return Ok(());
    }
    let (mut cursor, mut has_any) = (0, false);
    while let Some(page) = scan(volume, &mut cursor).await? {
        let mut steps = Vec::new();
        for (ino, mut file) in page {
            file.substitutes.retain(|(snapshot, _)| Some(*snapshot) == volume.state.base);
            has_any |= !file.substitutes.is_empty();
            steps.push(if file.substitutes.is_empty() {
                SKIPPED.delete(ino)
            } else {
                SKIPPED.put(ino, &file)
            });
        }
        volume.commit(steps).await?;
    }
    volume.delete_staged().await?;
    volume.advance_with(Vec::new(), has_any, |_| {}).await
}
