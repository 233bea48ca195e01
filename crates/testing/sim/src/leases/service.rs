//! The metadata service: the real state machine over rows in memory, behind a new lease server for each leadership.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use lease_server::LeaseServer;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Command, Cred, Entry, Envelope, Journaled, MemoryRows, PlacementChange, Query, Reply,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use types::{Ino, Nanos, SessionId, VolumeId};

use super::Dice;

pub(super) const VOLUME: VolumeId = VolumeId(1);

/// The time of day at which every world begins.
pub(super) const START: Nanos = Nanos(1 << 60);

pub(super) struct Service {
    dice: Dice,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    rows: MemoryRows,
    term: u64,
    leader: Option<Arc<LeaseServer>>,
    /// Commands that are logged and not applied yet, in their order.
    log: VecDeque<(Envelope, oneshot::Sender<Reply>)>,
    /// When each fenced session was closed.
    closed: BTreeMap<SessionId, Instant>,
    /// The counters of earlier leaders.
    stats: BTreeMap<&'static str, u64>,
}

/// The service as the lease server of one term sees it.
struct Leadership {
    service: Arc<Service>,
    term: u64,
}

fn deposed() -> CallError {
    CallError::Stopped("this replica no longer leads".into())
}

impl Service {
    /// A service at the newest feature level, with one disk and one volume.
    pub(super) fn start(seed: u64) -> Arc<Service> {
        let service =
            Arc::new(Service { dice: Dice::new(seed), began: Instant::now(), state: Mutex::default() });
        let (name, cred) = (b"leases".to_vec(), Cred { uid: 0, gid: 0 });
        for command in [
            Command::Placement(PlacementChange::RaiseLevel { level: types::FEATURE_LEVEL }),
            Command::AddDisk { disk: [0; 16], bytes: 1 << 30 },
            Command::AddGroup { disks: vec![[0; 16]] },
            Command::CreateVolume { name, limit: 1 << 30, hash_key: [1; 16], mode: 0o700, cred },
        ] {
            service.apply(Envelope { slot: None, command });
        }
        service.elect();
        service
    }

    pub(super) fn leader(&self) -> Option<Arc<LeaseServer>> {
        self.state.lock().leader.clone()
    }

    /// Deposes the leader, and elects another after `gap`. A prefix of the commands that it has logged is applied without a reply.
    pub(super) async fn change_leader(self: &Arc<Self>, gap: Duration) {
        let stats = self.stats();
        let (log, _leader) = {
            let mut state = self.state.lock();
            (state.term, state.stats) = (state.term + 1, stats);
            (std::mem::take(&mut state.log), state.leader.take())
        };
        let kept = self.dice.below(log.len() as u64 + 1) as usize;
        log.into_iter().take(kept).for_each(|(envelope, _)| _ = self.apply(envelope));
        sleep(gap).await;
        self.elect();
    }

    fn elect(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.leader =
            Some(LeaseServer::start(Arc::new(Leadership { service: Arc::clone(self), term: state.term })));
    }

    /// When each fenced session was closed.
    pub(super) fn closed(&self) -> BTreeMap<SessionId, Instant> {
        self.state.lock().closed.clone()
    }

    /// The counters of all leaders so far.
    pub(super) fn stats(&self) -> BTreeMap<&'static str, u64> {
        let mut all = self.state.lock().stats.clone();
        if let Some(stats) = self.leader().map(|leader| leader.stats()) {
            for (name, count) in [
                ("read leases", stats.read_grants),
                ("write leases", stats.write_grants),
                ("recalls", stats.recalls),
                ("expired readers", stats.expired),
                ("fenced writers", stats.fenced),
            ] {
                *all.entry(name).or_default() += count;
            }
        }
        all
    }

    /// Reclaims the rows of deleted files once a second, which also ends the wait for their intents.
    pub(super) async fn keep_reclaiming(self: Arc<Self>) {
        loop {
            sleep(Duration::from_secs(1)).await;
            self.apply(Envelope { slot: None, command: Command::Reclaim { volume: VOLUME, steps: 1_000 } });
        }
    }

    /// Runs fsck on the volume.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        match namespace::check(&self.state.lock().rows, VOLUME, &mut |_| {})?.first() {
            Some(problem) => bail!("fsck: {problem}"),
            None => Ok(()),
        }
    }

    /// Whether an inode exists, and has a name.
    pub(super) fn has_name(&self, ino: Ino) -> bool {
        let answer = namespace::query(&self.state.lock().rows, &Query::GetAttr { volume: VOLUME, ino });
        matches!(answer, Ok(Answer::Attr(attr)) if attr.nlink > 0)
    }

    /// Ends the last leadership, whose lease server refers to this.
    pub(super) fn stop(&self) {
        let _leader = self.state.lock().leader.take();
    }

    fn apply(&self, envelope: Envelope) -> Reply {
        let state = &mut *self.state.lock();
        if let Command::CloseSession { session, .. } | Command::FenceSession { session, .. } =
            envelope.command
        {
            state.closed.entry(session).or_insert_with(Instant::now);
        }
        let is_replay = |item: &Journaled| matches!(item.command, Command::Replay(_));
        if matches!(&envelope.command, Command::Journal { commands } if commands.iter().any(is_replay)) {
            *state.stats.entry("replays").or_default() += 1;
        }
        if matches!(&envelope.command, Command::Journal { commands } if commands.iter().any(|item| item.command.is_of_locks()))
        {
            *state.stats.entry("journaled locks").or_default() += 1;
        }
        if matches!(envelope.command, Command::ForRequest { .. }) && envelope.command.intent_bytes() > 0 {
            *state.stats.entry("writes that were logged first").or_default() += 1;
        }
        let is_batch = matches!(envelope.command, Command::Journal { .. });
        let time = Nanos(START.0 + self.began.elapsed().as_nanos() as i64);
        let entry = Entry { time, commands: vec![envelope] };
        let (batch, mut replies) = namespace::apply(&state.rows, &entry).expect("rows in memory can be read");
        state.rows.commit(&batch);
        if is_batch && replies == [Reply::SlotMisuse] {
            *state.stats.entry("batches that came early").or_default() += 1;
        }
        replies.remove(0)
    }
}

impl MetaService for Leadership {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let (service, term, (tell, reply)) = (Arc::clone(&self.service), self.term, oneshot::channel());
        let mut state = self.service.state.lock();
        if state.term == term {
            state.log.push_back((envelope, tell));
            tokio::spawn(async move {
                service.dice.delay(3, 60).await;
                let next = Some(service.state.lock())
                    .filter(|state| state.term == term)
                    .and_then(|mut state| state.log.pop_front());
                if let Some((envelope, tell)) = next {
                    let _ = tell.send(service.apply(envelope));
                }
            });
        }
        Box::pin(async move { reply.await.map_err(|_| deposed()) })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let (service, term) = (Arc::clone(&self.service), self.term);
        Box::pin(async move {
            service.dice.delay(0, 10).await;
            let answer = Some(service.state.lock())
                .filter(|state| state.term == term)
                .map(|state| namespace::query(&state.rows, &query).expect("rows in memory can be read"));
            service.dice.delay(0, 10).await;
            answer.ok_or_else(deposed)
        })
    }
}
