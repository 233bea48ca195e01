//! A round at the primary: take a snapshot, offer it, send its pages, and release the previous snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use extents::Extents;
use futures_util::future::ready;
use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::replication::{Action, Gap, Offer, ReplicationQuery, Role, Source};
use types::Ino;

use crate::group::{self, Group};
use crate::protocol::{Decision, Delivery, Request, Response, WINDOW};
use crate::site::draw;
use crate::{Error, ErrorKind, Replicator, Round, SkippedFiles, gaps, intents, values};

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

    async fn take_snapshots(&self, group: &Group) -> Result<(), Error> {
        let is_flushed = self.site.flush_mounts(&group.state.volumes).await?;
        self.run(group, Action::Snapshot { point: draw(), is_flushed }).await.map(drop)
    }

    /// Returns how many records it has sent.
    async fn send_pending(&self, group: &Group) -> Result<u64, Error> {
        let offer = self.offer(group).ok_or_else(Error::interrupted)?;
        let (attempt, base, point) = (draw(), offer.base, offer.point);
        let has_block_volume = offer.volumes.iter().any(|volume| volume.is_block);
        let (peer, decision) = match self.call(Request::Offer { attempt, offer }).await {
            Ok(Response::Decided(peer, decision)) => (peer, decision),
            Ok(_) => return Err(Error::wrong_response()),
            Err(error) if error.kind == ErrorKind::Malformed && has_block_volume => {
                let why =
                    format!("{error}; if that site runs release 0.2, which has no block volumes, upgrade it");
                return Err(Error::new(ErrorKind::Mismatch, why));
            }
            Err(error) => return Err(error),
        };
        self.memory().status.peer = Some(peer);
        let transfer = |from| Transfer { replicator: self, group, attempt, from, point };
        let records = match decision {
            Decision::Complete => 0,
            Decision::Accepted { is_full, cursors } if cursors.len() == group.members.len() => {
                transfer(base.filter(|_| !is_full)).send_all(cursors, Vec::new()).await?
            }
            Decision::AcceptedWithGaps { cursors, gaps } if cursors.len() == group.members.len() => {
                transfer(base).send_all(cursors, gaps).await?
            }
            Decision::Accepted { .. } | Decision::AcceptedWithGaps { .. } => {
                return Err(Error::wrong_response());
            }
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
    /// The pages that fill gaps. They come first.
    repairs: Vec<Listed>,
    /// Positions of volumes, each with its cursor.
    volumes: VecDeque<(u32, Vec<u8>)>,
    /// The extents of the first volume, once it has needed them.
    extents: Option<Arc<Extents>>,
}

/// A page whose payload is not read yet.
pub(crate) struct Listed {
    pub(crate) page: Delivery,
    pub(crate) sources: Vec<Source>,
    pub(crate) extents: Option<Arc<Extents>>,
}

/// A number, and its page; `None` finishes the transfer.
type Message = (u64, Option<Listed>);

impl Transfer<'_> {
    /// Pages are listed one after the other, but read, sent and stored side by side.
    async fn send_all(&self, cursors: Vec<Option<Vec<u8>>>, gaps: Vec<Vec<Gap>>) -> Result<u64, Error> {
        let mut repairs = Vec::new();
        for (position, gaps) in (0..cursors.len()).zip(gaps) {
            // Only before its first page does the peer's volume equal the base.
            let is_at_start = cursors[position].as_ref().is_some_and(Vec::is_empty);
            if let Some(base) = self.from.filter(|_| is_at_start && !gaps.is_empty()) {
                repairs.extend(self.replicator.repairs(self.group, position as u32, base, gaps).await?);
            }
        }
        let volumes = (0..).zip(cursors).filter_map(|(volume, cursor)| Some((volume, cursor?))).collect();
        stream::try_unfold(Some(Rest { number: 0, repairs, volumes, extents: None }), |rest| self.list(rest))
            .map_ok(|message| self.send(message))
            .try_buffered(WINDOW)
            .boxed()
            .try_fold(0, |sum, records| ready(Ok(sum + records)))
            .await
    }

    async fn list(&self, rest: Option<Rest>) -> Result<Option<(Message, Option<Rest>)>, Error> {
        let Some(Rest { number, mut repairs, mut volumes, mut extents }) = rest else { return Ok(None) };
        if let Some(repair) = repairs.pop() {
            return Ok(Some((
                (number, Some(repair)),
                Some(Rest { number: number + 1, repairs, volumes, extents }),
            )));
        }
        let Some((position, cursor)) = volumes.pop_front() else { return Ok(Some(((number, None), None))) };
        let (site, volume) = (&self.replicator.site, &self.group.member(position)?.volume);
        let (from, to, max) = (self.from, self.point, self.replicator.page_size);
        let query = ReplicationQuery::Export { volume: volume.id, from, to, cursor: cursor.clone(), max };
        let found = group::export(&*site.service, query).await?;
        let needs_key = intents::has_encrypted(&found.records) || values::need_key(volume, &found.records);
        if extents.is_none() && (!found.sources.is_empty() || needs_key) {
            extents = Some(site.extents(volume, None).await?);
        }
        found.next.iter().for_each(|next| volumes.push_front((position, next.clone())));
        let rest = Rest {
            number: number + 1,
            repairs,
            volumes,
            extents: extents.clone().filter(|_| found.next.is_some()),
        };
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
        let Some(listed) = listed else { return self.finish(number).await.map(|()| 0) };
        let has_intents = intents::has_encrypted(&listed.page.records);
        let has_plaintext_intents = intents::has_plaintext(&listed.page.records);
        let page = self.read(listed).await?;
        let (records, position, damaged) =
            (page.records.len(), page.volume, gaps::first_unreadable(&page.records));
        match (self.call(Request::Page { attempt: self.attempt, number, page }).await, damaged) {
            (Ok(Response::Done), _) => Ok(records as u64),
            (Ok(_), _) => Err(Error::wrong_response()),
            (Err(Error { kind: ErrorKind::Malformed | ErrorKind::Mismatch, .. }), Some(ino)) => {
                self.give_up_on(position, ino).await
            }
            (Err(error), None) if error.kind == ErrorKind::Malformed && has_plaintext_intents => {
                // The snapshot would keep the refused intents for good, even after a commit or a deletion has removed them.
                self.abandon().await?;
                Err(error)
            }
            (Err(error), _) => Err(if has_intents { intents::explain(error) } else { error }),
        }
    }

    async fn finish(&self, number: u64) -> Result<(), Error> {
        let skipped = match self.call(Request::Finish { attempt: self.attempt, number }).await? {
            Response::Done => SkippedFiles::default(),
            Response::DoneWithGaps(files) => files,
            _ => return Err(Error::wrong_response()),
        };
        self.replicator.memory().status.skipped = skipped;
        Ok(())
    }

    async fn call(&self, request: Request) -> Result<Response, Error> {
        let response = self.replicator.call(request).await;
        if matches!(response, Err(Error { kind: ErrorKind::NoSpace, .. })) && has_shrunk(self.group) {
            // The secondary may have room for a new snapshot.
            self.abandon().await?;
        }
        response
    }

    async fn read(&self, Listed { mut page, sources, extents }: Listed) -> Result<Delivery, Error> {
        let (Some(extents), site) = (extents, &self.replicator.site) else { return Ok(page) };
        page.parts = site.read_payload(&extents, sources, &mut page.records).await?;
        let decrypted = intents::decrypt(&extents, &mut page.records);
        if let Err(error) = decrypted.and_then(|()| values::decrypt(&extents, &mut page.records)) {
            // The snapshot would keep the corrupt intent or value for good, even after its file is deleted.
            self.abandon().await?;
            return Err(error);
        }
        Ok(page)
    }

    /// Fails the round, because the secondary cannot store gaps. Only a new point can be without the damaged file.
    async fn give_up_on(&self, position: u32, ino: Ino) -> Result<u64, Error> {
        let file =
            gaps::name(&*self.replicator.site.service, &self.group.member(position)?.volume, ino).await;
        self.abandon().await?;
        Err(Error::malformed(format!(
            "{file} is damaged; restore or delete it, and run a scrub and then `holdfast fsck`. The secondary needs \
             feature level 2 to continue without its data"
        )))
    }

    async fn abandon(&self) -> Result<(), Error> {
        self.replicator.run(self.group, Action::Abandon(self.point)).await.map(drop)
    }
}
