//! The way around a page of an offer that cannot be sent or stored.
//!
//! 1. The receiver has the sender [`diagnose`] the page. If nothing would help, it keeps its progress and tries again later.
//! 2. Otherwise it [`decline`]s: it records the remedy, and from then on never merges the offer as it is.
//! 3. The sender reads that, and can now safely [`amend`] its offer: it skips the file, or offers a later snapshot.
//! 4. The receiver drops the file or the whole offer, and [`resume`]s.
//!
//! A peer of release 0.2 refuses the first step, so neither site changes anything.

use namespace::two_way::{Step, TwoWayChange};
use namespace::{Answer, Query};
use types::{Ino, Nanos};

use crate::algorithm::content::Content;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::{Peer, Site};
use crate::algorithm::ledger::{ARRIVALS, Phase, View};
use crate::algorithm::protocol::{Cause, Cursor, Record, Remedy, Request, Response};
use crate::algorithm::volume::{self, Volume, unexpected};
use crate::algorithm::{control, send, skipped, turn};

/// At the sender: what would get the peer past a page. `is_full` means that the peer has no space for it.
pub(crate) async fn diagnose(content: Content<'_>, cursor: Cursor, is_full: bool) -> Result<Option<Remedy>> {
    let volume = content.volume;
    let (ino, cause) = match examine(content, cursor, is_full).await {
        Ok(Some(largest)) => (largest, Cause::NoSpace),
        Ok(None) => return Ok((is_full && has_shrunk(volume).await?).then_some(Remedy::Replace)),
        Err(Error::BadFile(ino, cause)) => (ino, cause),
        Err(error) => return Err(error),
    };
    if skipped::skippable(volume, ino).await?.is_some() {
        return Ok(Some(Remedy::Skip { id: volume.id(ino).await?, ino, cause }));
    }
    let may_help = match cause {
        Cause::NoSpace => has_shrunk(volume).await?,
        _ => {
            let offered = volume.node(View::Offer, Some(ino)).await?.map(|node| node.change);
            skipped::present(volume, ino).await?.map(|file| file.change) != offered
        }
    };
    Ok(may_help.then_some(Remedy::Replace))
}

/// Fails as the page does. With `is_full`, it reads no data, and returns the largest file that has some.
async fn examine(content: Content<'_>, cursor: Cursor, is_full: bool) -> Result<Option<Ino>> {
    let Response::Changes(records, _) = send::changes(content, cursor).await? else { return Ok(None) };
    let deltas: Vec<_> = records.into_iter().filter_map(|Record { delta, .. }| delta).collect();
    if is_full {
        let with_data = deltas.iter().filter(|delta| delta.spans.iter().any(|span| !span.is_hole));
        return Ok(with_data.max_by_key(|delta| delta.size).map(|delta| delta.source));
    }
    for delta in deltas {
        for span in delta.spans {
            send::read_span(content, delta.source, span).await?;
        }
    }
    Ok(None)
}

/// Whether the volume has fewer bytes or files than the offer.
async fn has_shrunk(volume: &Volume<'_>) -> Result<bool> {
    let answer = volume.metadata.read(Query::Volume { volume: volume.metadata.volume() }).await?;
    let Answer::Volume(now) = answer else { return Err(unexpected(&answer)) };
    Ok(volume.snapshots().await?.iter().any(|then| {
        Some(then.number) == volume.state.offer && (now.used < then.used || now.inodes < then.inodes)
    }))
}

/// At the receiver, whose page at `cursor` has failed. Returns the error, unless the sender will skip the file.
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
    volume.advance(Vec::new(), |state| state.phase = Phase::Declined(cursor, remedy)).await?;
    // The next offer may fail too, so the caller must show the reason and pause.
    if remedy == Remedy::Replace { Err(error) } else { Ok(()) }
}

/// At the sender, while the peer receives: applies the remedy if the peer has declined the offer.
pub(crate) async fn amend(volume: &mut Volume<'_>, site: Site<'_>, peer: &dyn Peer) -> Result<()> {
    let Ok(Response::Standing { declined: Some((token, remedy)), .. }) = peer.ask(Request::Standing).await
    else {
        return Ok(());
    };
    let Some(old) = volume.state.offer.filter(|_| token == volume.state.offered) else { return Ok(()) };
    if let Remedy::Skip { ino, cause, .. } = remedy {
        if volume.hidden_in(View::Offer).contains(&ino) {
            return Ok(());
        }
        if let Some(node) = skipped::skippable(volume, ino).await? {
            return skipped::skip(volume, &node, cause).await;
        }
    }
    // With its own suffix, a snapshot of a fenced process is never taken for the result of the next merge.
    let offer = turn::snapshot(volume, site, "-again").await?;
    let (steps, files) = skipped::for_offer(volume, &offer).await?;
    volume
        .advance_with(steps, files, |state| {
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
    let (Response::Position { offered, accepted, .. }, Response::Standing { skipped, .. }) =
        (peer.ask(Request::Position).await?, peer.ask(Request::Standing).await?)
    else {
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
        Remedy::Skip { id, ino, .. } if skipped.contains(&ino) => {
            let staged = volume.get(&ARRIVALS, id).await?.and_then(|arrival| arrival.staged);
            steps.extend(staged.map(Step::Unstage).into_iter().chain([ARRIVALS.delete(id)]));
        }
        _ => return Ok(false),
    }
    volume
        .advance(steps, |state| {
            (state.phase, state.accepted, state.run) = (Phase::Receiving(cursor), offered, state.run + 1);
        })
        .await?;
    Ok(true)
}
