//! A round at the primary: take a snapshot, offer it, send its pages, and release the previous snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use extents::Extents;
use futures_util::future::{ready, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::replication::{Action, Offer, Record, ReplicationQuery, Role, Source};
use namespace::{Answer, Flushed, LeaseAction, LeaseRequest, LeaseResponse, Query};
use types::SessionId;

use crate::error::text;
use crate::group::{self, Group};
use crate::protocol::{Decision, Delivery, Request, Response, WINDOW};
use crate::site::draw;
use crate::{Error, ErrorKind, Replicator, Round, intents};

impl Replicator {
    /// Completes the pending point, if there is one, and then a new one.
    pub(crate) async fn catch_up(&self, mut group: Group) -> Result<Round, Error> {
        let (sent_before, mut records) = (self.status().sent_bytes, 0);
        if let Some(pending) = &group.state.pending {
            tracing::debug!(replication = self.name, snapshot = pending.snapshot_name(), "resuming a round");
            records += self.send_pending(&group).await?;
            group = self.group().await?;
        }
        if group.state.role != Role::Secondary {
            self.take_snapshots(&group).await?;
            records += self.send_pending(&self.group().await?).await?;
        }
        Ok(Round { bytes: self.status().sent_bytes - sent_before, records })
    }

    /// A mount that does not flush in time delays nothing further: the snapshot has all that it has synced.
    async fn take_snapshots(&self, group: &Group) -> Result<(), Error> {
        let flush = |volume| {
            let action = LeaseAction::FlushMounts;
            self.site.service.lease(LeaseRequest { volume, session: SessionId(0), generation: 0, action })
        };
        let responses = try_join_all(group.state.volumes.iter().copied().map(flush)).await?;
        let is_flushed = responses.iter().all(|response| *response == LeaseResponse::Flushed(Flushed::All));
        self.run(group, Action::Snapshot { point: draw(), is_flushed }).await.map(drop)
    }

    /// Returns how many records it has sent.
    async fn send_pending(&self, group: &Group) -> Result<u64, Error> {
        let offer = self.offer(group).ok_or_else(Error::interrupted)?;
        let (attempt, base, point) = (draw(), offer.base, offer.point);
        let Response::Decided(peer, decision) = self.call(Request::Offer { attempt, offer }).await? else {
            return Err(Error::wrong_response());
        };
        self.memory().status.peer = Some(peer);
        let records = match decision {
            Decision::Complete => 0,
            Decision::Accepted { is_full, cursors } if cursors.len() == group.members.len() => {
                let from = base.filter(|_| !is_full);
                Transfer { replicator: self, group, attempt, from, point }.send_all(cursors).await?
            }
            Decision::Accepted { .. } => return Err(Error::wrong_response()),
            Decision::Refused(error) => {
                // The remedy may be a change of the volume, which only a new snapshot has.
                self.run(group, Action::Abandon(point)).await?;
                return Err(error);
            }
        };
        self.run(group, Action::Confirm { point, epoch: peer.epoch }).await?;
        self.memory().status.rounds += 1;
        Ok(records)
    }

    fn offer(&self, Group { state, members, .. }: &Group) -> Option<Offer> {
        let point = state.pending.as_ref().filter(|_| state.role != Role::Secondary)?;
        Some(Offer {
            epoch: state.epoch,
            base: state.base.as_ref().map(|base| base.id),
            point: point.id,
            time: point.time,
            age: point.age(self.site.clock.now()),
            is_final: point.is_final,
            volumes: members.iter().filter_map(|member| member.pending.clone()).collect(),
        })
    }
}

/// Whether a volume has less data than at the pending point. Otherwise a new point would not fit either, and the
/// transfer keeps its progress until the secondary has more space.
fn has_shrunk(group: &Group) -> bool {
    group
        .members
        .iter()
        .any(|member| member.pending.as_ref().is_some_and(|then| member.volume.used < then.used))
}

/// An attempt that the peer has accepted.
struct Transfer<'a> {
    replicator: &'a Replicator,
    group: &'a Group,
    attempt: u64,
    from: Option<u64>,
    point: u64,
}

/// The part of the stream that is not listed yet.
struct Rest {
    /// The number of the next message.
    number: u64,
    /// Positions of volumes, each with its cursor.
    volumes: VecDeque<(u32, Vec<u8>)>,
    /// The extents of the first volume, once it has needed them.
    extents: Option<Arc<Extents>>,
}

/// A page whose payload is not read yet.
struct Listed {
    page: Delivery,
    sources: Vec<Source>,
    extents: Option<Arc<Extents>>,
}

/// A number, and its page; `None` finishes the transfer.
type Message = (u64, Option<Listed>);

impl Transfer<'_> {
    /// Pages are listed one after the other, but read, sent and stored side by side.
    async fn send_all(&self, cursors: Vec<Option<Vec<u8>>>) -> Result<u64, Error> {
        let volumes = (0..).zip(cursors).filter_map(|(volume, cursor)| Some((volume, cursor?))).collect();
        stream::try_unfold(Some(Rest { number: 0, volumes, extents: None }), |rest| self.list(rest))
            .map_ok(|message| self.send(message))
            .try_buffered(WINDOW)
            .boxed()
            .try_fold(0, |sum, records| ready(Ok(sum + records)))
            .await
    }

    async fn list(&self, rest: Option<Rest>) -> Result<Option<(Message, Option<Rest>)>, Error> {
        let Some(Rest { number, mut volumes, mut extents }) = rest else { return Ok(None) };
        let Some((position, cursor)) = volumes.pop_front() else { return Ok(Some(((number, None), None))) };
        let (site, volume) = (&self.replicator.site, &self.group.member(position)?.volume);
        let (from, to, max) = (self.from, self.point, self.replicator.page_size);
        let query = ReplicationQuery::Export { volume: volume.id, from, to, cursor: cursor.clone(), max };
        let found = group::export(&*site.service, query).await?;
        if extents.is_none() && (!found.sources.is_empty() || intents::has_encrypted(&found.records)) {
            extents = Some(site.extents(volume, None).await?);
        }
        found.next.iter().for_each(|next| volumes.push_front((position, next.clone())));
        let rest =
            Rest { number: number + 1, volumes, extents: extents.clone().filter(|_| found.next.is_some()) };
        let page = Delivery {
            volume: position,
            cursor,
            next: found.next,
            records: found.records,
            parts: Vec::new(),
        };
        Ok(Some(((number, Some(Listed { page, sources: found.sources, extents })), Some(rest))))
    }

    async fn send(&self, (number, listed): Message) -> Result<u64, Error> {
        let (attempt, records) =
            (self.attempt, listed.as_ref().map_or(0, |listed| listed.page.records.len()));
        let has_intents = listed.as_ref().is_some_and(|listed| intents::has_encrypted(&listed.page.records));
        let request = match listed {
            Some(listed) => Request::Page { attempt, number, page: self.read(listed).await? },
            None => Request::Finish { attempt, number },
        };
        let response = self.replicator.call(request).await;
        if matches!(response, Err(Error { kind: ErrorKind::NoSpace, .. })) && has_shrunk(self.group) {
            // The secondary may have room for a new snapshot.
            self.replicator.run(self.group, Action::Abandon(self.point)).await?;
        }
        match response.map_err(|error| if has_intents { intents::explain(error) } else { error })? {
            Response::Done => Ok(records as u64),
            _ => Err(Error::wrong_response()),
        }
    }

    async fn read(&self, Listed { mut page, sources, extents }: Listed) -> Result<Delivery, Error> {
        let Some(extents) = extents else { return Ok(page) };
        let parts = self.replicator.site.read_parts(&extents, sources.clone()).await;
        let parts = parts.and_then(|parts| intents::decrypt(&extents, &mut page.records).map(|()| parts));
        if matches!(parts, Err(Error { kind: ErrorKind::Malformed, .. })) {
            let named = self.name_damaged_file(&page, &extents, &sources).await;
            // The snapshot would keep the corrupt data for good, even after its file is deleted.
            self.replicator.run(self.group, Action::Abandon(self.point)).await?;
            named.map_or(Ok(()), Err)?;
        }
        Ok(Delivery { parts: parts?, ..page })
    }

    /// The error for the first file of a page whose data is corrupt, unless it was deleted.
    async fn name_damaged_file(
        &self,
        page: &Delivery,
        extents: &Extents,
        sources: &[Source],
    ) -> Option<Error> {
        let (site, volume) = (&self.replicator.site, &self.group.member(page.volume).ok()?.volume);
        let mut position = 0;
        for Source { extent, ranges } in sources {
            for &(start, len) in ranges {
                let read = site.read(extents, extent, start..start + len).await;
                if read.is_err_and(|error| error.kind == ErrorKind::Malformed) {
                    let ino = page.records.iter().find_map(|record| match record {
                        Record::Data { ino, at, .. } if *at == position => Some(*ino),
                        _ => None,
                    })?;
                    let path = site.service.read(Query::Path { volume: volume.id, ino }).await;
                    let Ok(Answer::Bytes(path)) = path else { return None };
                    return Some(Error::malformed(format!(
                        "in volume {}, {} is damaged; restore or delete it, and run `holdfast fsck`",
                        text(&volume.name),
                        text(&path)
                    )));
                }
                position += len;
            }
        }
        None
    }
}
