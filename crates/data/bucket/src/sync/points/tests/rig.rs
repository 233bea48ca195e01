//! A bucket sync without disks, on rows and objects in memory and in paused time.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use codec::RecoveryKey;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Batch, Command, Entry, Envelope, KeyHome, MemoryRows, PlacementChange, Query, Reply, Write,
};
use object::{ObjectError, ObjectFuture, ObjectStore};
use parking_lot::{Mutex, MutexGuard};
use placement::{AbsenceTimeouts, Driver};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use types::Nanos;
use uuid::Uuid;

use crate::{Bucket, BucketSync, MetadataSource, Observer, Parts, Recovery, RecoveryError, Settings, Writer};

pub(super) const RPO: Duration = Duration::from_secs(4);

/// The beginning of the keys that the tests write: inline data of a volume that does not exist.
const FILES: [u8; 6] = [namespace::NAMESPACE_TABLE, 0, 0, 0, 9, b'N'];

#[derive(Default)]
pub(super) struct State {
    pub(super) rows: MemoryRows,
    observer: Option<Observer>,
    /// The keys that were written since each cut.
    pub(super) journal: BTreeMap<u64, BTreeSet<Vec<u8>>>,
    cut: u64,
    /// The backups that were begun, and how long each takes.
    pub(super) backups: u32,
    pub(super) backup_time: Duration,
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// Every so many PUTs of numbered objects fail; none for 0.
    pub(super) failing: u32,
    pub(super) failures: u32,
    puts: u32,
    /// How long a PUT takes, how many are in flight, and the most that were.
    pub(super) put_time: Duration,
    in_flight: u32,
    pub(super) most_in_flight: u32,
    /// The object whose GETs fail.
    pub(super) unavailable: Option<String>,
    /// Whether the rows of objects cannot be listed, as while a metadata partition is unavailable.
    pub(super) lacks_partition: bool,
    leaders: u64,
}

impl State {
    fn commit(&mut self, batch: &Batch) {
        if let Some(cut) = namespace::cut_of(batch).filter(|cut| *cut > self.cut) {
            self.cut = cut;
            self.journal.insert(cut, BTreeSet::new());
        }
        self.journal.values_mut().for_each(|keys| keys.extend(batch.iter().map(|(key, _)| key.clone())));
        self.observer.iter().for_each(|observer| observer(batch));
        self.rows.commit(batch);
    }
}

/// The clock, the metadata service and the bucket.
#[derive(Clone)]
pub(super) struct Rig(Arc<Mutex<State>>, Instant);

fn key() -> RecoveryKey {
    RecoveryKey::new(&"k".repeat(32)).unwrap()
}

/// The rows that the tests have written.
pub(super) fn files(rows: &MemoryRows) -> Vec<(&Vec<u8>, &Vec<u8>)> {
    rows.0.iter().filter(|(key, _)| key.starts_with(&FILES)).collect()
}

impl Rig {
    pub(super) fn new() -> Rig {
        let rig = Rig(Arc::default(), Instant::now());
        rig.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        rig
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(super) fn run(&self, command: Command) -> Reply {
        let entry = Entry { time: self.now(), commands: vec![Envelope { slot: None, command }] };
        let mut state = self.state();
        let (batch, mut replies) = namespace::apply(&state.rows, &entry).unwrap();
        state.commit(&batch);
        replies.remove(0)
    }

    pub(super) fn write(&self, file: u32, write: Write) {
        self.state().commit(&vec![([&FILES[..], &file.to_be_bytes()].concat(), write)]);
    }

    pub(super) async fn lead(&self) -> BucketSync {
        let rig = Arc::new(self.clone());
        let (driver, _) =
            Driver::without_disks(rig.clone(), rig.clone(), AbsenceTimeouts::default(), 1).await.unwrap();
        self.state().leaders += 1;
        let writer = Writer::seeded(1, self.state().leaders);
        BucketSync::start(Parts {
            bucket: Bucket { store: rig.clone(), cluster: Uuid::from_u128(1) },
            key: key(),
            driver,
            mover: None,
            service: rig.clone(),
            source: rig.clone(),
            clock: rig,
            settings: Settings::with_rpo(RPO),
            writer,
        })
    }

    /// The objects of this moment, which no bucket sync repairs.
    pub(super) fn frozen(&self) -> Rig {
        let state = State { objects: self.state().objects.clone(), ..State::default() };
        Rig(Arc::new(Mutex::new(state)), self.1)
    }

    /// The newest recovery point, and its rows.
    pub(super) async fn rebuild(&self) -> Result<(Recovery, MemoryRows), RecoveryError> {
        let point = Recovery::find(Arc::new(self.clone()), &key()).await?.0.remove(0);
        let mut rows = MemoryRows::default();
        for object in &point.root().base {
            rows.commit(&crate::decode_rows(&point.read(*object).await?).unwrap());
        }
        point.amend(&mut rows).await?;
        Ok((point, rows))
    }
}

impl Clock for Rig {
    fn now(&self) -> Nanos {
        Nanos((Duration::from_secs(1_800_000_000) + self.elapsed()).as_nanos() as i64)
    }

    fn elapsed(&self) -> Duration {
        self.1.elapsed()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(span))
    }
}

impl MetaService for Rig {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let rig = self.clone();
        Box::pin(async move {
            sleep(Duration::from_millis(1)).await;
            Ok(rig.run(envelope.command))
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        if self.state().lacks_partition
            && matches!(&query, Query::Rows { from, .. } if KeyHome::of(from) == KeyHome::Any)
        {
            return Box::pin(ready(Err(CallError::Lost("a partition is unavailable".into()))));
        }
        Box::pin(ready(Ok(namespace::query(&self.state().rows, &query).unwrap())))
    }
}

impl MetadataSource for Rig {
    fn observe(&self, observer: Observer) {
        self.state().observer = Some(observer);
    }

    fn backup(&self) -> mpsc::Receiver<Vec<u8>> {
        let (mut state, (sender, receiver)) = (self.state(), mpsc::channel(1));
        state.backups += 1;
        let parts = crate::encode_rows(
            state.rows.0.iter().map(|(key, value)| (key.clone(), Write::Put(value.clone()))),
        );
        let time = state.backup_time;
        tokio::spawn(async move {
            sleep(time).await;
            for part in parts.into_iter().chain([Vec::new()]) {
                let _ = sender.send(part).await;
            }
        });
        receiver
    }

    fn changed_since(&self, cut: u64) -> mpsc::Receiver<Batch> {
        let (state, (sender, receiver)) = (self.state(), mpsc::channel(2));
        if let Some(keys) = state.journal.get(&cut) {
            let row = |key: &Vec<u8>| {
                (key.clone(), state.rows.0.get(key).cloned().map_or(Write::Delete, Write::Put))
            };
            sender.try_send(keys.iter().map(row).collect()).unwrap();
            sender.try_send(Batch::new()).unwrap();
        }
        receiver
    }
}

fn fault() -> ObjectError {
    ObjectError::Unavailable("a simulated fault".into())
}

impl ObjectStore for Rig {
    fn location(&self) -> String {
        "s3://simulated".into()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let state = self.state();
        let found = match (state.objects.get(name), range) {
            _ if state.unavailable.as_deref() == Some(name) => Err(fault()),
            (None, _) => Err(ObjectError::NotFound),
            (Some(bytes), None) => Ok(bytes.clone()),
            (Some(bytes), Some(range)) => Ok(bytes[range.start as usize..range.end as usize].to_vec()),
        };
        Box::pin(ready(found))
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        let mut state = self.state();
        state.puts += 1;
        if state.puts.is_multiple_of(state.failing) {
            state.failures += 1;
            return Box::pin(ready(Err(fault())));
        }
        state.objects.insert(name.into(), bytes);
        state.in_flight += 1;
        state.most_in_flight = state.most_in_flight.max(state.in_flight);
        let (rig, time) = (self.clone(), state.put_time);
        Box::pin(async move {
            sleep(time).await;
            rig.state().in_flight -= 1;
            Ok(())
        })
    }

    fn replace(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.state().objects.insert(name.into(), bytes);
        Box::pin(ready(Ok(())))
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        self.state().objects.remove(name);
        Box::pin(ready(Ok(())))
    }
}
