//! The way around a page of an offer that cannot be sent or stored.
//!
//! 1. The receiver has the sender [`diagnose`] the page. If nothing would help, it keeps its progress and tries again later.
//! 2. Otherwise it [`decline`]s: it records the remedy, and from then on never merges the offer as it is.
//! 3. The sender reads that, and can now safely [`amend`] its offer: it skips the files, or offers a later snapshot.
//! 4. The receiver drops those files or the whole offer, and [`resume`]s.
//!
//! A peer of release 0.2 refuses the first step, so neither site changes anything.

use namespace::two_way::{Step, TwoWayChange};
use namespace::{Answer, Query};
use types::{Errno, Ino, Nanos};

use crate::algorithm::content::Content;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::{Peer, Site};
use crate::algorithm::ledger::{ARRIVALS, Phase, View};
use crate::algorithm::protocol::{Cause, Cursor, Obstacle, Record, Remedy, Request, Response};
use crate::algorithm::volume::{self, Volume, unexpected};
use crate::algorithm::{control, send, skipped, turn};

/// The most files that a remedy skips. The receiver's state contains it.
const OBSTACLES_MAX: usize = 256;

/// At the sender: what would get the peer past a page. `is_full` means that the peer has no space for it.
pub(crate) async fn diagnose(content: Content<'_>, cursor: Cursor, is_full: bool) -> Result<Option<Remedy>> {
    let (volume, obstacles) = (content.volume, examine(content, cursor, is_full).await?);
    if !obstacles.is_empty() && skipped::can_skip(volume, &obstacles).await? {
        return Ok(Some(Remedy::Skip(obstacles)));
    }
    let may_help = match obstacles.first().filter(|obstacle| obstacle.cause != Cause::NoSpace) {
        Some(obstacle) => has_changed(volume, obstacle.ino).await?,
        None => is_full && has_shrunk(volume).await?,
    };
    Ok(may_help.then_some(Remedy::Replace))
}

/// The files that make a page fail. With `is_full`, it reads no data, and returns the largest file that has some.
async fn examine(content: Content<'_>, cursor: Cursor, is_full: bool) -> Result<Vec<Obstacle>> {
    let records = match send::changes(content, cursor).await {
        Ok(Response::Changes(records, _)) => records,
        Ok(_) => Vec::new(),
        Err(Error::BadFile(ino, cause)) => {
            return Ok(vec![Obstacle { id: content.volume.id(ino).await?, ino, cause, damage: None }]);
        }
        Err(error) => return Err(error),
    };
    let deltas: Vec<_> =
        records.into_iter().filter_map(|Record { id, delta, .. }| Some((id, delta?))).collect();
    if is_full {
        let with_data = deltas.iter().filter(|(_, delta)| delta.spans.iter().any(|span| !span.is_hole));
        let largest = with_data.max_by_key(|(_, delta)| delta.size);
        let obstacle = largest.map(|(id, delta)| Obstacle {
            id: *id,
            ino: delta.source,
            cause: Cause::NoSpace,
            damage: None,
        });
        return Ok(Vec::from_iter(obstacle));
    }
    let mut obstacles = Vec::new();
    for (id, delta) in deltas {
        for span in delta.spans {
            match send::read_span(content, delta.source, span).await {
                Ok(_) => {}
                Err(Error::BadFile(ino, cause)) => {
                    obstacles.push(Obstacle { id, ino, cause, damage: Some(span) });
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
    obstacles.truncate(OBSTACLES_MAX);
    Ok(obstacles)
}

/// Whether a file was changed or deleted since the offer. Its present node may be too long for an answer.
async fn has_changed(volume: &Volume<'_>, ino: Ino) -> Result<bool> {
    let present = match volume.metadata.read(Query::GetAttr { volume: volume.metadata.volume(), ino }).await?
    {
        Answer::Attr(attr) => (attr.nlink > 0).then_some(attr.change),
        Answer::Failed(Errno::ESTALE | Errno::ENOENT) => None,
        other => return Err(unexpected(&other)),
    };
    Ok(present != volume.stored_nodes(View::Offer, &[ino]).await?.get(&ino).map(|node| node.change))
}

/// Whether the volume has fewer bytes or files than the offer.
async fn has_shrunk(volume: &Volume<'_>) -> Result<bool> {
    let answer = volume.metadata.read(Query::Volume { volume: volume.metadata.volume() }).await?;
    let Answer::Volume(now) = answer else { return Err(unexpected(&answer)) };
    Ok(volume.snapshots().await?.iter().any(|then| {
        Some(then.number) == volume.state.offer && (now.used < then.used || now.inodes < then.inodes)
    }))
}

/// At the receiver, whose page at `cursor` has failed. Returns the error, unless the sender will skip files.
pub(crate) async fn decline(
    volume: &mut Volume<'_>,
    peer: &dyn Peer,
    cursor: Cursor,
    error: Error,
) -> Result<()> {
    let is_full = matches!(error, Error::NoSpace(_));
    if !(is_full || matches!(error, Error::Unsendable(_))) || !skipped::has_level(volume).await? {
        return Err(error);
    }
    let request = Request::Diagnose { token: volume.state.accepted, cursor: cursor.clone(), is_full };
    let Ok(Response::Diagnosis(Some(remedy))) = peer.ask(request).await else { return Err(error) };
    if matches!(&remedy, Remedy::Skip(obstacles) if obstacles.len() > OBSTACLES_MAX) {
        return Err(Error::Malformed("a remedy skips too many files"));
    }
    let is_replaced = remedy == Remedy::Replace;
    volume.advance(Vec::new(), |state| state.phase = Phase::Declined(cursor, remedy)).await?;
    // The next offer may fail too, so the caller must show the reason and pause.
    if is_replaced { Err(error) } else { Ok(()) }
}

/// At the sender, while the peer receives: applies the remedy if the peer has declined the offer.
pub(crate) async fn amend(volume: &mut Volume<'_>, site: Site<'_>, peer: &dyn Peer) -> Result<()> {
    let Ok(Response::Standing { declined: Some((token, remedy)) }) = peer.ask(Request::Standing).await else {
        return Ok(());
    };
    let Some(old) = volume.state.offer.filter(|_| token == volume.state.offered) else { return Ok(()) };
    if let Remedy::Skip(obstacles) = remedy {
        if skipped::are_skipped(volume, &obstacles).await? {
            return Ok(());
        }
        if obstacles.len() <= OBSTACLES_MAX && skipped::can_skip(volume, &obstacles).await? {
            return skipped::skip(volume, site, &obstacles).await;
        }
    }
    // With its own suffix, a snapshot of a fenced process is never taken for the result of the next merge.
    let offer = turn::snapshot(volume, site, "-again").await?;
    skipped::carry_over(Content { volume, site }, &offer).await?;
    volume
        .advance(Vec::new(), |state| {
            (state.offer, state.turn) = (Some(offer.number), state.turn + 1);
            state.offered = offer.time.max(Nanos(token.0.saturating_add(1)));
        })
        .await?;
    volume::change(volume.metadata, TwoWayChange::DeleteSnapshot(old)).await.map(drop)
}

/// At the receiver: goes on if the sender has amended its offer, and returns whether it has.
pub(crate) async fn resume(
    volume: &mut Volume<'_>,
    peer: &dyn Peer,
    mut cursor: Cursor,
    remedy: Remedy,
) -> Result<bool> {
    let Response::Position { offered, accepted, .. } = peer.ask(Request::Position).await? else {
        return Err(Error::Malformed("a response of the wrong kind"));
    };
    let mut steps = Vec::new();
    match remedy {
        _ if accepted != volume.state.offered || offered == Nanos(0) => return Err(Error::Diverged),
        _ if offered != volume.state.accepted => {
            volume.delete_staged().await?;
            control::empty(volume, &ARRIVALS).await?;
            cursor = Cursor::default();
        }
        Remedy::Skip(obstacles) => {
            let ids = Vec::from_iter(obstacles.iter().map(|obstacle| obstacle.id));
            if peer.ask(Request::Skipped(offered, obstacles)).await? != Response::Skipped(true) {
                return Ok(false);
            }
            for (id, arrival) in volume.get_all(&ARRIVALS, &ids).await? {
                steps.extend(arrival.staged.map(Step::Unstage).into_iter().chain([ARRIVALS.delete(id)]));
            }
        }
        Remedy::Replace => return Ok(false),
    }
    volume
        .advance(steps, |state| {
            (state.phase, state.accepted, state.run) = (Phase::Receiving(cursor), offered, state.run + 1);
        })
        .await?;
    Ok(true)
}
