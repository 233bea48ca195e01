//! One turn of a site: clear, receive, merge and offer. Each phase resumes from the ledger.

use futures_util::future::join;
use namespace::SnapshotInfo;
use namespace::two_way::{SNAPSHOT_PREFIX, Step, TwoWayChange};
use types::{Errno, Ino};

use crate::algorithm::content::Content;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::{Peer, Site};
use crate::algorithm::ledger::{ARRIVALS, IDS, INODES, Phase, TOMBSTONES, View};
use crate::algorithm::merge::Merge;
use crate::algorithm::protocol::{Cursor, Record, Request, Response, Token};
use crate::algorithm::volume::{self, PAGE, Volume};
use crate::algorithm::{obstacles, receive, skipped};

/// The longest cursor that the peer may send. It becomes part of the state, which every transaction carries.
const CURSOR_BYTES: usize = 1_024;

/// What a turn has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Round {
    /// The bytes of file data that it received.
    pub bytes: u64,
    /// The records that it received.
    pub records: u64,
    /// The conflicts that it decided.
    pub conflicts: u64,
}

/// Takes this site's turn, or finishes one that was interrupted. `None` if it has to wait for the peer.
pub async fn take_turn(site: Site<'_>, peer: &dyn Peer) -> Result<Option<Round>> {
    let (mut volume, mut round) = (Volume::open(site.metadata).await?, Round::default());
    match volume.state.phase.clone() {
        Phase::Offering if !accept(&mut volume, site, peer).await? => return Ok(None),
        Phase::Offering | Phase::Closing | Phase::Declined(..) => {}
        _ => volume.advance(Vec::new(), |state| state.run += 1).await?,
    }
    loop {
        match volume.state.phase.clone() {
            Phase::Clearing => clear(&mut volume).await?,
            Phase::Receiving(cursor) => receive(&mut volume, site, peer, cursor, &mut round).await?,
            Phase::Declined(cursor, remedy) => {
                if !obstacles::resume(&mut volume, peer, cursor, remedy).await? {
                    return Ok(None);
                }
            }
            Phase::Merging => round.conflicts = merge(&mut volume, site).await?,
            Phase::Offering => return Ok(Some(round)),
            Phase::Closing => {
                return Err(Error::Refused(
                    "a resync or the deletion of the replication is unfinished; repeat it".into(),
                ));
            }
        }
    }
}

/// Begins a turn if the peer has merged this site's offer and made a new one.
async fn accept(volume: &mut Volume<'_>, site: Site<'_>, peer: &dyn Peer) -> Result<bool> {
    let Response::Position { side, offered, accepted } = peer.ask(Request::Position).await? else {
        return Err(Error::Malformed("a response of the wrong kind"));
    };
    if side == volume.state.side {
        return Err(Error::Mismatch(format!(
            "both sites have the role {side:?}; create the replication again at one of them"
        )));
    }
    if offered == volume.state.accepted {
        if accepted == volume.state.offered && volume.state.offer.is_some() {
            obstacles::amend(volume, site, peer).await?;
        }
        return Ok(false);
    }
    if accepted != volume.state.offered {
        return Err(Error::Diverged);
    }
    volume
        .advance(Vec::new(), |state| {
            (state.base, state.received) = (state.offer.take(), None);
            state.synced = state.base.map(|_| state.offered);
            (state.phase, state.accepted) = (Phase::Clearing, offered);
        })
        .await?;
    Ok(true)
}

/// Deletes what was only kept until the peer had merged the last offer.
async fn clear(volume: &mut Volume<'_>) -> Result<()> {
    let mut cursor = 0;
    while let Some(page) = volume.scan(&ARRIVALS, &mut cursor, PAGE).await? {
        let inos = page.iter().filter_map(|(_, arrival)| arrival.ino).collect();
        let mut steps = forget_deleted(volume, inos).await?;
        steps.extend(page.iter().map(|(id, _)| ARRIVALS.delete(*id)));
        volume.commit(steps).await?;
    }
    let mut cursor = 0;
    while let Some(page) = volume.scan(&TOMBSTONES, &mut cursor, PAGE).await? {
        let inos = page.iter().map(|(ino, _)| Ino(*ino)).collect();
        volume.commit(forget_deleted(volume, inos).await?).await?;
    }
    skipped::forget_sent(volume).await?;
    volume.delete_snapshots().await?;
    volume.advance(Vec::new(), |state| state.phase = Phase::Receiving(Cursor::default())).await
}

/// The steps that delete the IDs and tombstones of those inodes that the base no longer has.
async fn forget_deleted(volume: &Volume<'_>, mut inos: Vec<Ino>) -> Result<Vec<Step>> {
    let living = volume.stored_nodes(View::Base, &inos).await?;
    inos.retain(|ino| !living.contains_key(ino));
    let ids = volume.ids(&inos).await?;
    let bound = volume.get_all(&INODES, &Vec::from_iter(ids.values().copied())).await?;
    let mut steps = Vec::new();
    for (ino, id) in ids {
        steps.extend([TOMBSTONES.delete(ino.0), IDS.delete(ino.0)]);
        // The ID may have passed to another inode.
        steps.extend((bound.get(&id) == Some(&ino)).then(|| INODES.delete(id)));
    }
    Ok(steps)
}

async fn receive(
    volume: &mut Volume<'_>,
    site: Site<'_>,
    peer: &dyn Peer,
    mut cursor: Cursor,
    round: &mut Round,
) -> Result<()> {
    match receive_pages(volume, site, peer, &mut cursor, round).await {
        Ok(()) => Ok(()),
        Err(error) if volume.state.phase == Phase::Merging => Err(error),
        Err(error) => obstacles::decline(volume, peer, cursor, error).await,
    }
}

/// Moves `cursor` past each page that it has stored.
async fn receive_pages(
    volume: &mut Volume<'_>,
    site: Site<'_>,
    peer: &dyn Peer,
    cursor: &mut Cursor,
    round: &mut Round,
) -> Result<()> {
    let token = volume.state.accepted;
    let mut page = changes(peer, token, Some(cursor.clone())).await?;
    while let Some((records, next)) = page {
        let content = Content { volume, site };
        let (stored, following) =
            join(receive::page(content, peer, &records), changes(peer, token, next.clone())).await;
        let (steps, bytes) = stored?;
        let has_steps = !steps.is_empty() || next.is_none();
        if has_steps {
            let phase = next.clone().map_or(Phase::Merging, Phase::Receiving);
            volume.advance(steps, |state| state.phase = phase).await?;
        }
        *cursor = next.unwrap_or_default();
        if has_steps {
            site.storage.settle().await?;
        }
        (round.bytes, round.records) = (round.bytes + bytes, round.records + records.len() as u64);
        page = following?;
    }
    Ok(())
}

async fn changes(
    peer: &dyn Peer,
    token: Token,
    cursor: Option<Cursor>,
) -> Result<Option<(Vec<Record>, Option<Cursor>)>> {
    let Some(cursor) = cursor else { return Ok(None) };
    match peer.ask(Request::Changes(token, cursor.clone())).await? {
        Response::Changes(_, Some(next)) if next.file.len() > CURSOR_BYTES => {
            Err(Error::Malformed("a cursor is too long"))
        }
        Response::Changes(records, next) if next.as_ref() != Some(&cursor) => Ok(Some((records, next))),
        _ => Err(Error::Malformed("a page that does not follow the last one")),
    }
}

/// Merges what was received and offers the result. Returns the number of conflicts.
async fn merge(volume: &mut Volume<'_>, site: Site<'_>) -> Result<u64> {
    let mut conflicts = 0;
    if volume.scan(&ARRIVALS, &mut 0, 1).await?.is_some() {
        let received = snapshot(volume, site, "-received").await?;
        volume.advance(Vec::new(), |state| state.received = Some(received.number)).await?;
        conflicts = Merge::new(Content { volume, site }).run().await?;
        volume.delete_staged().await?;
    }
    let offer = snapshot(volume, site, "").await?;
    skipped::carry_over(Content { volume, site }, &offer).await?;
    volume
        .advance(Vec::new(), |state| {
            (state.phase, state.offer, state.offered) = (Phase::Offering, Some(offer.number), offer.time);
            (state.turn, state.conflicts) = (state.turn + 1, state.conflicts + conflicts);
        })
        .await?;
    Ok(conflicts)
}

/// Takes a snapshot of this turn, or finds it after a crash.
pub(crate) async fn snapshot(volume: &Volume<'_>, site: Site<'_>, suffix: &str) -> Result<SnapshotInfo> {
    let name = format!("{SNAPSHOT_PREFIX}{}{suffix}", volume.state.turn + 1).into_bytes();
    let change = TwoWayChange::Snapshot(name.clone(), site.storage.flush_mounts().await?);
    volume::change(volume.metadata, change).await.map_err(|error| match error {
        Error::Rejected(Errno::EMLINK) => {
            Error::Refused("the volume has too many snapshots; delete some".into())
        }
        error => error,
    })?;
    let snapshots = volume.snapshots().await?;
    snapshots.into_iter().find(|snapshot| snapshot.name == name).ok_or(Error::Rejected(Errno::ENOENT))
}
