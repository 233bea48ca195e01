//! Disks in memory, and the unreliable network over which leaders and mounts reach them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::Clock;
use device::{IoError, IoVec};
use extents::memory::MemoryStore;
use futures_util::FutureExt;
use parking_lot::Mutex;
use store::{
    Checked, DeleteError, DigestRequest, Digests, DiskId, FragmentInfo, FragmentStore, GroupUsage, ListError,
    Put, PutAck, PutError, ReadError, Space, StoreFuture, Temperature, Verified,
};
use types::{DeviceClass, Epoch, FragmentId, GroupId};

use super::model::Cause;
use super::world::{State, World};

/// A disk of a node.
pub(super) struct Disk {
    pub(super) id: DiskId,
    pub(super) node: usize,
    /// The class that its agent reports, and the one in force, which the administrator may have changed.
    pub(super) detected: Option<DeviceClass>,
    pub(super) class: Option<DeviceClass>,
    pub(super) is_reclassified: bool,
    pub(super) store: MemoryStore,
    /// The names of all that it stores.
    pub(super) fragments: BTreeSet<FragmentId>,
    /// Its data is gone, and it fails every call.
    pub(super) is_destroyed: bool,
    /// Its agent no longer reports it.
    pub(super) is_removed: bool,
    /// Other files have filled the filesystem under it.
    pub(super) is_full: bool,
    /// The administrator is draining it or has given it up.
    pub(super) is_leaving: bool,
    /// The copies that leaders have read or written.
    pub(super) background_io: u64,
    report: Arc<Mutex<Report>>,
}

/// What the last heartbeat said about a disk.
#[derive(Clone, Copy)]
struct Report {
    space: Space,
    has_failed: bool,
}

impl Disk {
    /// The ID begins with `random`, so that the order of IDs is unrelated to nodes, and ends with `number`.
    pub(super) fn new(
        number: usize,
        random: u64,
        node: usize,
        bytes: u64,
        class: Option<DeviceClass>,
    ) -> Disk {
        let store = MemoryStore::new(bytes);
        Disk {
            id: DiskId((u128::from(random) << 64 | number as u128).to_be_bytes()),
            node,
            detected: class,
            class,
            is_reclassified: false,
            report: Arc::new(Mutex::new(Report { space: store.space(), has_failed: false })),
            store,
            fragments: BTreeSet::new(),
            is_destroyed: false,
            is_removed: false,
            is_full: false,
            is_leaving: false,
            background_io: 0,
        }
    }

    /// The number of the disk with this ID.
    pub(super) fn number(id: [u8; 16]) -> usize {
        u128::from_be_bytes(id) as u64 as usize
    }

    /// Whether it has this fragment, with a flipped bit.
    pub(super) fn is_corrupt(&self, id: FragmentId) -> bool {
        matches!(done(self.store.check(id)), Err(ReadError::Damaged { .. }))
    }

    /// Updates what others know about the disk.
    pub(super) fn heartbeat(&self) {
        let mut space = self.store.space();
        if self.is_full {
            space.free = 0;
        }
        *self.report.lock() = Report { space, has_failed: self.is_destroyed };
    }
}

/// Who calls a disk.
#[derive(Clone)]
pub(super) enum Caller {
    /// A mount, which may not delete.
    Mount,
    /// The leader of a term, until its process has stopped. It was elected after so many restores.
    Leader { term: u64, restores: u64, has_stopped: Arc<AtomicBool> },
}

/// One caller's connection to a disk.
pub(super) struct Link {
    world: Arc<World>,
    disk: usize,
    caller: Caller,
    report: Arc<Mutex<Report>>,
}

/// What becomes of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Answered,
    CallLost,
    ReplyLost,
    Late,
}

impl Link {
    pub(super) fn connect(world: &Arc<World>, disk: usize, caller: Caller) -> Arc<dyn FragmentStore> {
        let report = Arc::clone(&world.state().disks[disk].report);
        Arc::new(Link { world: Arc::clone(world), disk, caller, report })
    }

    fn report(&self) -> Report {
        *self.report.lock()
    }

    fn fate(&self, state: &mut State) -> Fate {
        let is_deposed = match &self.caller {
            // All metadata replicas are stopped before a restore.
            Caller::Leader { restores, has_stopped, .. }
                if *restores != state.restores || has_stopped.load(Ordering::Relaxed) =>
            {
                return Fate::CallLost;
            }
            Caller::Leader { term, .. } => *term != state.term,
            Caller::Mount => false,
        };
        if state.per_mille(if is_deposed { 500 } else { state.noise.late }) {
            Fate::Late
        } else if state.per_mille(state.noise.lost) {
            state.count("lost disk calls");
            state.random.pick(&[Fate::CallLost, Fate::ReplyLost])
        } else {
            Fate::Answered
        }
    }

    fn call<T, E>(
        &self,
        work: impl FnOnce(&mut State, usize) -> Result<T, E> + Send + 'static,
    ) -> StoreFuture<Result<T, E>>
    where
        T: Send + 'static,
        E: From<IoError> + Send + 'static,
    {
        self.call_after(Duration::ZERO, work)
    }

    /// Sends a call, which takes effect whether or not the caller waits for it.
    fn call_after<T, E>(
        &self,
        transfer: Duration,
        work: impl FnOnce(&mut State, usize) -> Result<T, E> + Send + 'static,
    ) -> StoreFuture<Result<T, E>>
    where
        T: Send + 'static,
        E: From<IoError> + Send + 'static,
    {
        let (world, disk) = (Arc::clone(&self.world), self.disk);
        let mut state = self.world.state();
        let fate = self.fate(&mut state);
        let node = state.disks[disk].node;
        let life = state.nodes[node].life;
        let slow = state.noise.slow;
        let mut delay = || if state.per_mille(slow) { state.span(20..400) } else { state.span(0..4) };
        let (there, back) = (delay(), delay());
        let there = if fate == Fate::Late { state.span(300..8_000) } else { there };
        let timeout = state.span(100..300);
        drop(state);
        let delivery = tokio::spawn(async move {
            world.clock.sleep(transfer + there).await;
            let mut state = world.state();
            let is_reached = state.nodes[node].is_up() && state.nodes[node].life == life;
            if fate == Fate::CallLost || !is_reached || state.disks[disk].is_destroyed {
                return None;
            }
            if fate == Fate::Late {
                state.count("late disk calls");
            }
            state.trace(disk as u64);
            Some(work(&mut state, disk))
        });
        let clock = self.world.clock.clone();
        Box::pin(async move {
            if fate == Fate::Answered
                && let Ok(Some(answer)) = delivery.await
            {
                clock.sleep(back).await;
                return answer;
            }
            clock.sleep(timeout).await;
            Err(IoError::Gone.into())
        })
    }

    fn store(&self, put: Put, data: IoVec, replaces: bool) -> StoreFuture<Result<PutAck, PutError>> {
        let is_background = matches!(self.caller, Caller::Leader { .. });
        let transfer =
            self.world.with(|state| state.span(0..1 + u64::from(is_background) * state.noise.copy_millis));
        self.call_after(transfer, move |state, at| {
            let (disk, id, epoch) = (&mut state.disks[at], put.id, put.epoch);
            let is_there = disk.fragments.contains(&id);
            let repairs = replaces && disk.is_corrupt(id);
            let answer = if disk.is_full && !is_there {
                Err(PutError::NoSpace(put.stored_len))
            } else if replaces {
                done(disk.store.replace(put, data)).map(|()| PutAck::Stored)
            } else {
                done(disk.store.put(put, data))
            };
            match &answer {
                Ok(_) => {
                    disk.background_io += u64::from(is_background);
                    disk.fragments.insert(id);
                    state.model.stored(at, id);
                    state.check_put(at, id);
                    if repairs {
                        state.count("corrupt fragments replaced");
                    }
                }
                Err(PutError::NoSpace(_)) => state.count("puts refused by a full disk"),
                Err(PutError::StaleEpoch { .. }) => state.count("puts refused by a fence"),
                Err(PutError::Conflict(_)) if replaces => state.count("fragments with gaps refused"),
                Err(error) => state.violated(format!("disk {at} refused a put: {error}")),
            }
            tracing::trace!(at = ?state.now(), disk = at, %id, %epoch, is_background, ?answer, "put");
            answer
        })
    }

    fn remove(
        &self,
        fence: Option<(GroupId, Epoch)>,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        if matches!(self.caller, Caller::Mount) {
            return Box::pin(std::future::ready(Err(IoError::Gone.into())));
        }
        let sent = self.world.clock.elapsed();
        self.call(move |state, disk| {
            let store = &state.disks[disk].store;
            done(match fence {
                Some((group, epoch)) => store.delete_strays(group, epoch, ids.clone()),
                None => store.delete(ids.clone()),
            })?;
            for id in ids {
                tracing::trace!(at = ?state.now(), ?sent, disk, %id, ?fence, "delete");
                state.forget(disk, id, Cause::Deleted { sent });
            }
            Ok(())
        })
    }
}

pub(super) fn done<T>(answer: StoreFuture<T>) -> T {
    answer.now_or_never().expect("a store in memory answers at once")
}

impl FragmentStore for Link {
    fn put(&self, put: Put, data: IoVec) -> StoreFuture<Result<PutAck, PutError>> {
        self.store(put, data, false)
    }

    fn replace(&self, put: Put, data: IoVec) -> StoreFuture<Result<(), PutError>> {
        Box::pin(self.store(put, data, true).map(|answer| answer.map(drop)))
    }

    fn fence(&self, group: GroupId, epoch: Epoch) -> StoreFuture<Result<(), IoError>> {
        self.call(move |state, disk| {
            tracing::trace!(at = ?state.now(), disk, %group, %epoch, "fence");
            done(state.disks[disk].store.fence(group, epoch))
        })
    }

    fn has_failed(&self) -> bool {
        self.report().has_failed
    }

    fn read(&self, id: FragmentId, range: Range<u32>) -> StoreFuture<Result<Verified, ReadError>> {
        let is_background = matches!(self.caller, Caller::Leader { .. });
        self.call(move |state, disk| {
            let disk = &mut state.disks[disk];
            done(disk.store.read(id, range)).inspect(|_| disk.background_io += u64::from(is_background))
        })
    }

    fn check(&self, id: FragmentId) -> StoreFuture<Result<Checked, ReadError>> {
        self.call(move |state, disk| done(state.disks[disk].store.check(id)))
    }

    fn temperatures(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<Temperature>, ListError>> {
        self.call(move |state, _| {
            let of = |id: &FragmentId| state.controls.temperatures.get(&id.extent).copied();
            Ok(ids.iter().map(|id| of(id).unwrap_or(Temperature::Warm)).collect())
        })
    }

    fn have(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<Vec<bool>, ListError>> {
        self.call(move |state, disk| done(state.disks[disk].store.have(ids)))
    }

    fn list(
        &self,
        group: GroupId,
        after: Option<FragmentId>,
        max: usize,
    ) -> StoreFuture<Result<Vec<FragmentInfo>, ListError>> {
        self.call(move |state, disk| done(state.disks[disk].store.list(group, after, max)))
    }

    fn digests(&self, request: DigestRequest) -> StoreFuture<Result<Option<Digests>, ListError>> {
        // Some disks have an agent that can only list.
        self.call(move |state, disk| {
            Ok(done(state.disks[disk].store.digests(request))?.filter(|_| disk % 5 != 4))
        })
    }

    fn usage(&self) -> StoreFuture<Result<Vec<GroupUsage>, ListError>> {
        self.call(move |state, disk| done(state.disks[disk].store.usage()))
    }

    fn delete(&self, ids: Vec<FragmentId>) -> StoreFuture<Result<(), DeleteError>> {
        self.remove(None, ids)
    }

    fn delete_strays(
        &self,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> StoreFuture<Result<(), DeleteError>> {
        self.remove(Some((group, epoch)), ids)
    }

    fn space(&self) -> Space {
        self.report().space
    }
}
