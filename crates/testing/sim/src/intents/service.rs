//! A metadata service that answers after random delays, and stops answering at a chosen step. Journal batches overtake each
//! other, lose their replies, and arrive again much later.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::bail;
use clock::{Clock, SimClock};
use meta_client::{MetaFuture, MetaService};
use namespace::{Answer, Command, Cred, Entry, Envelope, MemoryRows, PlacementChange, Query, Reply};
use parking_lot::{Mutex, MutexGuard};
use random::Random;
use tokio::sync::oneshot;
use types::{Nanos, VolumeId};

pub(super) const VOLUME: VolumeId = VolumeId(1);
pub(super) const NODE: u64 = 1;

/// Clones are the same service.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) clock: SimClock,
    state: Arc<Mutex<State>>,
}

struct State {
    rows: MemoryRows,
    random: Random,
    /// The steps that are left until the cut, and who is told of it.
    cut: Option<(u64, oneshot::Sender<()>)>,
    /// Copies of batches that are still on their way, perhaps from a dead engine.
    stragglers: Vec<Envelope>,
    events: BTreeMap<&'static str, u64>,
}

impl Service {
    /// A service at feature level 1, with one disk and one volume.
    pub(super) fn new(seed: u64) -> Service {
        let (rows, stragglers, events) = Default::default();
        let state = State { rows, random: Random::new(seed), cut: None, stragglers, events };
        let service = Service { clock: SimClock::new(Nanos(1 << 60)), state: Arc::new(Mutex::new(state)) };
        let (name, cred) = (b"intents".to_vec(), Cred { uid: 0, gid: 0 });
        for command in [
            Command::Placement(PlacementChange::RaiseLevel { level: 1 }),
            Command::AddDisk { disk: [0; 16], bytes: 1 << 30 },
            Command::AddGroup { disks: vec![[0; 16]] },
            Command::CreateVolume { name, limit: 1 << 30, hash_key: [1; 16], mode: 0o755, cred },
        ] {
            service.apply_now(command);
        }
        service
    }

    /// Serves so many steps, and then completes the returned receiver. A command takes one step to arrive and one to be answered.
    pub(super) fn cut_after(&self, steps: u64) -> oneshot::Receiver<()> {
        let (tell, cut) = oneshot::channel();
        self.state().cut = Some((steps, tell));
        cut
    }

    /// Applies a command of no session, without a step.
    pub(super) fn apply_now(&self, command: Command) {
        self.apply(Envelope { slot: None, command });
    }

    /// Counts an event that shows what a run has covered.
    pub(super) fn saw(&self, event: &'static str) {
        *self.state().events.entry(event).or_default() += 1;
    }

    /// The events since the last call.
    pub(super) fn take_events(&self) -> BTreeMap<&'static str, u64> {
        std::mem::take(&mut self.state().events)
    }

    /// Runs fsck on the volume.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        match namespace::check(&self.state().rows, VOLUME, &mut |_| {})?.first() {
            Some(problem) => bail!("fsck: {problem}"),
            None => Ok(()),
        }
    }

    fn apply(&self, envelope: Envelope) -> Reply {
        let (rows, entry) =
            (&mut self.state().rows, Entry { time: self.clock.now(), commands: vec![envelope] });
        let (batch, mut replies) = namespace::apply(rows, &entry).expect("rows in memory can be read");
        rows.commit(&batch);
        replies.remove(0)
    }

    fn one_in(&self, times: u64) -> bool {
        self.state().random.below(times) == 0
    }

    /// Carries a batch to the service, again and again until a reply returns.
    async fn carry_batch(&self, batch: Envelope) -> Reply {
        if self.one_in(10) {
            self.state().stragglers.push(batch.clone());
        }
        loop {
            self.step().await;
            let straggler = if self.one_in(4) { self.state().stragglers.pop() } else { None };
            if let Some(straggler) = straggler {
                self.apply(straggler);
            }
            let reply = self.apply(batch.clone());
            self.step().await;
            if !self.one_in(10) {
                match reply {
                    Reply::SlotMisuse => self.saw("batches that came early"),
                    Reply::ReplyGone => self.saw("replies that were gone"),
                    _ => {}
                }
                return reply;
            }
        }
    }

    /// Lets other tasks run for a while. Never returns after the cut.
    async fn step(&self) {
        let turns = {
            let random = &mut self.state().random;
            let most = if random.below(4) == 0 { 30 } else { 3 };
            random.below(most)
        };
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
        if !self.take_step() {
            std::future::pending().await
        }
    }

    fn take_step(&self) -> bool {
        let cut = &mut self.state().cut;
        if let Some((steps @ 1.., _)) = cut {
            *steps -= 1;
            return true;
        }
        if let Some((_, tell)) = cut.take() {
            let _ = tell.send(());
        }
        false
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl MetaService for Service {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let service = self.clone();
        Box::pin(async move {
            if matches!(envelope.command, Command::Journal { .. }) {
                return Ok(service.carry_batch(envelope).await);
            }
            service.step().await;
            let reply = service.apply(envelope);
            service.step().await;
            Ok(reply)
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let service = self.clone();
        Box::pin(async move {
            let answer = namespace::query(&service.state().rows, &query).expect("rows in memory can be read");
            service.step().await;
            Ok(answer)
        })
    }
}
