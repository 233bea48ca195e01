//! The threads that read and verify entries, and the rules for bypassing a slow disk.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use checksum::{block_crcs, content_crc};
use device::{Bytes, IoBuf};
use parking_lot::{Condvar, Mutex};
use types::{BLOCK, VolumeId};

use crate::directory::Directory;
use crate::format::Key;
use crate::policy::{Location, Table};
use crate::relay::{CallId, Reply};
use crate::shared::Shared;

/// A read that takes longer than this goes elsewhere.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// After such a read has ended, the disk is bypassed for this long. Otherwise a disk that is always slow would delay most reads.
const REST: Duration = Duration::from_secs(5);

/// The most reads on the disk at once, each on a thread. Further reads queue, as long as none has waited for [`QUEUED_MAX`].
const THREADS_MAX: usize = 32;
const QUEUED_MAX: Duration = Duration::from_millis(100);

pub(crate) struct Read {
    pub(crate) volume: VolumeId,
    pub(crate) key: Key,
    pub(crate) at: Location,
    pub(crate) range: Range<u32>,
    pub(crate) table: Option<Table>,
}

#[derive(Default)]
pub(crate) struct Reads {
    state: Mutex<State>,
    has_reads: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<(CallId, Read)>,
    /// When each queued or running read began.
    began: BTreeMap<CallId, Instant>,
    rests_until: Option<Instant>,
    threads: usize,
    idle: usize,
    is_closed: bool,
}

impl State {
    fn longest_wait(&self) -> Duration {
        self.began.first_key_value().map_or(Duration::ZERO, |(_, began)| began.elapsed())
    }

    fn is_stalled(&self) -> bool {
        self.longest_wait() >= TIMEOUT || self.rests_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Reads {
    pub(crate) fn is_stalled(&self) -> bool {
        self.state.lock().is_stalled()
    }

    /// Whether a new read should go elsewhere.
    pub(crate) fn is_overloaded(&self) -> bool {
        let state = self.state.lock();
        state.is_stalled() || (state.began.len() >= THREADS_MAX && state.longest_wait() >= QUEUED_MAX)
    }

    pub(crate) fn submit(&self, call: CallId, read: Read, began: Instant) {
        let mut state = self.state.lock();
        state.began.insert(call, began);
        state.queue.push_back((call, read));
        drop(state);
        self.has_reads.notify_one();
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.has_reads.notify_all();
    }

    /// Waits for a read. Also returns whether no thread is left for the one after it.
    fn next(&self) -> Option<(CallId, Read, bool)> {
        let mut state = self.state.lock();
        while !state.is_closed {
            if let Some((call, read)) = state.queue.pop_front() {
                state.idle -= 1;
                return Some((call, read, state.idle == 0));
            }
            self.has_reads.wait(&mut state);
        }
        None
    }

    /// Returns whether this read has made the disk count as slow.
    fn end(&self, call: CallId) -> bool {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.idle += 1;
        let is_late = state.began.remove(&call).is_some_and(|began| now - began >= TIMEOUT);
        is_late && state.rests_until.replace(now + REST).is_none_or(|until| until <= now)
    }
}

/// Starts one more reader, if the limit allows. The caller is an I/O thread, whose file table the reader shares.
pub(crate) fn start(shared: &Arc<Shared>, directory: &Arc<Directory>) {
    let mut state = shared.reads.state.lock();
    if state.threads < THREADS_MAX {
        (state.threads, state.idle) = (state.threads + 1, state.idle + 1);
        drop(state);
        let (own, directory) = (Arc::clone(shared), Arc::clone(directory));
        if std::thread::Builder::new().name("cache-read".into()).spawn(move || run(&own, &directory)).is_err()
        {
            let mut state = shared.reads.state.lock();
            (state.threads, state.idle) = (state.threads - 1, state.idle - 1);
        }
    }
}

fn run(shared: &Arc<Shared>, directory: &Arc<Directory>) {
    while let Some((call, mut read, is_last)) = shared.reads.next() {
        if is_last {
            start(shared, directory);
        }
        let had_table = read.table.is_some();
        let result = read.verified(directory);
        if let Err(error) = &result {
            let mut state = shared.state.lock();
            state.policy.reject(&read.key, read.at);
            // A segment that was evicted a moment ago is no fault.
            if error.kind() != ErrorKind::NotFound {
                state.count(read.volume, |stats| stats.rejected += 1);
            }
        } else if let Some(table) = read.table.filter(|_| !had_table) {
            shared.state.lock().policy.keep_table(&read.key, table);
        }
        if shared.reads.end(call) {
            shared
                .relay
                .warn("a read from the cache disk took more than 1 s; bypassing the cache for 5 s".into());
        }
        shared.relay.reply(call, Reply::Read(result.ok()));
    }
}

impl Read {
    /// Reads the blocks of the range. The key vouches for the CRC table, and the table for each block. A whole entry needs no
    /// table, because its blocks give it.
    fn verified(&mut self, directory: &Directory) -> io::Result<Bytes> {
        let Read { key, at, range, .. } = &*self;
        let check =
            |is_valid: bool| if is_valid { Ok(()) } else { Err(io::Error::from(ErrorKind::InvalidData)) };
        let read = |blocks: &Range<u64>| {
            let mut buffer = IoBuf::for_overwrite(((blocks.end - blocks.start) * BLOCK) as usize);
            let offset = (u64::from(at.block) + blocks.start) * BLOCK;
            directory.read(at.segment, &mut buffer, offset).map(|()| buffer)
        };
        let all = 0..key.blocks();
        let needed = u64::from(range.start) / BLOCK..u64::from(range.end).div_ceil(BLOCK);
        let blocks = if key.has_table() { needed } else { all.clone() };
        let buffer = read(&blocks)?;
        let (crcs, mut new_table) = (block_crcs(&buffer), None);
        if blocks == all {
            check(content_crc(&crcs) == key.content_crc)?;
        } else {
            let table = match &self.table {
                Some(table) => table,
                None => {
                    let block = read(&(all.end..all.end + 1))?;
                    let crcs = block.as_chunks().0.iter().take(all.end as usize);
                    let table: Table = crcs.map(|crc| u32::from_le_bytes(*crc)).collect();
                    check(content_crc(&table) == key.content_crc)?;
                    &*new_table.insert(table)
                }
            };
            check(table.get(blocks.start as usize..blocks.end as usize) == Some(&crcs[..]))?;
        }
        let start = range.start as usize - (blocks.start * BLOCK) as usize;
        let bytes = part_of(&buffer, start..start + range.len()).ok_or(ErrorKind::InvalidData)?;
        self.table = new_table.or(self.table.take());
        Ok(bytes)
    }
}

/// A range of a buffer. It is copied only if it would keep much more memory than it has bytes.
pub(crate) fn part_of(buffer: &IoBuf, range: Range<usize>) -> Option<Bytes> {
    match buffer.len() > range.len() + 2 * BLOCK as usize {
        true => buffer.get(range).map(Bytes::copy_from_slice),
        false => buffer.slice(range),
    }
}
