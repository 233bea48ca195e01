//! The latest batches of a replica, which the main leader polls for the bucket sync, and the bytes of that call.
//!
//! A ring records nothing until it is polled, and stops when polls have ceased. So it costs no memory without a bucket, or without
//! further servers. Equal logs give equal batches, so any replica of a partition can continue where another has stopped.
//! docs/FORMATS/cluster-protocol.md has the bytes.

use std::collections::VecDeque;

use namespace::{Batch, NAMESPACE_TABLE, Write};
use parking_lot::Mutex;
use rpc::{Refused, RefusedCode};

use crate::Replica;

/// The most memory that the records of a ring take.
const CAPACITY: usize = 32 << 20;

/// A ring stops recording after so many times its capacity without a poll.
const UNPOLLED_MAX: usize = 4;

/// The memory that a record takes in addition to its bytes.
const RECORD_OVERHEAD: usize = 48;

/// The most bytes of records in a reply.
pub(super) const REPLY_MAX: u32 = 1 << 20;

/// A request for records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Poll {
    /// The first log entry that is wanted. The ring drops the earlier ones.
    pub(super) from: u64,
    /// The bytes of that entry's record that have arrived already.
    pub(super) skip: u32,
    /// The most bytes to return.
    pub(super) max: u32,
}

impl Poll {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [&self.from.to_le_bytes()[..], &self.skip.to_le_bytes()[..], &self.max.to_le_bytes()[..]].concat()
    }

    fn parse(mut bytes: &[u8]) -> Option<Poll> {
        let from = take_u64(&mut bytes)?;
        let (skip, max) = (take_u32(&mut bytes)?, take_u32(&mut bytes)?);
        bytes.is_empty().then_some(Poll { from, skip, max })
    }
}

/// The reply to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Polled {
    /// The first entry that the ring has, or will record.
    pub(super) first: u64,
    /// The next entry that the replica will apply.
    pub(super) end: u64,
    /// Empty unless the ring has the wanted entry. The last record may be incomplete.
    pub(super) records: Vec<u8>,
}

impl Polled {
    pub(super) fn parse(mut bytes: &[u8]) -> Option<Polled> {
        let (first, end) = (take_u64(&mut bytes)?, take_u64(&mut bytes)?);
        Some(Polled { first, end, records: bytes.to_vec() })
    }
}

/// See the module.
pub(crate) struct Ring {
    capacity: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Those of the entries just before `end`.
    records: VecDeque<Vec<u8>>,
    end: u64,
    bytes: usize,
    /// The bytes that were recorded since the last poll; `None` while nothing is recorded.
    unpolled: Option<usize>,
}

impl State {
    fn first(&self) -> u64 {
        self.end - self.records.len() as u64
    }

    fn drop_first(&mut self) {
        self.bytes -= self.records.pop_front().map_or(0, |record| RECORD_OVERHEAD + record.len());
    }

    fn restart_at(&mut self, end: u64) {
        (self.records, self.bytes, self.end) = (VecDeque::new(), 0, end);
    }
}

impl Default for Ring {
    fn default() -> Ring {
        Ring::with_capacity(CAPACITY)
    }
}

impl Ring {
    pub(super) fn with_capacity(capacity: usize) -> Ring {
        Ring { capacity, state: Mutex::default() }
    }

    /// Takes the batch of a log entry, before it becomes visible.
    pub(crate) fn record(&self, index: u64, batch: &Batch) {
        let mut state = self.state.lock();
        state.unpolled.take_if(|unpolled| *unpolled > UNPOLLED_MAX * self.capacity);
        let Some(unpolled) = state.unpolled else { return state.restart_at(index + 1) };
        if index != state.end {
            // A snapshot has replaced the entries between them.
            state.restart_at(index);
        }
        let record = encode(batch);
        let bytes = RECORD_OVERHEAD + record.len();
        state.records.push_back(record);
        state.bytes += bytes;
        (state.end, state.unpolled) = (index + 1, Some(unpolled + bytes));
        while state.bytes > self.capacity {
            state.drop_first();
        }
    }

    /// Answers a [`Poll`]; `None` if it is malformed. The rows of entry `visible` were visible before this call.
    pub(crate) fn answer(&self, poll: &[u8], visible: u64) -> Option<Vec<u8>> {
        let Poll { from, skip, max } = Poll::parse(poll)?;
        let mut state = self.state.lock();
        state.unpolled = Some(0);
        if state.end <= visible {
            // The ring has not seen that entry: it came with a snapshot, or before the start.
            state.restart_at(visible + 1);
        }
        while state.first() < from.min(state.end) {
            state.drop_first();
        }
        let mut reply = [state.first().to_le_bytes(), state.end.to_le_bytes()].concat();
        let (mut skip, mut room) = (skip as usize, max.min(REPLY_MAX) as usize);
        if state.first() == from {
            for record in &state.records {
                let rest = record.get(std::mem::take(&mut skip)..)?;
                let part = &rest[..rest.len().min(room)];
                reply.extend_from_slice(part);
                room -= part.len();
                if room == 0 {
                    break;
                }
            }
        }
        Some(reply)
    }
}

/// Answers the call Batches. `replica` is this process's replica of the partition, whether or not it leads.
pub(super) fn answer(replica: Option<&Replica>, poll: &[u8]) -> Result<Vec<u8>, Refused> {
    let refused = |code, why: &str| Refused { code, why: why.into() };
    let replica = replica.ok_or_else(|| refused(RefusedCode::Busy, "the replica is not open"))?;
    replica.batches(poll).ok_or_else(|| refused(RefusedCode::Malformed, "the poll for batches is malformed"))
}

/// The bucket has only the rows of the namespace.
fn encode(batch: &Batch) -> Vec<u8> {
    let rows = || batch.iter().filter(|(key, _)| key.first() == Some(&NAMESPACE_TABLE));
    let size = |(key, write): &(Vec<u8>, Write)| match write {
        Write::Put(value) => 8 + key.len() + value.len(),
        Write::Delete => 8 + key.len(),
    };
    let length: usize = rows().map(size).sum();
    let mut record = Vec::with_capacity(4 + length);
    record.extend((length as u32).to_le_bytes());
    for (key, write) in rows() {
        record.extend((key.len() as u32).to_le_bytes());
        record.extend_from_slice(key);
        match write {
            Write::Put(value) => {
                record.extend((value.len() as u32 + 1).to_le_bytes());
                record.extend_from_slice(value);
            }
            Write::Delete => record.extend(0_u32.to_le_bytes()),
        }
    }
    record
}

/// Removes the complete records from `bytes`, and returns their batches; `None` if one is malformed.
pub(super) fn take_batches(bytes: &mut Vec<u8>) -> Option<Vec<Batch>> {
    let (mut batches, mut used) = (Vec::new(), 0);
    while let Some(mut rows) = take_counted(&mut &bytes[used..]) {
        used += 4 + rows.len();
        let mut batch = Batch::new();
        while !rows.is_empty() {
            let key = take_counted(&mut rows)?.to_vec();
            let write = match take_u32(&mut rows)?.checked_sub(1) {
                Some(length) => Write::Put(rows.split_off(..length as usize)?.to_vec()),
                None => Write::Delete,
            };
            batch.push((key, write));
        }
        batches.push(batch);
    }
    bytes.drain(..used);
    Some(batches)
}

fn take_counted<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_u32(bytes)?;
    bytes.split_off(..length as usize)
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?))
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.split_off(..8)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use namespace::{Batch, NAMESPACE_TABLE, Write};

    use super::{Poll, Polled, REPLY_MAX, Ring, take_batches};

    fn batch(index: u64) -> Batch {
        let put = Write::Put(vec![index as u8; index as usize % 3]);
        vec![(vec![NAMESPACE_TABLE, 1], put), (vec![NAMESPACE_TABLE, 2], Write::Delete)]
    }

    fn poll(ring: &Ring, from: u64, visible: u64) -> (u64, u64, Vec<Batch>) {
        let reply = ring.answer(&Poll { from, skip: 0, max: REPLY_MAX }.to_bytes(), visible);
        let mut polled = Polled::parse(&reply.expect("a reply")).expect("a head");
        (polled.first, polled.end, take_batches(&mut polled.records).expect("records"))
    }

    #[test]
    fn a_reply_has_its_documented_bytes() {
        let (ring, table) = (Ring::default(), NAMESPACE_TABLE);
        poll(&ring, 0, 0);
        ring.record(1, &batch(1));
        let reply = ring.answer(&[1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 23, 0, 0, 0], 1).expect("a reply");
        assert_eq!(reply[..16], [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(
            reply[16..],
            [0, 0, 0, 2, 0, 0, 0, table, 1, 2, 0, 0, 0, 1, 2, 0, 0, 0, table, 2, 0, 0, 0]
        );
        assert_eq!(ring.answer(b"short", 1), None);
        assert_eq!(ring.answer(&Poll { from: 1, skip: 99, max: 1 }.to_bytes(), 1), None);
        assert_eq!(take_batches(&mut vec![2, 0, 0, 0, 9, 9]), None);
    }

    #[test]
    fn a_ring_records_only_while_it_is_polled_and_stays_within_its_capacity() {
        let ring = Ring::with_capacity(1_000);
        (1..=5).for_each(|index| ring.record(index, &batch(index)));
        assert_eq!(poll(&ring, 5, 5), (6, 6, vec![]), "nobody had asked");
        (6..=8).for_each(|index| ring.record(index, &batch(index)));
        assert_eq!(poll(&ring, 7, 8), (7, 9, vec![batch(7), batch(8)]));

        (9..=30).for_each(|index| ring.record(index, &batch(index)));
        assert_eq!(poll(&ring, 9, 30), (18, 31, vec![]), "it has overflowed");
        (31..=99).for_each(|index| ring.record(index, &batch(index)));
        assert_eq!(poll(&ring, 99, 99), (100, 100, vec![]), "the polls had ceased");
    }

    #[test]
    fn the_entries_of_a_snapshot_are_a_gap() {
        let ring = Ring::default();
        poll(&ring, 0, 0);
        ring.record(1, &batch(1));
        assert_eq!(poll(&ring, 2, 10), (11, 11, vec![]));
        ring.record(11, &batch(11));
        ring.record(20, &batch(20));
        assert_eq!(poll(&ring, 11, 20), (20, 21, vec![]));
        assert_eq!(poll(&ring, 20, 20), (20, 21, vec![batch(20)]));
    }
}
