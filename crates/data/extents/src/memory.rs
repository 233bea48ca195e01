//! Test doubles: an in-memory fragment store with the semantics of a disk except persistence, and placement
//! groups that a test can change.

use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoError, IoVec};
use heat::Temperature;
use parking_lot::Mutex;
use store::{
    Checked, DeleteError, DigestRequest, Digests, DiskId, FragmentInfo, FragmentStore, GroupUsage, ListError,
    Put, PutAck, PutError, ReadError, Space, StoreFuture, Verified,
};
use tokio::sync::watch;
use types::{BLOCK, BlockSet, Epoch, Errno, FragmentId, GroupId};

use crate::placement::{BadCopy, Group, Placement};

/// How many bytes a growing store adds to its capacity in each step.
const STEP: u64 = 1 << 20;

/// An in-memory fragment store with a fixed or growing capacity, and injectable faults.
#[derive(Debug)]
pub struct MemoryStore {
    state: Mutex<State>,
}

#[derive(Clone, Debug)]
struct State {
    capacity: u64,
    /// The maximum capacity, and how many more bytes the store can still grow by.
    total: u64,
    left: u64,
    used: u64,
    shortfall: u64,
    broken: bool,
    hung: bool,
    quarantined: bool,
    rebuilt: bool,
    has_unread_headers: bool,
    /// The error that all reads return, if any.
    unread: Option<IoError>,
    before_reads: Option<Hook>,
    before_puts: Option<Hook>,
    /// The length of the longest fragment that the store accepts.
    longest: u32,
    /// Calls of `grown_space`.
    measurements: usize,
    fragments: BTreeMap<FragmentId, Fragment>,
    epochs: BTreeMap<GroupId, Epoch>,
    /// The temperature reported for every fragment.
    temperature: Temperature,
}

#[derive(Clone)]
struct Hook(Arc<dyn Fn(u64) -> StoreFuture<()> + Send + Sync>);

impl std::fmt::Debug for Hook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hook")
    }
}

#[derive(Clone, Debug)]
struct Fragment {
    epoch: Epoch,
    content_crc: u32,
    block_crcs: Vec<u32>,
    stored: Vec<u8>,
    has_gaps: bool,
    /// The blocks that lie on bad sectors.
    unreadable: BlockSet,
}

/// Returns the capacity that a fragment uses: a header block, plus its data rounded up to whole blocks.
fn footprint(stored_len: u64) -> u64 {
    BLOCK + stored_len.next_multiple_of(BLOCK)
}

impl MemoryStore {
    /// Creates an empty store of `capacity` bytes. Each fragment uses a header block, plus its data rounded
    /// up to whole blocks.
    pub fn new(capacity: u64) -> MemoryStore {
        MemoryStore::growing(capacity, capacity)
    }

    /// Pretends that other volumes use so many bytes of the store.
    pub fn set_used_by_others(&self, bytes: u64) {
        let mut state = self.state.lock();
        (state.capacity, state.left) = (state.total - bytes, 0);
    }

    /// Gives all fragments this temperature.
    pub fn set_temperature(&self, temperature: Temperature) {
        self.state.lock().temperature = temperature;
    }

    /// Creates an empty store of `capacity` bytes that can grow to `total` bytes.
    pub fn growing(capacity: u64, total: u64) -> MemoryStore {
        let (fragments, epochs) = (BTreeMap::new(), BTreeMap::new());
        MemoryStore {
            state: Mutex::new(State {
                capacity,
                total,
                left: total - capacity,
                temperature: Temperature::Warm,
                used: 0,
                shortfall: 0,
                broken: false,
                hung: false,
                quarantined: false,
                rebuilt: false,
                has_unread_headers: false,
                unread: None,
                before_reads: None,
                before_puts: None,
                longest: u32::MAX,
                measurements: 0,
                fragments,
                epochs,
            }),
        }
    }

    /// Another store with the same fragments and fences, like a snapshot of a disk.
    pub fn duplicate(&self) -> MemoryStore {
        MemoryStore { state: Mutex::new(self.state.lock().clone()) }
    }

    /// Sets whether every operation fails with [`IoError::Gone`].
    pub fn set_broken(&self, broken: bool) {
        self.state.lock().broken = broken;
    }

    /// Sets whether the store acts like a hung disk: every operation fails, but the store reports that it may
    /// recover.
    pub fn set_hung(&self, hung: bool) {
        self.state.lock().hung = hung;
    }

    /// Makes the store count as failed although it answers, like a disk after a hang.
    pub fn quarantine(&self) {
        self.state.lock().quarantined = true;
    }

    /// Loses the fences, like a disk whose index was rebuilt.
    pub fn rebuild_index(&self) {
        let mut state = self.state.lock();
        state.epochs.clear();
        state.rebuilt = true;
    }

    /// Sets [`FragmentStore::has_unread_headers`].
    pub fn set_unread_headers(&self, has_some: bool) {
        self.state.lock().has_unread_headers = has_some;
    }

    /// Makes all reads fail with this error, or succeed again with `None`. [`IoError::Gone`] simulates an
    /// unreachable disk.
    pub fn fail_reads(&self, with: Option<IoError>) {
        self.state.lock().unread = with;
    }

    /// From now on each call that reads passes its number of bytes to `hook`, and answers when the hook's future resolves.
    pub fn before_reads(&self, hook: impl Fn(u64) -> StoreFuture<()> + Send + Sync + 'static) {
        self.state.lock().before_reads = Some(Hook(Arc::new(hook)));
    }

    /// As [`MemoryStore::before_reads`], for puts.
    pub fn before_puts(&self, hook: impl Fn(u64) -> StoreFuture<()> + Send + Sync + 'static) {
        self.state.lock().before_puts = Some(Hook(Arc::new(hook)));
    }

    fn after_hook<T: Send + 'static>(
        &self,
        hook: fn(&State) -> &Option<Hook>,
        bytes: usize,
        answer: StoreFuture<T>,
    ) -> StoreFuture<T> {
        let Some(Hook(hook)) = hook(&self.state.lock()).clone() else { return answer };
        let delay = hook(bytes as u64);
        Box::pin(async move {
            delay.await;
            answer.await
        })
    }

    /// Simulates fragmentation: puts of fragments longer than `bytes` fail for lack of space.
    pub fn set_longest(&self, bytes: u32) {
        self.state.lock().longest = bytes;
    }

    /// Simulates a filesystem that lacks `bytes` of the share that must stay free, so that the store cannot grow.
    pub fn set_shortfall(&self, bytes: u64) {
        let mut state = self.state.lock();
        (state.shortfall, state.left) = (bytes, 0);
    }

    /// Simulates other files filling the filesystem, so that the store can grow by at most `bytes` more.
    pub fn leave(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.left = state.left.min(bytes);
    }

    /// Flips one bit of a stored byte, as rot does: reads of its block fail from now on.
    ///
    /// # Panics
    /// If there is no such fragment or byte.
    pub fn rot(&self, id: FragmentId, at: usize) {
        self.state.lock().fragments.get_mut(&id).expect("a fragment to damage").stored[at] ^= 1;
    }

    /// Makes reads of these blocks of a fragment fail, as bad sectors do, and those of its other blocks succeed. Does nothing if
    /// there is no such fragment.
    pub fn set_unreadable(&self, id: FragmentId, blocks: BlockSet) {
        self.state.lock().fragments.entry(id).and_modify(|fragment| fragment.unreadable = blocks);
    }

    /// The blocks of a fragment that match their checksums, whether or not they can be read now.
    pub fn intact_blocks(&self, id: FragmentId) -> BlockSet {
        let state = self.state.lock();
        let Some(fragment) = state.fragments.get(&id) else { return BlockSet::EMPTY };
        let crcs = (0..).zip(block_crcs(&fragment.stored).into_iter().zip(&fragment.block_crcs));
        crcs.filter(|(_, (actual, expected))| actual == *expected).map(|(block, _)| block).collect()
    }

    /// Returns how many times `grown_space` was called.
    pub fn measurements(&self) -> usize {
        self.state.lock().measurements
    }

    /// Returns the number of stored fragments.
    pub fn fragments(&self) -> usize {
        self.state.lock().fragments.len()
    }

    fn with<T, E>(&self, work: impl FnOnce(&mut State) -> Result<T, E>) -> StoreFuture<Result<T, E>>
    where
        T: Send + 'static,
        E: From<IoError> + Send + 'static,
    {
        let mut state = self.state.lock();
        let answer = if state.broken || state.hung { Err(E::from(IoError::Gone)) } else { work(&mut state) };
        Box::pin(ready(answer))
    }
}

impl State {
    fn put(&mut self, put: Put, data: &[IoBuf], replaces: bool) -> Result<PutAck, PutError> {
        let len = put.stored_len as usize;
        let mut stored = data.iter().map(|buf| &buf[..]).collect::<Vec<_>>().concat();
        let fits = (1..=(1 << 20) + BLOCK as usize).contains(&len)
            && len <= stored.len()
            && put.block_crcs.len() == BlockSet::count(put.stored_len) as usize
            && content_crc(&put.block_crcs) == put.content_crc;
        stored.truncate(len);
        let gaps =
            put.verify(&[IoBuf::from_bytes(&stored)]).filter(|gaps| fits && (replaces || gaps.is_empty()));
        let gaps = gaps.ok_or(PutError::Damaged(put.id))?;
        let current = self.epochs.get(&put.id.group).copied().unwrap_or_default();
        if put.epoch < current {
            return Err(PutError::StaleEpoch { sent: put.epoch, current });
        }
        let old = self.fragments.get(&put.id);
        if let Some(there) = old.filter(|there| !replaces && !there.has_gaps) {
            let same = there.content_crc == put.content_crc && there.stored.len() == len;
            return if same { Ok(PutAck::AlreadyHave) } else { Err(PutError::Conflict(put.id)) };
        }
        let read = |block: u32| self.read(put.id, block * BLOCK as u32..block * BLOCK as u32 + 1);
        if !gaps.is_empty() && gaps.iter().any(|block| matches!(read(block), Ok(_) | Err(ReadError::Io(_)))) {
            return Err(PutError::Conflict(put.id));
        }
        let others = self.used - old.map_or(0, |old| footprint(old.stored.len() as u64));
        let needs = footprint(len as u64);
        if needs > self.capacity - others || put.stored_len > self.longest {
            return Err(PutError::NoSpace(put.stored_len));
        }
        self.used = others + needs;
        let Put { id, epoch, block_crcs, content_crc, .. } = put;
        let (has_gaps, unreadable) = (!gaps.is_empty(), BlockSet::EMPTY);
        self.fragments.insert(id, Fragment { epoch, content_crc, block_crcs, stored, has_gaps, unreadable });
        Ok(PutAck::Stored)
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> Result<Verified, ReadError> {
        if let Some(error) = &self.unread {
            return Err(error.clone().into());
        }
        let fragment = self.fragments.get(&id).ok_or(ReadError::NotFound(id))?;
        let (start, end) = (range.start as usize, range.end as usize);
        if start > end || end > fragment.stored.len() {
            return Err(ReadError::OutOfRange(id));
        }
        let first = start / BLOCK as usize;
        let from = first * BLOCK as usize;
        let to = end.next_multiple_of(BLOCK as usize).min(fragment.stored.len()).max(from);
        let bytes = &fragment.stored[from..to];
        let mut blocks = first as u32..BlockSet::count(to as u32);
        if !fragment.unreadable.is_empty() && blocks.any(|block| fragment.unreadable.contains(block)) {
            let (at, len) = (from as u64, bytes.len() as u64);
            return Err(IoError::Failed { op: "read", at, len, errno: Errno::EIO }.into());
        }
        for (at, crc) in block_crcs(bytes).into_iter().enumerate() {
            if fragment.block_crcs[first + at] != crc {
                let block = (first + at) as u32 + 1;
                return Err(ReadError::Damaged { id, block, at: u64::from(block) * BLOCK });
            }
        }
        let content_crc = (end - start == fragment.stored.len()).then_some(fragment.content_crc);
        Ok(Verified { blocks: vec![IoBuf::from_bytes(bytes)], range: start - from..end - from, content_crc })
    }
}

impl FragmentStore for MemoryStore {
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        let bytes = put.stored_len as usize;
        self.after_hook(|state| &state.before_puts, bytes, self.with(|state| state.put(put, &data, false)))
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        self.with(|state| state.put(put, &data, true).map(drop))
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        self.with(|state| {
            let known = state.epochs.entry(group).or_insert(epoch);
            *known = epoch.max(*known);
            Ok(())
        })
    }

    fn has_failed(&self) -> bool {
        let state = self.state.lock();
        state.broken || state.hung || state.quarantined
    }

    fn may_recover(&self) -> bool {
        let state = self.state.lock();
        state.hung || state.quarantined
    }

    fn end_quarantine(&self) {
        self.state.lock().quarantined = false;
    }

    fn has_rebuilt_index(&self) -> bool {
        self.state.lock().rebuilt
    }

    fn has_unread_headers(&self) -> bool {
        self.state.lock().has_unread_headers
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.after_hook(|state| &state.before_reads, range.len(), self.with(|state| state.read(id, range)))
    }

    fn read_many(
        &self,
        reads: Vec<(FragmentId, Range<u32>)>,
    ) -> StoreFuture<Vec<Result<Verified, ReadError>>> {
        let bytes = reads.iter().map(|(_, range)| range.len()).sum();
        let reads = reads.into_iter().map(|(id, range)| self.with(|state| state.read(id, range)));
        self.after_hook(|state| &state.before_reads, bytes, Box::pin(futures_util::future::join_all(reads)))
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        self.with(|state| {
            let fragment = state.fragments.get(&id).ok_or(ReadError::NotFound(id))?;
            let (stored_len, content_crc) = (fragment.stored.len() as u32, fragment.content_crc);
            state.read(id, 0..stored_len).map(|_| Checked { stored_len, content_crc })
        })
    }

    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<Temperature>, ListError>> {
        Box::pin(std::future::ready(Ok(vec![self.state.lock().temperature; ids.len()])))
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        self.with(|state| Ok(ids.iter().map(|id| state.fragments.contains_key(id)).collect()))
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        self.with(|state| {
            let behind = state.fragments.iter().filter(|(id, _)| id.group == group && Some(**id) > after);
            Ok(behind
                .take(max)
                .map(|(id, fragment)| FragmentInfo {
                    id: *id,
                    stored_len: fragment.stored.len() as u32,
                    epoch: fragment.epoch,
                })
                .collect())
        })
    }

    fn digests(&self, request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        self.with(|state| Ok(Some(request.answer_by_scan(&mut state.fragments.keys().copied()))))
    }

    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        self.with(|state| {
            let mut groups = BTreeMap::new();
            for (id, fragment) in &state.fragments {
                let usage =
                    groups.entry(id.group).or_insert(GroupUsage { group: id.group, fragments: 0, bytes: 0 });
                usage.fragments += 1;
                usage.bytes += footprint(fragment.stored.len() as u64);
            }
            Ok(groups.into_values().collect())
        })
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        self.with(|state| {
            for id in ids {
                if let Some(gone) = state.fragments.remove(&id) {
                    state.used -= footprint(gone.stored.len() as u64);
                }
            }
            Ok(())
        })
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        let current = self.state.lock().epochs.get(&group).copied().unwrap_or_default();
        if epoch < current {
            return Box::pin(ready(Err(DeleteError::StaleEpoch { sent: epoch, current })));
        }
        self.delete(ids)
    }

    fn space(&self) -> Space {
        let state = self.state.lock();
        Space { total: state.total, free: state.capacity - state.used }
    }

    fn shortfall(&self) -> u64 {
        self.state.lock().shortfall
    }

    fn grown_space(&self) -> Space {
        let mut state = self.state.lock();
        state.measurements += 1;
        Space { total: state.total, free: state.capacity + state.left - state.used }
    }

    fn grow(&self) -> StoreFuture<bool> {
        let mut state = self.state.lock();
        let step = if state.broken { 0 } else { state.left.min(STEP) };
        state.capacity += step;
        state.left -= step;
        Box::pin(ready(step > 0))
    }
}

/// Placement groups that a test can change. Failed operations wait for the next change.
#[derive(Default)]
pub struct MemoryPlacement {
    now: watch::Sender<Arc<Vec<Group>>>,
    lost: Mutex<Vec<DiskId>>,
}

impl MemoryPlacement {
    /// Creates a placement with these groups, which stay until [`set`](MemoryPlacement::set) replaces them.
    pub fn of(groups: Vec<Group>) -> Arc<MemoryPlacement> {
        let placement = MemoryPlacement::default();
        placement.set(groups);
        Arc::new(placement)
    }

    /// Replaces the groups. Waiting operations retry, even if the new groups are equal to the old ones.
    pub fn set(&self, groups: Vec<Group>) {
        self.now.send_replace(Arc::new(groups));
    }

    /// Returns the disks that were reported as failed, in the order of the reports.
    pub fn lost_disks(&self) -> Vec<DiskId> {
        self.lost.lock().clone()
    }
}

impl Placement for MemoryPlacement {
    fn groups(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.now.borrow())
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        let (mut now, seen) = (self.now.subscribe(), Arc::clone(seen));
        Box::pin(async move { now.wait_for(|now| !Arc::ptr_eq(now, &seen)).await.is_ok() })
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        self.lost.lock().extend(disks);
        Box::pin(ready(()))
    }

    fn bad_copy(&self, _: BadCopy) {}
}
