//! The thread that changes the directory: it appends fills, evicts segments and keeps part of the filesystem free.
//!
//! An entry is written before its index record, and both before the fill counts as stored, so a killed process loses only its
//! queue. A process appends only to segments that it has created, so two of them can use a directory at once.

mod scan;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use checksum::{block_crcs, content_crc};
use device::IoBuf;
use types::{BLOCK, VolumeId};

use self::scan::Known;
use crate::directory::{self, Directory, since_1970};
use crate::format::{DATA, INDEX, RECORD, Record, SegmentName, has_telling_crcs};
use crate::policy::Admission;
use crate::relay::Reply;
use crate::shared::{Fill, Job, Shared, State, Task};
use crate::{CacheError, WarmOutcome, reader};

/// How often the free space is measured, and how long fills are dropped after an error.
const UPKEEP_EVERY: Duration = Duration::from_secs(2);

/// The longest time between two scans of the directory. The first ones follow each other sooner, because the previous engine may
/// still have been writing.
const SCAN_EVERY_MAX: Duration = Duration::from_secs(64);

/// How long an error is reported if no write shows that it is over.
const ERROR_SHOWN: Duration = Duration::from_secs(300);

/// The most volumes that have a segment open for appending.
const OPEN_MAX: usize = 128;

struct Writer {
    shared: Arc<Shared>,
    directory: Arc<Directory>,
    open: HashMap<VolumeId, OpenSegment>,
    known: HashMap<SegmentName, Known>,
    last_number: u64,
    next_scan: Instant,
    scan_every: Duration,
}

struct OpenSegment {
    name: SegmentName,
    data: File,
    index: File,
    data_len: u64,
    index_len: u64,
}

/// The writer thread. It starts the readers too.
pub(crate) fn run(shared: Arc<Shared>) {
    let directory = Arc::new(Directory::enter(shared.config.dir.clone()));
    reader::start(&shared, &directory);
    let mut writer = Writer {
        shared,
        directory,
        open: HashMap::new(),
        known: HashMap::new(),
        last_number: 0,
        next_scan: Instant::now(),
        scan_every: UPKEEP_EVERY,
    };
    loop {
        writer.upkeep();
        let until = Instant::now() + UPKEEP_EVERY;
        while let Some((task, call)) = writer.next_job(until) {
            let reply = match task {
                Task::Fill(fill) => Reply::Warmed(writer.fill(&fill)),
                Task::Drop(volume) => {
                    let dropped = writer.scan().and_then(|()| writer.drop_segments(volume));
                    Reply::Dropped(dropped.map_err(CacheError::Disk))
                }
                Task::Clear(volume) => {
                    Reply::Dropped(writer.drop_segments(Some(volume)).map_err(CacheError::Disk))
                }
                Task::Verify => writer.verify(),
                Task::Barrier => Reply::Done,
            };
            writer.note_progress();
            if let Some(call) = call {
                writer.shared.relay.reply(call, reply);
            }
        }
        if writer.shared.state.lock().is_closed {
            return writer.save_use();
        }
    }
}

impl Writer {
    /// Waits for a job. Returns `None` once the time has come, or the cache is closed.
    fn next_job(&self, until: Instant) -> Option<Job> {
        let mut state = self.shared.state.lock();
        state.busy_since = None;
        self.shared.has_jobs.wait_while_until(
            &mut state,
            |state| state.jobs.is_empty() && !state.is_closed,
            until,
        );
        let now = Instant::now();
        state.busy_since = Some(now);
        if now >= until || state.is_closed { None } else { state.jobs.pop_front() }
    }

    /// Shows that a long job is making progress.
    fn note_progress(&self) {
        self.shared.state.lock().busy_since = Some(Instant::now());
        self.shared.relay.note_progress();
    }

    fn upkeep(&mut self) {
        self.directory.close_files();
        self.save_use();
        self.shared.state.lock().paused = None;
        if let Err(error) = self.scan_and_shrink() {
            self.failed(&error);
        }
        let State { policy, counters, is_loading, error, .. } = &mut *self.shared.state.lock();
        counters.retain(|volume, _| policy.bytes_of(*volume).is_some());
        error.take_if(|(_, at)| at.elapsed() > ERROR_SHOWN);
        *is_loading = false;
    }

    fn scan_and_shrink(&mut self) -> io::Result<()> {
        if Instant::now() >= self.next_scan || self.seems_emptied() {
            self.scan()?;
            self.next_scan = Instant::now() + self.scan_every;
            self.scan_every = (2 * self.scan_every).min(SCAN_EVERY_MAX);
        }
        let (space, config) = (self.directory.prepare()?, &self.shared.config);
        let mut state = self.shared.state.lock();
        let allowed = space.map_or(u64::MAX, |space| {
            let kept_free = space.total / 100 * u64::from(config.free_percent);
            state.policy.bytes().saturating_add(space.available).saturating_sub(kept_free)
        });
        let limit = config.size.min(allowed);
        // Stay a little below what the filesystem allows, so that small changes of its free space evict nothing.
        state.policy.capacity = config.size.min(allowed - allowed / 64);
        drop(state);
        self.shrink(limit)
    }

    /// Deletes expired segments, and others until `limit` bytes are left and the index fits its memory.
    fn shrink(&mut self, limit: u64) -> io::Result<()> {
        loop {
            let surplus = self.shared.state.lock().policy.surplus(limit, self.shared.now());
            let Some(name) = surplus else { return Ok(()) };
            self.delete(name)?;
        }
    }

    fn save_use(&self) {
        let used = self.shared.state.lock().policy.take_used();
        for (name, at) in used {
            // Without the time, the segment only looks older after a restart.
            let _ = self.directory.set_used(name, at);
            self.note_progress();
        }
    }

    /// Records an error of the disk, and pauses fills.
    fn failed(&self, error: &io::Error) -> WarmOutcome {
        let mut state = self.shared.state.lock();
        // Another program has filled the filesystem since the last upkeep. That is no fault of the disk.
        if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            state.policy.capacity = state.policy.capacity.min(state.policy.bytes());
            return *state.paused.insert(WarmOutcome::NoRoom);
        }
        if state.error.replace((error.to_string(), Instant::now())).is_none() {
            self.shared
                .relay
                .warn(format!("cannot write to the cache: {error}; reads continue without new entries"));
        }
        *state.paused.insert(WarmOutcome::Unavailable)
    }

    /// Removes a segment from the index, and returns its bytes.
    fn forget(&mut self, name: SegmentName) -> u64 {
        self.known.remove(&name);
        self.open.retain(|_, open| open.name != name);
        self.shared.state.lock().policy.remove(name)
    }

    fn delete(&mut self, name: SegmentName) -> io::Result<u64> {
        self.note_progress();
        let bytes = self.forget(name);
        self.directory.delete(name).map(|()| bytes)
    }

    fn drop_segments(&mut self, volume: Option<VolumeId>) -> io::Result<u64> {
        let mut names: Vec<_> = self.shared.state.lock().policy.segments().collect();
        names.retain(|name| volume.is_none_or(|volume| name.volume == volume));
        names.into_iter().map(|name| self.delete(name)).sum()
    }

    fn fill(&mut self, fill: &Fill) -> WarmOutcome {
        let paused = self.shared.state.lock().paused;
        let outcome = match paused {
            Some(outcome) => outcome,
            None => self.store(fill).unwrap_or_else(|error| self.failed(&error)),
        };
        let mut state = self.shared.state.lock();
        state.fills.remove(&fill.key.id);
        state.fill_bytes -= fill.key.cost();
        if state.paused.is_some() {
            state.count(fill.volume, |stats| stats.dropped_fills += 1);
        }
        outcome
    }

    fn store(&mut self, fill: &Fill) -> io::Result<WarmOutcome> {
        let Fill { volume, key, bytes, warming_since } = fill;
        let crcs = block_crcs(bytes);
        if content_crc(&crcs) != key.content_crc {
            self.shared.state.lock().count(*volume, |stats| stats.rejected += 1);
            return Ok(WarmOutcome::Unavailable);
        }
        loop {
            let mut state = self.shared.state.lock();
            if let Some(at) = state.policy.find(key) {
                match warming_since {
                    Some(_) => state.policy.mark_warmed(at.segment, self.shared.now()),
                    None => state.policy.mark_used(at.segment.number, self.shared.now()),
                }
                return Ok(WarmOutcome::Stored);
            }
            let admission = state.policy.admission(*volume, key, *warming_since);
            drop(state);
            match admission {
                Admission::Fits => return self.append(fill, crcs).map(|()| WarmOutcome::Stored),
                Admission::Evict(name) => self.delete(name)?,
                Admission::Refused => return Ok(WarmOutcome::NoRoom),
            };
        }
    }

    /// After an error the segment stays closed, so nothing follows a torn record.
    fn append(&mut self, fill: &Fill, crcs: Vec<u32>) -> io::Result<()> {
        let Fill { volume, key, bytes, .. } = fill;
        let has_room = |open: &OpenSegment| self.shared.state.lock().policy.can_append(open.name, key);
        let mut open = match self.open.remove(volume).filter(has_room) {
            Some(open) => open,
            None => self.create(*volume)?,
        };
        let table: Vec<u8> =
            crcs.iter().filter(|_| key.has_table()).flat_map(|crc| crc.to_le_bytes()).collect();
        let record = Record { key: *key, block: (open.data_len / BLOCK) as u16 };
        let mut written = directory::write(&open.data, [bytes, &IoBuf::from_bytes(&table)], open.data_len);
        // Without a record, an entry lasts only as long as this process, in which its ID cannot name other bytes.
        if written.is_ok() && has_telling_crcs(bytes, &crcs) {
            let encoded = record.encode(&self.shared.config.cluster, open.name);
            written = open.index.write_all_at(&encoded, open.index_len);
            open.index_len += RECORD as u64;
        }
        if let Err(error) = written {
            if open.data_len == 0 {
                self.delete(open.name)?;
            } else {
                open.data.set_len(open.data_len)?;
            }
            return Err(error);
        }
        open.data_len += key.cost();
        let mut state = self.shared.state.lock();
        state.policy.extend(open.name, open.data_len, &[record], self.shared.now());
        if fill.warming_since.is_some() {
            state.policy.mark_warmed(open.name, self.shared.now());
        }
        state.policy.keep_table(key, crcs.into());
        state.error = None;
        drop(state);
        self.open.insert(*volume, open);
        Ok(())
    }

    fn create(&mut self, volume: VolumeId) -> io::Result<OpenSegment> {
        if self.open.len() >= OPEN_MAX {
            let oldest = self.open.values().map(|open| open.name).min();
            self.open.retain(|_, open| Some(open.name) != oldest);
        }
        // The directory may have been deleted to empty the cache.
        self.directory.prepare()?;
        self.last_number = (since_1970(SystemTime::now()).as_micros() as u64).max(self.last_number + 1);
        let name = SegmentName { number: self.last_number, volume };
        let index = self.directory.create(name, INDEX)?;
        let data = self.directory.create(name, DATA).inspect_err(|_| drop(self.directory.delete(name)))?;
        self.known.insert(name, Known::Own);
        Ok(OpenSegment { name, data, index, data_len: 0, index_len: 0 })
    }
}
