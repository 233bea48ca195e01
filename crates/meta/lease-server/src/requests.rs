//! The lease requests of mounts.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leases::{Access, Renewal, Request, Verdict};
use meta_client::CallError;
use namespace::{
    ATIMES_MOVED, Answer, Downgrade, Lease, LeaseAction, LeaseRequest, LeaseResponse, LockTable, Query,
    REPLAY_WANTED, WHOLE_VOLUME, is_lock_lease,
};
use tokio::time::{Instant, timeout_at};
use types::{Feature, Ino, Nanos, SessionId};

use crate::server::Server;
use crate::volume::Volume;

/// How long a poll waits for a recall. Both sides log a call that takes a second as slow.
pub(crate) const POLL_WAIT: Duration = Duration::from_millis(750);

/// A session in one of its generations.
#[derive(Clone, Copy)]
struct Sender {
    session: SessionId,
    generation: u64,
}

/// What a request for leases is content with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// Its inodes or the whole volume, unless the first inode is contended.
    AnyThatCover,
    /// The same, but never the whole volume. The session will buffer no data under it.
    Unbuffered,
    /// Its first inode, even if that is contended.
    ForPages,
}

impl Server {
    pub(crate) async fn answer(self: Arc<Self>, request: LeaseRequest) -> Result<LeaseResponse, CallError> {
        let LeaseRequest { volume, session, generation, action } = request;
        let (volume, sender) = (self.volume(volume).await?, Sender { session, generation });
        match action {
            LeaseAction::Poll { after, waits } => volume.poll(sender, after, waits).await,
            LeaseAction::Join { leader } => volume.join(sender, leader).await,
            LeaseAction::Acquire { inos, lease, for_pages } => {
                let wanted = if for_pages { Wanted::ForPages } else { Wanted::AnyThatCover };
                volume.acquire(sender, inos, lease, wanted).await
            }
            LeaseAction::AcquireOnly { ino } => {
                volume.acquire(sender, vec![ino], Lease::Write, Wanted::Unbuffered).await
            }
            LeaseAction::Release(returned) => {
                if returned.is_empty() {
                    volume.exclusive.release(session);
                }
                let was_late = volume.with(|table, now| table.release(session, generation, &returned, now));
                if was_late {
                    volume.poll_of(session).notify_waiters();
                }
                Ok(LeaseResponse::Done)
            }
            LeaseAction::Mark { number, stalled, ended } => {
                volume.with(|table, now| table.mark(session, (generation, number), &stalled, &ended, now));
                Ok(if volume.is_open(session).await? { LeaseResponse::Done } else { LeaseResponse::Fenced })
            }
            LeaseAction::ListMarks { first, last } => Ok(LeaseResponse::Marks(volume.with(|table, _| {
                table.marks_in(first, last, session, namespace::LEASES_PER_MESSAGE).collect()
            }))),
            LeaseAction::AwaitFlush { flushed, waits } => match volume.is_open(session).await? {
                true => Ok(volume.poll_exclusive(session, flushed, waits).await),
                false => Ok(LeaseResponse::Fenced),
            },
            LeaseAction::Atimes { after } => Ok(volume.atimes.lock().after(after)),
            LeaseAction::MakeWay { uses, waits } => volume.make_way(session, uses, waits).await,
            LeaseAction::Pace { demand } => volume.pace(session, demand).await,
            LeaseAction::FlushMounts => volume.flush_mounts().await.map(LeaseResponse::Flushed),
            LeaseAction::Read { query, is_leased } => {
                // The lease may have expired, and a read of the attributes does not wait for a stalled file.
                let is_stalled =
                    |(_, ino)| volume.with(|table, _| table.mark_on(ino, Some(session)).is_some());
                let is_leased = is_leased && !query.target().is_some_and(is_stalled);
                // After a leader change the lease holders are unknown, and they need these reads in order to flush.
                let answer =
                    if is_leased { self.common.service.read(query) } else { self.read(Some(session), query) };
                let answer = answer.await?;
                Ok(if volume.is_open(session).await? {
                    LeaseResponse::Answer(answer)
                } else {
                    LeaseResponse::Fenced
                })
            }
        }
    }
}

impl Volume {
    /// Whether a session is open. An answer also proves that this replica still led when it was asked.
    async fn is_open(&self, session: SessionId) -> Result<bool, CallError> {
        Ok(!self.common.rows(namespace::row_of_session_id(self.id, session)).await?.is_empty())
    }

    /// As [`Volume::is_open`], for a session that takes leases. Drops those of a closed one.
    pub(crate) async fn check_open(self: &Arc<Self>, session: SessionId) -> Result<bool, CallError> {
        let rows = self.common.rows(namespace::row_of_session_id(self.id, session)).await?;
        let open = namespace::open_sessions(self.id, &rows)
            .map_err(|error| CallError::Stopped(error.to_string()))?;
        match open.first() {
            Some(open) => self.late().note_node(session, open.info.node),
            None => self.remove(session).await?,
        }
        Ok(!open.is_empty())
    }

    async fn poll(
        self: &Arc<Self>,
        sender: Sender,
        after: u64,
        waits: bool,
    ) -> Result<LeaseResponse, CallError> {
        let (Sender { session, generation }, received) = (sender, self.common.now());
        if self.common.service.read_only().is_some() {
            // A refused flush is not the mount's fault, so it counts as progress.
            self.with(|table, now| table.note_progress(session, now));
        }
        self.demote_idle_writer(session);
        let (poll, until) = (self.poll_of(session), Instant::now() + POLL_WAIT);
        loop {
            let mut woken = pin!(poll.notified());
            woken.as_mut().enable();
            let (renewal, recalls) = self.with(|table, now| {
                (
                    table.renew(session, generation, after, received, now),
                    table.recalls(session, generation, after),
                )
            });
            if !self.excuse_stall(session, self.check_open(session)).await? {
                return Ok(LeaseResponse::Fenced);
            }
            let mut recalls = match (renewal, recalls) {
                (Renewal::Renewed, Some(recalls)) => recalls,
                (Renewal::NeedsRecord, _) => {
                    self.excuse_stall(session, self.stop_countdown(session)).await?;
                    if Instant::now() < until {
                        continue;
                    }
                    return Err(CallError::Lost("the renewal of the leases is being recorded".into()));
                }
                (Renewal::Withheld, _) if waits && timeout_at(until, woken.as_mut()).await.is_ok() => {
                    continue;
                }
                (Renewal::Withheld, _) => {
                    let why = "this mount is late in returning a lease, so its leases are not renewed";
                    return Err(CallError::Lost(why.into()));
                }
                _ => return self.reset(session).await,
            };
            if recalls.len() < namespace::LEASES_PER_MESSAGE && self.asks_for_replay(session) {
                recalls.insert(0, Downgrade { ino: REPLAY_WANTED, keeps: Lease::None, serial: 0 });
            }
            if !recalls.is_empty() || !waits || timeout_at(until, woken).await.is_err() {
                if recalls.len() < namespace::LEASES_PER_MESSAGE
                    && self.atimes.lock().has_recent(self.common.now())
                {
                    recalls.insert(0, Downgrade { ino: ATIMES_MOVED, keeps: Lease::None, serial: 0 });
                }
                return Ok(LeaseResponse::Recalls(recalls));
            }
        }
    }

    async fn reset(self: &Arc<Self>, session: SessionId) -> Result<LeaseResponse, CallError> {
        // At level 0 a replica that knows nothing of leases could become the leader.
        if self.common.rows(namespace::row_of_level()).await?.is_empty() {
            return Ok(LeaseResponse::Unsupported);
        }
        let had_leases = self.with(|table, _| table.recorded(session)) > Lease::None;
        Ok(LeaseResponse::Reset { leader: self.common.leader, had_leases })
    }

    async fn join(
        self: &Arc<Self>,
        Sender { session, generation }: Sender,
        leader: u64,
    ) -> Result<LeaseResponse, CallError> {
        let is_ours = leader == self.common.leader;
        if is_ours && self.with(|table, _| table.is_counting_down(session)) {
            self.stop_countdown(session).await?;
        }
        let has_joined = is_ours && self.with(|table, now| table.join(session, generation, now));
        if !self.check_open(session).await? {
            return Ok(LeaseResponse::Fenced);
        }
        if has_joined { Ok(LeaseResponse::Done) } else { self.reset(session).await }
    }

    async fn acquire(
        self: &Arc<Self>,
        sender: Sender,
        inos: Vec<Ino>,
        lease: Lease,
        wanted: Wanted,
    ) -> Result<LeaseResponse, CallError> {
        let Sender { session, generation } = sender;
        let is_valid = lease >= Lease::Read
            && !inos.contains(&WHOLE_VOLUME)
            && self.may_lease_locks(session, &inos, lease).await?
            && self.with(|table, _| table.is_current(session, generation));
        let granted = match is_valid && !inos.is_empty() {
            true => self.grant(sender, &inos, lease, wanted).await,
            false => Ok((Vec::new(), 0)),
        };
        let (inos, serial) = match granted {
            // The grant could not be recorded.
            Err(CallError::ReadOnly(_)) => (Vec::new(), 0),
            granted => granted?,
        };
        let counters = &self.common.counters;
        (if lease == Lease::Write { &counters.write_grants } else { &counters.read_grants })
            .add(inos.len() as u64);
        let time = match self.common.service.read(Query::Time).await? {
            Answer::Time(time) => time,
            _ => Nanos(i64::MIN),
        };
        Ok(LeaseResponse::Granted { inos, serial, time })
    }

    /// Grants the first of the inodes after the recalls that it needs, and those of the others that need none.
    async fn grant(
        self: &Arc<Self>,
        sender: Sender,
        inos: &[Ino],
        lease: Lease,
        wanted: Wanted,
    ) -> Result<(Vec<Ino>, u64), CallError> {
        let Sender { session, generation } = sender;
        let (first, others) = (inos[0], &inos[1..]);
        let grant_free =
            |inos: &[Ino]| self.with(|table, now| table.grant_free(session, generation, inos, lease, now));
        if lease == Lease::Write
            && wanted == Wanted::AnyThatCover
            && self.is_alone().await?
            && self.record(session, &[WHOLE_VOLUME], lease).await?
        {
            let whole = grant_free(&[WHOLE_VOLUME]);
            if !whole.0.is_empty() {
                return Ok(whole);
            }
        }
        // A request for a contended file is repeated every 100 ms, and must not cost a commit.
        let is_wanted = wanted == Wanted::ForPages && !self.is_overdue(first)
            || self.with(|table, now| table.is_worth_leasing(first, lease, now));
        let is_wanted = is_wanted && self.with(|table, _| table.mark_on(first, Some(session)).is_none());
        if !self.record(session, if is_wanted { inos } else { others }, lease).await? {
            return Ok((Vec::new(), 0));
        }
        let mut granted = None;
        if is_wanted {
            let inodes = vec![(first, Access::Lease { lease, generation })];
            let is_unbuffered = wanted == Wanted::Unbuffered;
            let request = Request { session: Some(session), inodes, is_unbuffered, ..Request::default() };
            if let (Verdict::Granted(serial), _) = self.admit(request).await? {
                granted = Some(serial);
            }
        }
        let (mut inos, serial) = if others.is_empty() { (Vec::new(), 0) } else { grant_free(others) };
        inos.extend(granted.map(|_| first));
        Ok((inos, serial.max(granted.unwrap_or(0))))
    }

    /// Whether a request names no lock lease, or only one that the session could use now. Any other would only have to be recalled.
    async fn may_lease_locks(
        &self,
        session: SessionId,
        inos: &[Ino],
        lease: Lease,
    ) -> Result<bool, CallError> {
        let ino = match *inos {
            [key] if is_lock_lease(key) => namespace::leased_inode(key),
            _ => return Ok(!inos.iter().copied().any(is_lock_lease)),
        };
        // This partition may learn of a new feature level after the mounts.
        let level = self.common.service.read(namespace::row_of_level()).await?;
        if !namespace::shows_feature(&level, Feature::LockLeases) {
            return Ok(false);
        }
        if lease < Lease::Write {
            return Ok(true);
        }
        let rows = self.common.rows(Query::LockRows { volume: self.id, ino }).await?;
        Ok(LockTable::of_rows(session, ino, &rows).is_some())
    }

    async fn is_alone(self: &Arc<Self>) -> Result<bool, CallError> {
        Ok(self.with(|table, _| table.sessions().count()) == 1
            && self.common.sessions(self.id).await?.len() == 1)
    }
}
