//! A row store in memory that loses what was not synced, for simulations.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use namespace::{Batch, Rows, RowsError, Write};
use parking_lot::{Mutex, MutexGuard};

use crate::record::Position;
use crate::rows::{Applied, Row, RowStore, Scratch, ScratchRoom, Stage, SyncError};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// A row store on a simulated disk. Clones share the same disk.
#[derive(Clone, Default)]
pub struct SimRows {
    shared: Arc<Mutex<Shared>>,
    /// The boot of the simulated machine that this handle belongs to. Handles from before a crash can no longer
    /// write.
    start: u64,
}

#[derive(Default)]
struct Shared {
    rows: Arc<Map>,
    applied: Applied,
    unsynced: u64,
    /// The on-disk value of each row that has changed since the last sync, or `None` if the row is not on disk.
    durable: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    synced: Applied,
    start: u64,
    /// The last log entry that the most recently installed snapshot covers.
    installed: Option<Position>,
    history: Option<History>,
    /// The number of syncs that succeed before one fails without effect, as in a power cut.
    fail_after: Option<u64>,
    syncs: u64,
    /// The room for temporary files.
    free: u64,
}

/// The recorded contents of the store after each sync and after each batch.
struct History {
    now: Box<dyn Fn() -> u64 + Send>,
    synced: Vec<(u64, Arc<Map>, Applied)>,
    committed: Vec<(u64, Arc<Map>)>,
}

impl SimRows {
    /// An empty disk.
    pub fn new() -> SimRows {
        SimRows::default()
    }

    /// Simulates a power cut, which loses all batches since the last sync. Returns a handle for the next boot, and
    /// the number of rows whose value was lost.
    pub fn crash(&self) -> (SimRows, usize) {
        let mut shared = self.lock();
        let Shared { rows, durable, .. } = &mut *shared;
        let rows = Arc::make_mut(rows);
        let mut lost = 0;
        for (key, value) in std::mem::take(durable) {
            let before = match &value {
                Some(value) => rows.insert(key, value.clone()),
                None => rows.remove(&key),
            };
            lost += usize::from(before.is_some() && before != value);
        }
        shared.start += 1;
        shared.applied = shared.synced.clone();
        shared.unsynced = 0;
        shared.fail_after = None;
        (SimRows { shared: self.shared.clone(), start: shared.start }, lost)
    }

    /// Starts recording the rows after every batch and every sync. `now` timestamps each sync and must never
    /// decrease.
    pub fn record_history(&self, now: impl Fn() -> u64 + Send + 'static) {
        let mut shared = self.lock();
        assert!(shared.durable.is_empty(), "a history begins with synced rows");
        let synced = vec![(0, shared.rows.clone(), shared.synced.clone())];
        shared.history = Some(History { now: Box::new(now), synced, committed: Vec::new() });
    }

    /// Returns the store as a power cut just before `moment` would have left it, that is, as of the last earlier
    /// sync. Returns `None` if no history was recorded.
    pub fn cut_before(&self, moment: u64) -> Option<SimRows> {
        let shared = self.lock();
        let synced = &shared.history.as_ref()?.synced;
        let (_, rows, applied) = synced.iter().rev().find(|(at, _, _)| *at == 0 || *at < moment)?;
        let (rows, applied, synced) = (rows.clone(), applied.clone(), applied.clone());
        let cut = Shared { rows, applied, synced, ..Shared::default() };
        Some(SimRows { shared: Arc::new(Mutex::new(cut)), start: 0 })
    }

    /// Returns the rows after each recorded batch, with the index of the batch's log entry.
    pub fn states(&self) -> Vec<(u64, SimView)> {
        let shared = self.lock();
        let committed = shared.history.iter().flat_map(|history| &history.committed);
        committed.map(|(index, rows)| (*index, SimView(rows.clone()))).collect()
    }

    /// The `n`-th sync from now on (0 is the next) fails and changes nothing on the disk.
    pub fn fail_sync(&self, n: u64) {
        self.lock().fail_after = Some(n);
    }

    /// Sets the room for temporary files. There is none at first.
    pub fn set_free(&self, bytes: u64) {
        self.lock().free = bytes;
    }

    /// How many syncs have succeeded.
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }
}

/// A view of simulated rows.
#[derive(Clone)]
pub struct SimView(Arc<Map>);

impl Rows for SimView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Rows::get(&*self.0, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.0.scan(from, to, backward, each)
    }
}

/// An iterator over a snapshot of simulated rows.
pub struct SimFrozen(std::collections::btree_map::IntoIter<Vec<u8>, Vec<u8>>);

impl Iterator for SimFrozen {
    type Item = Result<Row, RowsError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(Ok)
    }
}

/// A simulated snapshot that is being received from another replica.
#[derive(Default)]
pub struct SimStaged(Map);

impl Stage for SimStaged {
    fn put(&mut self, rows: Vec<Row>) -> Result<(), SyncError> {
        self.0.extend(rows);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), SyncError> {
        Ok(())
    }
}

/// A simulated temporary file.
#[derive(Default)]
struct SimScratch(Mutex<Vec<u8>>);

impl Scratch for SimScratch {
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut all = self.0.lock();
        all.resize(offset as usize, 0);
        all.extend_from_slice(bytes);
        Ok(())
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        io::Read::read_exact(&mut self.0.lock().get(offset as usize..).unwrap_or_default(), bytes)
    }
}

impl RowStore for SimRows {
    type View = SimView;
    type Frozen = SimFrozen;
    type Staged = SimStaged;

    fn view(&self) -> SimView {
        SimView(self.lock().rows.clone())
    }

    fn applied(&self) -> Applied {
        self.lock().applied.clone()
    }

    fn commit(&self, mut batch: Batch, applied: Applied) -> Result<(), RowsError> {
        let mut shared = self.lock();
        if shared.start != self.start {
            return Err(RowsError("the simulated machine is off".into()));
        }
        applied.add_to(&mut batch, &shared.applied);
        assert!(batch.is_sorted_by(|a, b| a.0 < b.0), "a batch has each key once, in order");
        shared.applied = applied;
        let mut bytes = 0;
        let Shared { rows, durable, .. } = &mut *shared;
        let rows = Arc::make_mut(rows);
        for (key, write) in batch {
            bytes += key.len() as u64;
            let before = match write {
                Write::Put(value) => {
                    bytes += value.len() as u64;
                    rows.insert(key.clone(), value)
                }
                Write::Delete => rows.remove(&key),
            };
            durable.entry(key).or_insert(before);
        }
        shared.unsynced += bytes;
        let Shared { rows, applied, history, .. } = &mut *shared;
        if let Some(history) = history {
            history.committed.push((applied.position.map_or(0, |at| at.index), rows.clone()));
        }
        Ok(())
    }

    fn sync(&self) -> Result<Applied, SyncError> {
        let mut shared = self.lock();
        if shared.start != self.start {
            return Err(SyncError::Off);
        }
        match &mut shared.fail_after {
            Some(0) => return Err(SyncError::Off),
            Some(left) => *left -= 1,
            None => {}
        }
        shared.durable.clear();
        shared.synced = shared.applied.clone();
        shared.unsynced = 0;
        shared.syncs += 1;
        let Shared { rows, synced, history, .. } = &mut *shared;
        if let Some(history) = history {
            let now = (history.now)();
            history.synced.push((now, rows.clone(), synced.clone()));
        }
        Ok(shared.applied.clone())
    }

    fn freeze(&self) -> Result<(Applied, SimFrozen), RowsError> {
        let shared = self.lock();
        let mut rows = Map::clone(&shared.rows);
        let rows = rows.split_off(&[1][..]);
        Ok((shared.applied.clone(), SimFrozen(rows.into_iter())))
    }

    fn stage(&self) -> Result<SimStaged, SyncError> {
        Ok(SimStaged::default())
    }

    fn install(&self, SimStaged(mut rows): SimStaged, applied: Applied) -> Result<(), SyncError> {
        let mut shared = self.lock();
        if shared.start != self.start {
            return Err(SyncError::Off);
        }
        let mut batch = Batch::new();
        applied.add_to(&mut batch, &Applied::default());
        rows.extend(batch.into_iter().filter_map(|(key, write)| match write {
            Write::Put(value) => Some((key, value)),
            Write::Delete => None,
        }));
        shared.installed = applied.position;
        shared.rows = Arc::new(rows);
        shared.durable.clear();
        (shared.applied, shared.synced) = (applied.clone(), applied);
        shared.unsynced = 0;
        Ok(())
    }

    fn installed(&self) -> Option<Position> {
        self.lock().installed
    }

    fn unsynced_bytes(&self) -> u64 {
        self.lock().unsynced
    }

    /// They are not counted.
    fn rows_read(&self) -> u64 {
        0
    }

    fn scratch(&self) -> io::Result<Box<dyn Scratch>> {
        Ok(Box::new(SimScratch::default()))
    }

    fn scratch_room(&self) -> ScratchRoom {
        ScratchRoom { free: self.lock().free, rows: 0 }
    }
}
