//! The files that a site leaves out of its offers, because they cannot be transferred.
//!
//! Only a file that the peer does not have can be skipped. [`Volume::nodes`] hides it in the snapshots that lack it at the peer, so
//! the base is still exactly what both sites have, and to the merge the file is a new one.
//!
//! A file that was saved by a rename is a new inode, but the peer has its earlier version. It is not skipped either: the deletion of
//! that version would cross alone, and take what may be the only good copy.

use namespace::two_way::{Node, Step, TwoWayAnswer, TwoWayQuery};
use namespace::{Answer, Attr, Query, SnapshotInfo, wire_struct};
use types::{Errno, Ino, Nanos};

use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Metadata;
use crate::algorithm::ledger::{ARRIVALS, Arrival, TOMBSTONES, View};
use crate::algorithm::protocol::Cause;
use crate::algorithm::report::printable;
use crate::algorithm::volume::{PAGE, Volume, unexpected};

/// The most skipped files of a volume. Every transaction carries the list.
const SKIPPED_MAX: usize = 64;

/// The seconds until a file is offered again. They double with each failure.
const FIRST_PAUSE: u32 = 60;
const LONGEST_PAUSE: u32 = 3_600;

/// A file that the base or the offer has only at this site.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Skipped {
    pub(crate) ino: Ino,
    pub(crate) cause: Cause,
    /// Its change counter and size in the offer that failed, and the time of that offer.
    pub(crate) change: u64,
    pub(crate) size: u64,
    pub(crate) time: Nanos,
    pub(crate) pause_seconds: u32,
    pub(crate) is_hidden_in_base: bool,
    pub(crate) is_hidden_in_offer: bool,
}
wire_struct!(Skipped {
    ino,
    cause,
    change,
    size,
    time,
    pause_seconds,
    is_hidden_in_base,
    is_hidden_in_offer
});

impl Skipped {
    pub(crate) fn is_hidden_in(&self, view: View) -> bool {
        view == View::Base && self.is_hidden_in_base || view == View::Offer && self.is_hidden_in_offer
    }

    fn is_worth_retrying(&self, file: &Attr, now: Nanos) -> bool {
        let has_improved =
            if self.cause == Cause::NoSpace { file.size < self.size } else { file.change != self.change };
        has_improved || now.secs().abs_diff(self.time.secs()) >= self.pause_seconds.into()
    }
}

/// Whether the ledger may have entries that release 0.2 cannot read.
pub(crate) async fn has_level(volume: &Volume<'_>) -> Result<bool> {
    let answer = volume.metadata.read(namespace::row_of_level()).await?;
    Ok(matches!(answer, Answer::Rows(rows) if namespace::level_in(&rows).is_ok_and(|level| level >= 2)))
}

/// A file that still has a name. Its node may be too long for an answer.
pub(crate) async fn present(volume: &Volume<'_>, ino: Ino) -> Result<Option<Attr>> {
    match volume.metadata.read(Query::GetAttr { volume: volume.metadata.volume(), ino }).await? {
        Answer::Attr(attr) => Ok(Some(attr).filter(|attr| attr.nlink > 0)),
        Answer::Failed(Errno::ESTALE | Errno::ENOENT) => Ok(None),
        other => Err(unexpected(&other)),
    }
}

/// The file as it is offered, if it can be skipped.
pub(crate) async fn skippable(volume: &Volume<'_>, ino: Ino) -> Result<Option<Node>> {
    let has_room = volume.skipped.iter().filter(|other| other.ino != ino).count() < SKIPPED_MAX;
    let is_new = match volume.get(&ARRIVALS, volume.id(ino).await?).await? {
        Some(arrival) => arrival.theirs.is_none(),
        None => volume.node(View::Base, Some(ino)).await?.is_none(),
    };
    if !has_room || !is_new || !has_level(volume).await? {
        return Ok(None);
    }
    let Some(node) = volume.node(View::Offer, Some(ino)).await? else { return Ok(None) };
    let must_cross = node.kind == namespace::NewKind::Directory || replaces_a_file(volume, &node).await?;
    Ok((!must_cross).then_some(node))
}

/// Whether one of a file's names belongs, at the peer, to a file that was deleted here.
async fn replaces_a_file(volume: &Volume<'_>, node: &Node) -> Result<bool> {
    let (links, mut cursor) = (volume.parents(vec![node]).await?.entry(node).links, 0);
    while let Some(page) = volume.scan(&TOMBSTONES, &mut cursor, PAGE).await? {
        let deleted: Vec<Ino> = page.iter().map(|(ino, _)| Ino(*ino)).collect();
        let ids = volume.ids(&deleted).await?;
        let arrivals = volume.get_all(&ARRIVALS, &Vec::from_iter(ids.values().copied())).await?;
        let bases = volume.nodes(View::Base, &deleted).await?;
        let parents = volume.parents(bases.values().collect()).await?;
        for (ino, id) in &ids {
            let theirs = match arrivals.get(id) {
                Some(arrival) => arrival.theirs.clone(),
                None => bases.get(ino).map(|base| parents.entry(base)),
            };
            if theirs.is_some_and(|theirs| theirs.links.iter().any(|link| links.binary_search(link).is_ok()))
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a skipped file is left out of a new offer too.
async fn stays_hidden(volume: &Volume<'_>, skipped: &Skipped, offer: &SnapshotInfo) -> Result<bool> {
    let Some(file) = present(volume, skipped.ino).await? else { return Ok(false) };
    if skipped.is_worth_retrying(&file, offer.time) {
        return Ok(false);
    }
    if file.change == skipped.change {
        return Ok(true);
    }
    // It may have been renamed over another file.
    let query = TwoWayQuery::Nodes(Some(offer.number), vec![skipped.ino]);
    let TwoWayAnswer::Nodes(nodes) = volume.ask(query).await? else { return Err(Error::Unreadable) };
    let Some(node) = nodes.into_iter().flatten().next() else { return Ok(false) };
    Ok(!replaces_a_file(volume, &node).await?)
}

/// Takes a [`skippable`] file out of the offer.
pub(crate) async fn skip(volume: &mut Volume<'_>, node: &Node, cause: Cause) -> Result<()> {
    let (mut all, &Node { ino, change, size, .. }) = (volume.skipped.clone(), node);
    let before = all.iter().position(|other| other.ino == ino).map(|at| all.remove(at));
    all.push(Skipped {
        ino,
        cause,
        change,
        size,
        time: volume.state.offered,
        pause_seconds: before.map_or(FIRST_PAUSE, |before| (before.pause_seconds * 2).min(LONGEST_PAUSE)),
        is_hidden_in_base: before.is_some_and(|before| before.is_hidden_in_base),
        is_hidden_in_offer: true,
    });
    volume.advance_with(Vec::new(), all, |_| {}).await
}

/// The list once the offer has become the base.
pub(crate) fn after_acceptance(volume: &Volume<'_>) -> Vec<Skipped> {
    let remaining = volume.skipped.iter().filter(|skipped| skipped.is_hidden_in_offer);
    remaining.map(|skipped| Skipped { is_hidden_in_base: true, ..*skipped }).collect()
}

/// The list for a new offer, and the steps that put the other files into that offer.
pub(crate) async fn for_offer(
    volume: &Volume<'_>,
    offer: &SnapshotInfo,
) -> Result<(Vec<Step>, Vec<Skipped>)> {
    let (mut steps, mut all) = (Vec::new(), volume.skipped.clone());
    for skipped in &mut all {
        let id = volume.id(skipped.ino).await?;
        // With an arrival, the merge has involved the file, and the peer must hear of the outcome.
        let has_arrival = volume.get(&ARRIVALS, id).await?.is_some();
        let is_hidden = !has_arrival && stays_hidden(volume, skipped, offer).await?;
        skipped.is_hidden_in_offer = is_hidden;
        if !has_arrival && !skipped.is_hidden_in_offer {
            // The index of changes may not list it.
            steps.push(ARRIVALS.put(id, &Arrival { ino: Some(skipped.ino), ..Arrival::default() }));
        }
    }
    Ok((steps, all))
}

/// Names a file, and says what is wrong with it. `None` if it was deleted.
pub(crate) async fn explain(volume: &Volume<'_>, ino: Ino, cause: Cause) -> Result<Option<String>> {
    let Answer::Bytes(path) =
        volume.metadata.read(Query::Path { volume: volume.metadata.volume(), ino }).await?
    else {
        return Ok(None);
    };
    let path = printable(&path);
    Ok(Some(match cause {
        Cause::Damaged => format!("{path} is damaged; restore or delete it, and run `holdfast fsck`"),
        Cause::TooManyNames => format!("{path} has too many hard links; remove some"),
        Cause::NoSpace => format!("{path} does not fit at the receiving site; add space there, or delete it"),
    }))
}

/// For each file that this site has skipped and the peer still lacks: its path, and what is wrong with it.
pub async fn skipped_files(metadata: &dyn Metadata) -> Result<Vec<String>> {
    let (volume, mut all) = (Volume::open(metadata).await?, Vec::new());
    for Skipped { ino, cause, .. } in &volume.skipped {
        if present(&volume, *ino).await?.is_some() {
            all.extend(explain(&volume, *ino, *cause).await?);
        }
    }
    Ok(all)
}
