//! The rows in memory, the service of one leader, and the simulated clock.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bucket::{MetadataSource, Observer};
use clock::Clock;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Batch, BucketChange, Command, Entry, Envelope, MemoryRows, PlacementChange, Query, Reply,
    SlotRef, Write,
};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use types::Nanos;

/// The time of day at which a history begins, in seconds since 1970.
const BEGIN: Duration = Duration::from_secs(1_800_000_000);

/// The time in which a command is committed.
const COMMIT: Duration = Duration::from_millis(2);

/// Follows the paused time of the runtime.
#[derive(Clone, Copy)]
pub(crate) struct PausedClock(pub(crate) Instant);

impl Clock for PausedClock {
    fn now(&self) -> Nanos {
        Nanos((BEGIN + self.elapsed()).as_nanos() as i64)
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(span))
    }
}

pub(crate) struct State {
    pub(crate) rows: MemoryRows,
    observer: Option<Observer>,
    term: u64,
    /// Each cut, with the keys that were written from it until the next one.
    journal: Vec<(u64, BTreeSet<Vec<u8>>)>,
    /// Blobs that have taken extents over from other blobs.
    pub(crate) compactions: u64,
}

/// The service as the leader of one term has it.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) state: Arc<Mutex<State>>,
    term: u64,
    pub(crate) clock: PausedClock,
}

impl Service {
    pub(crate) fn new(rows: MemoryRows, clock: PausedClock) -> Service {
        let state = State { rows, observer: None, term: 0, journal: Vec::new(), compactions: 0 };
        Service { state: Arc::new(Mutex::new(state)), term: 0, clock }
    }

    /// The service of a copy of the data directory.
    pub(crate) fn duplicate(&self) -> Service {
        let state = self.state.lock();
        let copy = Service::new(state.rows.clone(), self.clock);
        copy.state.lock().journal = state.journal.clone();
        copy
    }

    /// Deposes this leader, and returns the service of the next one.
    pub(crate) fn elect(&self) -> Service {
        let mut state = self.state.lock();
        (state.term, state.observer) = (state.term + 1, None);
        Service { term: state.term, ..self.clone() }
    }

    fn apply(&self, envelope: Envelope) -> anyhow::Result<Reply> {
        let state = &mut *self.state.lock();
        if let Command::Placement(PlacementChange::Bucket(BucketChange::Attach { extents, .. })) =
            &envelope.command
            && let Answer::Extents(rows) =
                namespace::query(&state.rows, &Query::ExtentRows { ids: vec![extents[0].0] })?
        {
            state.compactions += u64::from(rows.iter().any(|row| row.blob.is_some()));
        }
        let is_cut =
            matches!(envelope.command, Command::Placement(PlacementChange::Bucket(BucketChange::Cut)));
        let entry = Entry { time: self.clock.now(), commands: vec![envelope] };
        let (batch, mut replies) =
            namespace::apply(&state.rows, &entry).with_context(|| format!("apply {entry:?}"))?;
        state.observer.iter().for_each(|observer| observer(&batch));
        state.journal.extend(namespace::cut_of(&batch).filter(|_| is_cut).map(|cut| (cut, BTreeSet::new())));
        if let Some((_, keys)) = state.journal.last_mut() {
            keys.extend(batch.iter().map(|(key, _)| key.clone()));
        }
        state.rows.commit(&batch);
        Ok(replies.remove(0))
    }

    /// Applies a command at once. It must succeed.
    pub(crate) fn run(&self, slot: Option<SlotRef>, command: Command) -> anyhow::Result<Reply> {
        match self.apply(Envelope { slot, command: command.clone() })? {
            reply @ (Reply::Failed(_) | Reply::Fenced) => bail!("{command:?}: {reply:?}"),
            reply => Ok(reply),
        }
    }

    pub(crate) fn ask(&self, query: &Query) -> anyhow::Result<Answer> {
        Ok(namespace::query(&self.state.lock().rows, query)?)
    }

    fn check_term(&self) -> Result<(), CallError> {
        if self.state.lock().term == self.term { Ok(()) } else { Err(CallError::Stopped("deposed".into())) }
    }
}

impl MetaService for Service {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let service = self.clone();
        Box::pin(async move {
            sleep(COMMIT).await;
            service.check_term()?;
            let reply = service.apply(envelope).expect("the state machine accepts the command");
            sleep(COMMIT).await;
            service.check_term().map(|()| reply)
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        Box::pin(std::future::ready(
            self.check_term().map(|()| self.ask(&query).expect("the rows can be read")),
        ))
    }
}

impl MetadataSource for Service {
    fn observe(&self, observer: Observer) {
        self.state.lock().observer = Some(observer);
    }

    /// Every third leader has no journal.
    fn changed_since(&self, cut: u64) -> mpsc::Receiver<Batch> {
        let (state, (sender, receiver)) = (self.state.lock(), mpsc::channel(2));
        let first = state.journal.iter().position(|(number, _)| *number == cut);
        if let Some(first) = first.filter(|_| self.term % 3 != 2) {
            let keys: BTreeSet<_> = state.journal[first..].iter().flat_map(|(_, keys)| keys).collect();
            let write = |key: &Vec<u8>| state.rows.0.get(key).cloned().map_or(Write::Delete, Write::Put);
            for batch in [keys.into_iter().map(|key| (key.clone(), write(key))).collect(), Batch::new()] {
                sender.try_send(batch).expect("there is room");
            }
        }
        receiver
    }

    fn backup(&self) -> mpsc::Receiver<Vec<u8>> {
        let rows = self.state.lock().rows.0.clone().into_iter().map(|(key, value)| (key, Write::Put(value)));
        let parts = bucket::encode_rows(rows);
        let (sender, receiver) = mpsc::channel(parts.len() + 1);
        parts.into_iter().chain([Vec::new()]).for_each(|part| sender.try_send(part).expect("there is room"));
        receiver
    }
}
