//! The API of an open disk, and the admission of puts and deletes.

use std::collections::hash_map;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use budget::{NO_VOLUME, Permit};
use device::{Durability, IoClass, IoError, IoFuture, IoVec};
use tokio::sync::oneshot;
use types::{BLOCK, BlockSet, ByteOffset, Epoch, FragmentId, GroupId, VolumeId};

use crate::checkpoint::Group;
use crate::copy::Staged;
use crate::digest::{DigestRequest, Digests};
use crate::error::CloseError;
use crate::fetch::{Fetch, FetchError, read_copy};
use crate::fragments::{
    Checked, DeleteError, FragmentInfo, FragmentStore, GroupUsage, ListError, Put, PutAck, PutError,
    ReadError, Space, StoreFuture, Verified,
};
use crate::header::{Header, blocks_of};
use crate::index::{Entry, Run};
use crate::layout::{ClusterId, DiskId};
use crate::metadata_copy::METADATA_COPY;
use crate::put_data::{cut_to_length, verified, verified_with_gaps};
use crate::recode::{Recode, Source, compute};
use crate::salvage::GAP_CRC;
use crate::shared::{InFlight, Op, Pinned, Shared};
use crate::superblock::Superblock;
use heat::Temperature;

/// For this long after a start, no fragment is reported as cold, because a restart loses the read statistics
/// since the last checkpoint.
const WARMING_UP: std::time::Duration = std::time::Duration::from_secs(24 * 3_600);

/// The fragments of one open disk. Clones are the same store.
///
/// Puts and deletes make progress while the [`crate::Driver`] of the store runs; reads and lists need nothing.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    pub(crate) opened: Superblock,
}

/// The outcome of trying to admit a put.
enum Admitted {
    /// The put is queued, or has joined an identical one. The driver will send the result.
    Waiting(oneshot::Receiver<Result<(), IoError>>, PutAck),
    /// A fragment with this ID exists, so its content must be compared. The data and permit are returned.
    Exists(Pinned, PutResources),
    /// The disk or its index is full.
    Full(PutResources),
}

/// Checks the data of a put: [`verified`] or [`cut_to_length`].
type Accept = fn(&Put, IoVec) -> Result<IoVec, PutError>;

/// A put's data and its admission permit.
type PutResources = (Payload, Permit);

/// The checked data of a put.
pub(crate) enum Payload {
    Unwritten(IoVec),
    Written(Staged),
}

impl Store {
    fn read_as(
        &self,
        class: IoClass,
        id: FragmentId,
        range: Range<u32>,
    ) -> StoreFuture<Result<Verified, ReadError>> {
        let reader = budget::current_volume_or(id.extent.volume);
        let read = Arc::clone(&self.shared).read_ranges([(id, range)], class, reader);
        Box::pin(async move { read.await.pop().expect("one result for each range") })
    }

    fn seconds(&self) -> u64 {
        self.shared.clock.now().unix_secs()
    }

    /// The cluster that the disk belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.opened.cluster
    }

    /// Returns the disk's ID.
    pub fn disk(&self) -> DiskId {
        self.opened.disk
    }

    /// Returns how many times the disk has been opened. A lower number than seen before means that the disk
    /// was rolled back.
    pub fn incarnation(&self) -> u64 {
        self.opened.incarnation
    }

    /// The superblock as of the open.
    pub fn superblock(&self) -> &Superblock {
        &self.opened
    }

    /// Returns the size of the data region in bytes, including fragment headers and the allocator's reserve.
    pub fn capacity(&self) -> u64 {
        self.shared.alloc.blocks() * BLOCK
    }

    /// Returns the bytes that fragments occupy, including headers and puts in flight.
    pub fn used(&self) -> u64 {
        self.shared.alloc.used() * BLOCK
    }

    /// Returns the bytes available for fragments, including space that a growing disk file can still
    /// preallocate.
    pub fn free(&self) -> u64 {
        self.shared.free_when_grown() * BLOCK
    }

    /// Returns some free space to the filesystem, if that has less than [`crate::OpenOptions::keep_free_percent`] free.
    /// The result is in bytes; repeat the call until it is 0.
    pub async fn shrink(&self) -> Result<u64, IoError> {
        self.shared.shrink().await
    }

    /// The bytes that [`Store::shrink`] has returned lately, and that puts may still take back.
    pub fn owed(&self) -> u64 {
        self.shared.owed() * BLOCK
    }

    /// Carries [`Store::owed`] over from before a restart. Call it before the first put.
    pub fn owe(&self, bytes: u64) {
        self.shared.owe(bytes / BLOCK);
    }

    /// Whether the disk is nearly full only because of [`crate::OpenOptions::keep_free_percent`].
    pub fn is_cramped(&self) -> bool {
        self.shared.is_cramped()
    }

    /// Returns the bytes that were retired as bad after failed or corrupt reads.
    pub fn withheld(&self) -> u64 {
        self.shared.bad.bytes()
    }

    /// How many checkpoints of the index were taken since the open.
    pub fn checkpoints(&self) -> u64 {
        self.shared.checkpoints.load(Ordering::Relaxed)
    }

    /// Returns whether the disk has failed. All operations then return [`IoError::Gone`] until it is
    /// reopened.
    pub fn is_poisoned(&self) -> bool {
        self.shared.poisoned.load(Ordering::Acquire)
    }

    /// Returns a fragment's index entry, if the store has the fragment.
    pub fn entry(&self, id: &FragmentId) -> Option<Entry> {
        self.shared.index.get(id)
    }

    /// The header of a fragment, verified.
    pub async fn header(&self, id: FragmentId) -> Result<Header, ReadError> {
        self.shared.check()?;
        let pinned = self.shared.pin(id).ok_or(ReadError::NotFound(id))?;
        self.shared.read_header(id, pinned.entry).await.map(|header| Header::clone(&header))
    }

    /// Closes the store. It commits the queued operations and writes a checkpoint, so that the next open is
    /// fast. The driver then exits, and all later operations return [`IoError::Gone`].
    pub async fn close(&self) -> Result<(), CloseError> {
        self.shared.check()?;
        let (answer, answered) = oneshot::channel();
        self.shared.closed.store(true, Ordering::Release);
        self.shared.send(Op::Close { answer })?;
        answered.await.unwrap_or(Err(IoError::Gone)).map_err(CloseError::from)
    }

    /// Durably raises a placement group's fencing epoch, so that puts with a lower epoch are rejected. An
    /// epoch below the current one has no effect.
    pub async fn set_group_epoch(&self, group: GroupId, epoch: Epoch, state: u32) -> Result<(), IoError> {
        self.shared.check()?;
        self.shared.check_writable()?;
        let _admitted = self.shared.admission.admit(1).await?;
        let (answer, answered) = oneshot::channel();
        self.shared.send(Op::Group { id: group, group: Group { epoch, state }, answer, _admitted })?;
        answered.await.unwrap_or(Err(IoError::Gone))
    }
}

impl Shared {
    /// Computes the space to report from the free bytes and the number of entries that the index can still
    /// take.
    pub(crate) fn space_of(&self, free: u64, entries: u64) -> Space {
        // Cap the free bytes by the free index entries, assuming small fragments of one data block and one
        // header block.
        let free = free.min(entries.saturating_mul(2 * BLOCK));
        Space { total: (self.alloc.blocks() - self.alloc.reserve()) * BLOCK, free }
    }

    pub(crate) fn check_writable(&self) -> Result<(), IoError> {
        if self.read_only {
            return Err(crate::disk::read_only_error());
        }
        Ok(())
    }

    pub(crate) fn send(&self, op: Op) -> Result<(), IoError> {
        self.queue.send(op).map_err(|_| IoError::Gone)
    }

    async fn put(self: Arc<Self>, put: Put, data: IoVec, accept: Accept) -> Result<PutAck, PutError> {
        self.check()?;
        self.check_writable()?;
        let data = Payload::Unwritten(accept(&put, data)?);
        match put.id.group {
            METADATA_COPY => self.put_metadata_copy(&put, data).await,
            _ => self.put_payload(put.id.extent.volume, &put, data).await,
        }
    }

    /// `writer` is the volume that the put counts for.
    pub(crate) async fn put_payload(
        self: &Arc<Self>,
        writer: VolumeId,
        put: &Put,
        data: Payload,
    ) -> Result<PutAck, PutError> {
        let (permit, timing) = self.admission.admit_put(writer, blocks_of(put.stored_len)).await?;
        let mut handed = (data, permit);
        let mut damaged = None;
        loop {
            let (pinned, back) = match self.admit_or_grow(put, handed, damaged).await? {
                Admitted::Waiting(answered, ack) => {
                    answered.await.unwrap_or(Err(IoError::Gone))?;
                    if ack == PutAck::Stored && writer != NO_VOLUME {
                        self.admission.note_stored(timing);
                    }
                    return Ok(ack);
                }
                Admitted::Exists(pinned, back) => (pinned, back),
                Admitted::Full(_) => return Err(PutError::NoSpace(put.stored_len)),
            };
            handed = back;
            let mut read = self.read_header(put.id, pinned.entry).await;
            // A rebuild keeps torn puts, and their writers try again.
            if self.is_rebuilt && writer != NO_VOLUME {
                read = self.verify_fragment(put.id, pinned.entry).await.and(read);
            }
            match self.judged(&pinned.entry, read) {
                Ok(header) if same_content(&header, put) => return Ok(PutAck::AlreadyHave),
                Ok(header) if header.crcs.contains(&GAP_CRC) => damaged = Some(pinned.entry),
                Ok(_) => {
                    tracing::error!(fragment = %put.id, "an existing fragment was written again with different content");
                    return Err(PutError::Conflict(put.id));
                }
                Err(ReadError::Io(IoError::Gone)) => return Err(IoError::Gone.into()),
                // The existing fragment is unreadable or corrupt, so this put replaces it.
                Err(_) => damaged = Some(pinned.entry),
            }
        }
    }

    async fn replace(self: Arc<Self>, put: Put, data: IoVec) -> Result<(), PutError> {
        self.check()?;
        self.check_writable()?;
        let (data, gaps) = verified_with_gaps(&put, data)?;
        self.replace_payload(&put, Payload::Unwritten(data), gaps).await
    }

    /// Overwrites a fragment, unless it may have a block where the new one has one of its `gaps`.
    pub(crate) async fn replace_payload(
        self: &Arc<Self>,
        put: &Put,
        data: Payload,
        gaps: BlockSet,
    ) -> Result<(), PutError> {
        let mut handed = (data, self.admission.admit(blocks_of(put.stored_len)).await?);
        loop {
            let old = self.index.get(&put.id);
            if self.may_have_any(put, gaps).await {
                return Err(PutError::Conflict(put.id));
            }
            handed = match self.admit_or_grow(put, handed, old).await? {
                Admitted::Waiting(answered, _) => return Ok(answered.await.unwrap_or(Err(IoError::Gone))?),
                // Another put has replaced it meanwhile, and may have had gaps.
                Admitted::Exists(_, back) => back,
                Admitted::Full(_) => return Err(PutError::NoSpace(put.stored_len)),
            };
        }
    }

    /// As [`Shared::admit`]; a disk that is full grows first if it can.
    async fn admit_or_grow(
        self: &Arc<Self>,
        put: &Put,
        mut handed: PutResources,
        damaged: Option<Entry>,
    ) -> Result<Admitted, PutError> {
        loop {
            let held = self.alloc.held();
            handed = match self.admit(put, handed, damaged)? {
                Admitted::Full(back) => back,
                admitted => return Ok(admitted),
            };
            // Another put may have taken the last blocks back meanwhile.
            if !(self.grow(held).await || self.take_back().await || self.alloc.held() < held) {
                return Ok(Admitted::Full(handed));
            }
        }
    }

    /// Starts a put, unless a fragment with this ID exists and is not the `damaged` entry.
    ///
    /// There is no await between the index lookup and queueing the put for the driver. A cancelled caller
    /// therefore leaves either nothing or a put that runs to completion. Otherwise blocks could be
    /// reallocated while a write to them is still in flight.
    fn admit(
        self: &Arc<Self>,
        put: &Put,
        (data, admitted): PutResources,
        damaged: Option<Entry>,
    ) -> Result<Admitted, PutError> {
        let (answer, answered) = oneshot::channel();
        let mut in_flight = self.in_flight();
        // Check the epoch under the lock that raising it also takes, so that an accepted put is queued before
        // the epoch rises.
        let current = self.epoch_of(put.id.group);
        if put.epoch < current {
            return Err(PutError::StaleEpoch { sent: put.epoch, current });
        }
        let count = in_flight.len();
        let vacant = match in_flight.entry(put.id) {
            hash_map::Entry::Occupied(mut same) => {
                let same = same.get_mut();
                if (same.content_crc, same.stored_len) != (put.content_crc, put.stored_len) {
                    return Err(PutError::Conflict(put.id));
                }
                same.waiting.push(answer);
                return Ok(Admitted::Waiting(answered, PutAck::AlreadyHave));
            }
            hash_map::Entry::Vacant(vacant) => vacant,
        };
        if let Some(pinned) = self.pin(put.id).filter(|pinned| Some(pinned.entry) != damaged) {
            return Ok(Admitted::Exists(pinned, (data, admitted)));
        }
        if !self.index_has_room(count, 1) {
            return Ok(Admitted::Full((data, admitted)));
        }
        let (entry, write): (Entry, IoFuture<IoVec>) = match data {
            Payload::Written(staged) => (staged.into_entry(), Box::pin(std::future::ready(Ok(IoVec::new())))),
            Payload::Unwritten(data) => {
                let Some(run) = self.claim(blocks_of(put.stored_len)) else {
                    return Ok(Admitted::Full((Payload::Unwritten(data), admitted)));
                };
                let (entry, header, bufs) = self.laid_out(put, run, data);
                self.headers.keep(&entry, Arc::new(header));
                let write = || {
                    self.dev.write(ByteOffset(run.block * BLOCK), bufs, Durability::Buffered, IoClass::Write)
                };
                (entry, budget::with_volume(admitted.volume(), write))
            }
        };
        vacant.insert(InFlight {
            content_crc: put.content_crc,
            stored_len: put.stored_len,
            waiting: vec![answer],
        });
        // Send under the lock, because the queue order determines the journal order.
        if self.send(Op::Put { id: put.id, entry, write, _admitted: admitted }).is_err() {
            in_flight.remove(&put.id);
            // Do not free the blocks, because a write to them may be in flight. The store has stopped anyway.
            return Err(IoError::Gone.into());
        }
        Ok(Admitted::Waiting(answered, PutAck::Stored))
    }

    /// A fragment's index entry, its header, and the buffers that go to the disk.
    pub(crate) fn laid_out(&self, put: &Put, run: Run, data: IoVec) -> (Entry, Header, IoVec) {
        let header = Header {
            epoch: put.epoch,
            id: put.id,
            disk: self.disk,
            block: run.block,
            stored_len: put.stored_len,
            crcs: put.block_crcs.clone(),
            content_crc: put.content_crc,
        };
        let inline = if header.is_inline() { &data[0][..put.stored_len as usize] } else { &[] };
        let (block, header_crc) = header.encode(inline);
        let mut bufs = vec![block];
        if !header.is_inline() {
            bufs.extend(data);
        }
        let entry =
            Entry { block: run.block, stored_len: put.stored_len, header_crc, epoch: put.epoch, heat: 0 };
        (entry, header, bufs)
    }

    /// Deletes fragments. If `known` gives a placement group and an epoch, fails when the store has a later
    /// epoch for it.
    async fn delete(
        self: Arc<Self>,
        ids: Vec<FragmentId>,
        known: Option<(GroupId, Epoch)>,
    ) -> Result<(), DeleteError> {
        self.check()?;
        self.check_writable()?;
        for ids in ids.chunks(self.delete_ids_max) {
            let _admitted = self.admission.admit(ids.len() as u32).await?;
            let (answer, answered) = oneshot::channel();
            {
                // As for puts, check the epoch under the lock, so that an accepted delete is queued before
                // the epoch rises.
                let _raising = self.in_flight();
                if let Some((group, sent)) = known
                    && sent < self.epoch_of(group)
                {
                    return Err(DeleteError::StaleEpoch { sent, current: self.epoch_of(group) });
                }
                self.send(Op::Delete { ids: ids.to_vec(), answer, _admitted })?;
            }
            answered.await.unwrap_or(Err(IoError::Gone))?;
            if ids.iter().any(|id| id.group == METADATA_COPY) {
                self.count_metadata_copy(0);
            }
        }
        Ok(())
    }
}

fn same_content(header: &Header, put: &Put) -> bool {
    (header.content_crc, header.stored_len) == (put.content_crc, put.stored_len)
        && header.crcs == put.block_crcs
}

impl FragmentStore for Store {
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        Box::pin(Arc::clone(&self.shared).put(put, data, verified))
    }

    fn put_checksummed(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        Box::pin(Arc::clone(&self.shared).put(put, data, cut_to_length))
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        Box::pin(Arc::clone(&self.shared).replace(put, data))
    }

    fn fetch(
        self: Arc<Self>,
        fetch: Fetch,
        from: Arc<dyn FragmentStore>,
    ) -> StoreFuture<Result<(), FetchError>> {
        Box::pin(Arc::clone(&self.shared).copy(fetch.stored_len, fetch.replaces, read_copy(fetch, from)))
    }

    fn recode(self: Arc<Self>, recode: Recode, from: Vec<Source>) -> StoreFuture<Result<(), FetchError>> {
        Box::pin(Arc::clone(&self.shared).copy(recode.stored_len, recode.replaces, compute(recode, from)))
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        let store = self.clone();
        Box::pin(async move {
            store.set_group_epoch(group, epoch, 0).await?;
            // Queue a second epoch change as a barrier. Puts that passed the old epoch check are ahead of it
            // in the queue.
            store.set_group_epoch(group, epoch, 0).await
        })
    }

    fn has_failed(&self) -> bool {
        self.is_poisoned()
    }

    fn has_rebuilt_index(&self) -> bool {
        self.shared.is_rebuilt
    }

    fn has_unread_headers(&self) -> bool {
        self.shared.has_unread_headers.load(Ordering::Relaxed)
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.read_as(IoClass::Read, id, range)
    }

    fn read_background(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        self.read_as(IoClass::Background, id, range)
    }

    fn read_many(
        &self,
        reads: Vec<(FragmentId, Range<u32>)>,
    ) -> StoreFuture<Vec<Result<Verified, ReadError>>> {
        let reader = budget::current_volume_or(reads.first().map_or(NO_VOLUME, |(id, _)| id.extent.volume));
        Box::pin(Arc::clone(&self.shared).read_ranges(reads, IoClass::Read, reader))
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            shared.check()?;
            let pinned = shared.pin(id).ok_or(ReadError::NotFound(id))?;
            let read = shared.verify_fragment(id, pinned.entry).await;
            shared.judged(&pinned.entry, read)
        })
    }

    fn note_read(&self, id: FragmentId) {
        let now = self.seconds();
        self.shared.index.update_heat(&id, |heat| heat.read(now));
    }

    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<Temperature>, ListError>> {
        let (now, shared) = (self.seconds(), &self.shared);
        let least = if shared.clock.elapsed() < WARMING_UP { Temperature::Warm } else { Temperature::Cold };
        // A fragment that was never read starts to cool down when its temperature is first queried.
        let heat = |id| shared.index.update_heat(id, |heat| heat.or_new(now));
        let temperature = |id| heat(id).map_or(Temperature::Cold, |heat| heat.temperature(now).max(least));
        let known = shared.check().map(|()| ids.iter().map(temperature).collect());
        Box::pin(std::future::ready(known.map_err(ListError::from)))
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            shared.check()?;
            Ok(ids.iter().map(|id| shared.index.get(id).is_some()).collect())
        })
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            shared.check()?;
            let listed = shared.index.list(group, after.as_ref(), max);
            crate::listed::count(shared.disk, listed.len());
            Ok(listed)
        })
    }

    fn digests(&self, request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            shared.check()?;
            Ok(Some(shared.index.digests(&request)))
        })
    }

    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            shared.check()?;
            Ok(shared.index.usage())
        })
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        Box::pin(Arc::clone(&self.shared).delete(ids, None))
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        Box::pin(Arc::clone(&self.shared).delete(ids, Some((group, epoch))))
    }

    fn space(&self) -> Space {
        self.shared.space_of(self.shared.alloc.free() * BLOCK, self.shared.index_room())
    }

    fn shortfall(&self) -> u64 {
        self.shared.shortfall()
    }

    fn grown_space(&self) -> Space {
        self.shared.grown_space()
    }

    fn grow(&self) -> StoreFuture<bool> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.grow(shared.alloc.held()).await })
    }
}
