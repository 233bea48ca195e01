//! The placement driver: detects absent and failed disks, and assigns their slots to others.
//!
//! The metadata service stores the slots of every group; a [`Driver`] joins its rows with the disks that can be reached, and
//! gives the result to readers and writers ([`Placement`]). It changes slots when a disk fails, returns, or is retired, one
//! change at a time. `plan.rs` decides what to change.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as Lock, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use clock::{Clock, SystemClock};
use extents::{BadCopy, Group, Placement, Slot, Stores};
use futures_util::future::join_all;
use meta_client::{CallError, MetaService};
use namespace::{Answer, Command, DiskRow, Envelope, GroupRow, GroupSlot, Query, Reply, SlotState};
use store::{DeleteError, DiskId, FragmentStore, StoreFuture};
use tokio::sync::{Mutex, mpsc, watch};
use types::{Errno, FragmentId};

use crate::plan::{self, Plan, Step};
use crate::presence::{AbsenceTimeouts, Presence};
use crate::strays;

/// The queue of bad copies for repair. One that does not fit is found again by the next read.
const BAD_COPIES: usize = 1_024;

/// A writer retries after this time: a disk that did not answer it may do so again, though the driver never saw it absent.
const RETRY: Duration = Duration::from_secs(1);

/// Foreground I/O on other nodes counts for this long; they report it each second.
const RECENT: Duration = Duration::from_secs(3);

/// Why the groups could not be changed. Earlier changes stay; the operation can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DriverError {
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// A retired disk was added: other disks have taken over its slots.
    #[error(
        "disk {0} was retired and its data is now on other disks; remove it from the configuration, or \
         erase it to reuse it as a new disk"
    )]
    Retired(DiskId),
    /// Groups have all of their data on disks that are missing.
    #[error("{}", away(.0))]
    Away(Vec<DiskId>),
    /// The disk has the last complete copy of some files.
    #[error("disk {0} holds the only complete copy of some files; wait for re-replication to finish")]
    LastCopy(DiskId),
    /// There is no such disk.
    #[error("disk {0} is not in the cluster")]
    NoDisk(DiskId),
    /// The metadata service refused a change of the groups.
    #[error("the metadata service refused to change the placement groups: {0}")]
    Refused(Errno),
    /// The type of the metadata service's answer is not that of the request.
    #[error("unexpected response from the metadata service")]
    Protocol,
}

fn away(disks: &[DiskId]) -> String {
    let names: Vec<String> = disks.iter().map(DiskId::to_string).collect();
    format!(
        "the only complete copy of some files is on disk {}; add each missing disk and try again",
        names.join(" and on disk ")
    )
}

/// The placement driver of a cluster: its groups, and the disks that it knows.
pub struct Driver {
    me: Weak<Driver>,
    service: Arc<dyn MetaService>,
    clock: Arc<dyn Clock>,
    /// `None` on one machine, where all disks are known from the start.
    patience: Option<AbsenceTimeouts>,
    presence: Lock<Presence>,
    /// The default number of copies.
    copies: usize,
    /// The numbers of copies that volumes have: there are groups of each.
    widths: Lock<BTreeSet<usize>>,
    now: watch::Sender<Arc<Vec<Group>>>,
    /// Locked while slots are changed.
    changing: Mutex<()>,
    bad_copies: mpsc::Sender<BadCopy>,
    /// Counts reads and writes, to see whether there is foreground I/O.
    served: AtomicU64,
    /// The time of the last known foreground I/O on other nodes, in ms of the clock.
    served_elsewhere: AtomicU64,
}

impl Driver {
    /// Starts on one machine, with all of its disks, each as a failure domain of its own. Adds them to the cluster and
    /// reconciles the slots: those of missing disks turn Absent, those of disks that are back are filled, a disk without
    /// data takes over from one that is missing, and disks without a group get groups of `copies` slots. Durable on
    /// return; idempotent.
    ///
    /// Also returns the queue of bad copies, for a [`Repair`](crate::Repair). Changes nothing if some data would be out
    /// of reach.
    pub async fn start(
        service: Arc<dyn MetaService>,
        disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
        copies: usize,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        let (driver, heard) =
            Driver::new(service, Arc::new(SystemClock::new()), None, copies, BTreeSet::from([copies]));
        for (disk, store) in disks {
            driver.presence().arrived(disk, &disk.to_string(), store, driver.clock.elapsed());
        }
        driver.check_reach().await?;
        driver.learn_widths().await?;
        driver.apply_steps(plan::ALL).await?;
        Ok((driver, heard))
    }

    /// Starts without disks, for a cluster of nodes: they are reported by [`Driver::arrived`] and [`Driver::left`]. A group
    /// is unreachable until its disks have arrived. There are groups for each number of copies that a volume has
    /// (`copies` is the default), and for those of [`Driver::provide`], but no others: an unused group could lose its
    /// disks, and never be complete again.
    pub async fn without_disks(
        service: Arc<dyn MetaService>,
        clock: Arc<dyn Clock>,
        patience: AbsenceTimeouts,
        copies: usize,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        let (driver, heard) = Driver::new(service, clock, Some(patience), copies, BTreeSet::new());
        driver.learn_widths().await?;
        driver.publish(Some(driver.group_rows().await?));
        Ok((driver, heard))
    }

    fn new(
        service: Arc<dyn MetaService>,
        clock: Arc<dyn Clock>,
        patience: Option<AbsenceTimeouts>,
        copies: usize,
        widths: BTreeSet<usize>,
    ) -> (Arc<Driver>, mpsc::Receiver<BadCopy>) {
        let (bad_copies, heard) = mpsc::channel(BAD_COPIES);
        let driver = Arc::new_cyclic(|me| Driver {
            me: Weak::clone(me),
            service,
            patience,
            presence: Lock::new(Presence::new(patience, clock.elapsed())),
            clock,
            copies,
            widths: Lock::new(widths),
            now: watch::Sender::default(),
            changing: Mutex::new(()),
            bad_copies,
            served: AtomicU64::new(0),
            served_elsewhere: AtomicU64::new(0),
        });
        (driver, heard)
    }

    /// A disk can be reached on this node. It gets its own slots back, and is filled with the copies that it lacks; if
    /// others have taken them over, it is a new disk. A retired disk is not used. Idempotent; after an error
    /// [`Driver::reconcile`] does the rest.
    pub async fn arrived(
        &self,
        disk: DiskId,
        node: &str,
        store: Arc<dyn FragmentStore>,
    ) -> Result<(), DriverError> {
        if !self.presence().arrived(disk, node, store, self.clock.elapsed()) {
            return Ok(());
        }
        self.publish(None);
        self.apply_steps(plan::ALL).await
    }

    /// The most copies that a volume can have: the number of nodes with a disk that is not retired, absent nodes included.
    pub async fn nodes(&self) -> Result<usize, DriverError> {
        let rows = self.disk_rows().await?;
        let presence = self.presence();
        // The node of a disk that was not seen since the start is unknown.
        let node = |disk: DiskId| presence.node(disk).map_or_else(|| disk.to_string(), str::to_owned);
        let nodes = rows.iter().filter(|row| !row.retired).map(|row| node(DiskId(row.disk)));
        Ok(nodes.collect::<BTreeSet<_>>().len())
    }

    /// Slots whose disk is away and that no other one can take over, because there are too few nodes. 0 on one machine.
    pub fn stuck_slots(&self) -> usize {
        let (groups, presence) = (self.snapshot(), self.presence());
        let nodes = presence.working_nodes();
        let is_stuck = |group: &Group, slot: &Slot| {
            let others = group.slots.iter().filter(|other| other.disk != slot.disk);
            let others: BTreeSet<&str> = others.filter_map(|other| presence.node(other.disk)).collect();
            slot.state == SlotState::Absent && nodes.is_subset(&others)
        };
        let stuck = |group: &Group| group.slots.iter().filter(|slot| is_stuck(group, slot)).count();
        self.patience.map_or(0, |_| groups.iter().map(stuck).sum())
    }

    /// A disk cannot be reached any more. What follows depends on how long, see [`AbsenceTimeouts`].
    pub fn left(&self, disk: DiskId) {
        self.presence().left(disk, self.clock.elapsed());
        self.publish(None);
    }

    /// The disk was removed from its node, which is alive. A blank disk of that node takes its place at once.
    pub fn gone(&self, disk: DiskId) {
        self.presence().gone(disk, self.clock.elapsed());
        self.publish(None);
    }

    /// The default number of copies.
    pub(crate) fn copies(&self) -> usize {
        self.copies
    }

    /// Creates groups of this many slots, now and whenever disks arrive, as far as there are nodes for them. To be called
    /// before a volume with so many copies is created.
    pub async fn provide(&self, copies: usize) -> Result<(), DriverError> {
        self.widths.lock().unwrap_or_else(PoisonError::into_inner).insert(copies);
        self.apply_steps(&[Step::Draw]).await
    }

    /// Reconciles the groups with the state of the disks: those that have failed, or were absent for too long, are
    /// replaced. To be called every second or so.
    pub async fn reconcile(&self) -> Result<(), DriverError> {
        if self.patience.is_none() {
            let all_work = self.presence().all_work();
            let is_whole = self.snapshot().iter().all(Group::is_whole);
            // A disk that hung may work again.
            let steps = &[Step::GiveUp, Step::TakeBack];
            return if all_work && is_whole { Ok(()) } else { self.apply_steps(steps).await };
        }
        let suspected = self.presence().suspected();
        self.probe(suspected).await;
        self.apply_steps(plan::ALL).await
    }

    /// Decommissions a disk for good: other disks take its slots over, as far as there are any that can. `LastCopy` if it
    /// has the only complete copy of something.
    pub async fn retire(&self, disk: DiskId) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        match self.change(Command::RetireDisk { disk: disk.0 }).await {
            Err(DriverError::Refused(Errno::EBUSY)) => return Err(DriverError::LastCopy(disk)),
            Err(DriverError::Refused(Errno::ENOENT)) => return Err(DriverError::NoDisk(disk)),
            done => done?,
        }
        // Writers must not use it any more before other disks take over.
        self.publish(Some(self.group_rows().await?));
        self.take(&[Step::TakeOver]).await
    }

    /// Deletes fragments of slots that the disk does not have in the group `seen`. `false`, and nothing is deleted, unless its
    /// slots are the same still, and complete.
    pub(crate) async fn clear(
        &self,
        disk: DiskId,
        seen: &Group,
        ids: Vec<FragmentId>,
    ) -> Result<bool, DeleteError> {
        // Without the lock the disk could get such a slot meanwhile, and would count as having these fragments.
        let _changing = self.changing.lock().await;
        let groups = self.snapshot();
        let group = groups.iter().find(|known| (known.id, known.epoch) == (seen.id, seen.epoch));
        let store = self.presence().stores().remove(&disk);
        match (group, store) {
            (Some(group), Some(store)) if strays::is_complete(group) => {
                store.delete_strays(group.id, group.epoch, ids).await.map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// A disk that may have fragments of groups in which it has no slot any more; each is given once, until it lost a slot again.
    pub(crate) fn take_unclean(&self) -> Option<DiskId> {
        self.presence().take_unclean()
    }

    /// The disks that can be reached, those without a slot among them.
    pub(crate) fn stores(&self) -> Stores {
        self.presence().stores()
    }

    /// The time on the driver's clock.
    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.elapsed()
    }

    /// Marks a slot as complete that was filled in this epoch of its group; `false` if the group has changed.
    pub(crate) async fn filled(&self, group: &Group, disk: DiskId) -> Result<bool, DriverError> {
        let _changing = self.changing.lock().await;
        let done = Command::SlotFilled { group: group.id, disk: disk.0, epoch: group.epoch };
        let done = match self.change(done).await {
            Err(DriverError::Refused(Errno::ESTALE)) => false,
            done => done.map(|()| true)?,
        };
        self.publish(Some(self.group_rows().await?));
        Ok(done)
    }

    /// The current groups.
    pub fn snapshot(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.now.borrow())
    }

    /// The number of reads and writes so far.
    pub(crate) fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    /// Notes foreground I/O on other nodes, which this process does not see itself.
    pub fn serves_elsewhere(&self) {
        let now = u64::try_from(self.clock.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.served_elsewhere.store(now.max(1), Ordering::Relaxed);
    }

    /// Whether there was foreground I/O on other nodes within the last few seconds.
    pub(crate) fn has_served_elsewhere(&self) -> bool {
        let last = self.served_elsewhere.load(Ordering::Relaxed);
        last > 0 && self.clock.elapsed().saturating_sub(Duration::from_millis(last)) < RECENT
    }

    /// Puts to these disks failed. With disks on other nodes the cause may be the client's network, so each is probed
    /// before it counts as failed.
    async fn suspect(&self, disks: Vec<DiskId>) -> Result<(), DriverError> {
        match self.patience {
            None => {
                let mut presence = self.presence();
                let stores = presence.stores();
                // One that hangs counts as failed by itself, and not for ever.
                let hangs = |disk: &DiskId| stores.get(disk).is_some_and(|store| store.may_recover());
                disks.into_iter().filter(|disk| !hangs(disk)).for_each(|disk| presence.suspect(disk, true));
            }
            Some(_) => self.probe(disks).await,
        }
        self.apply_steps(&[Step::GiveUp]).await
    }

    /// Probes disks, and suspects those that do not answer in time.
    async fn probe(&self, disks: Vec<DiskId>) {
        let (stores, patience) = (self.presence().stores(), self.patience.unwrap_or_default());
        let answers = disks.into_iter().map(|disk| {
            let store = stores.get(&disk).cloned();
            async move {
                let Some(store) = store else { return (disk, false) };
                tokio::select! {
                    biased;
                    // Both are cancel safe: a probe changes nothing.
                    answer = store.have(Vec::new()) => (disk, answer.is_ok() && !store.has_failed()),
                    () = async { self.clock.sleep(patience.silent).await } => (disk, false),
                }
            }
        });
        for (disk, answers) in join_all(answers).await {
            self.presence().suspect(disk, !answers);
        }
    }

    async fn apply_steps(&self, steps: &[Step]) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        self.take(steps).await
    }

    /// Runs steps of the plan; the caller has locked `changing`. A refused command does not stop the others.
    async fn take(&self, steps: &[Step]) -> Result<(), DriverError> {
        let mut outcome = Ok(());
        for step in steps {
            let (groups, disks) = (self.group_rows().await?, self.disk_rows().await?);
            for command in self.plan(&groups, &disks, *step) {
                tell(&command);
                let lost_slot = match &command {
                    Command::ReplaceSlot { old, .. } | Command::TakeSlot { old, .. } => Some(DiskId(*old)),
                    _ => None,
                };
                match self.change(command).await {
                    Err(refused @ DriverError::Refused(_)) => outcome = outcome.and(Err(refused)),
                    done => done?,
                }
                // It may be there, and only not have worked.
                lost_slot.iter().for_each(|disk| self.presence().lost_slot(*disk));
            }
        }
        self.publish(Some(self.group_rows().await?));
        outcome
    }

    fn plan(&self, groups: &[GroupRow], disks: &[DiskRow], step: Step) -> Vec<Command> {
        let now = self.clock.elapsed();
        let widths = self.widths.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut presence = self.presence();
        presence.note(now);
        disks.iter().filter(|row| row.retired).for_each(|row| presence.retired(DiskId(row.disk)));
        Plan { groups, disks, presence: &presence, now, widths: &widths }.commands(step)
    }

    /// Publishes the groups of these rows, or the current ones, joined with the disks that can be reached now.
    fn publish(&self, rows: Option<Vec<GroupRow>>) {
        self.now.send_if_modified(|now| {
            let rows = rows.unwrap_or_else(|| now.iter().map(row).collect());
            let next = extents::join(rows, &self.presence().stores());
            let is_other =
                next.len() != now.len() || next.iter().zip(now.iter()).any(|(a, b)| !is_same(a, b));
            if is_other {
                *now = Arc::new(next);
            }
            is_other
        });
    }

    fn presence(&self) -> MutexGuard<'_, Presence> {
        self.presence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks that no disk is retired, and that each group has a complete slot on one of the disks.
    async fn check_reach(&self) -> Result<(), DriverError> {
        let stores = self.presence().stores();
        let mut missing = BTreeSet::new();
        for group in self.group_rows().await? {
            let held = || group.slots.iter().filter(|slot| slot.state == SlotState::In);
            if !held().any(|slot| stores.contains_key(&DiskId(slot.disk))) {
                missing.extend(held().map(|slot| DiskId(slot.disk)).take(1));
            }
        }
        if !missing.is_empty() {
            return Err(DriverError::Away(missing.into_iter().collect()));
        }
        let rows = self.disk_rows().await?;
        let retired = rows.iter().find(|row| row.retired && stores.contains_key(&DiskId(row.disk)));
        retired.map_or(Ok(()), |row| Err(DriverError::Retired(DiskId(row.disk))))
    }

    async fn change(&self, command: Command) -> Result<(), DriverError> {
        match self.service.call(Envelope { slot: None, command }).await? {
            Reply::Done | Reply::Group(_) => Ok(()),
            Reply::Failed(errno) => Err(DriverError::Refused(errno)),
            _ => Err(DriverError::Protocol),
        }
    }

    /// Reads the numbers of copies of existing volumes, for which there have to be groups.
    async fn learn_widths(&self) -> Result<(), DriverError> {
        let Answer::Volumes(volumes) = self.service.read(Query::Volumes).await? else {
            return Err(DriverError::Protocol);
        };
        let kept = volumes.iter().filter(|volume| !volume.is_deleted());
        let copies = kept.map(|volume| volume.options.copies.map_or(self.copies, usize::from));
        self.widths.lock().unwrap_or_else(PoisonError::into_inner).extend(copies);
        Ok(())
    }

    async fn group_rows(&self) -> Result<Vec<GroupRow>, DriverError> {
        match self.service.read(Query::Groups).await? {
            Answer::Groups(rows) => Ok(rows),
            _ => Err(DriverError::Protocol),
        }
    }

    async fn disk_rows(&self) -> Result<Vec<DiskRow>, DriverError> {
        match self.service.read(Query::Disks).await? {
            Answer::Disks(rows) => Ok(rows),
            _ => Err(DriverError::Protocol),
        }
    }
}

impl Placement for Driver {
    fn groups(&self) -> Arc<Vec<Group>> {
        self.served.fetch_add(1, Ordering::Relaxed);
        self.snapshot()
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        let (mut now, seen, clock) = (self.now.subscribe(), Arc::clone(seen), Arc::clone(&self.clock));
        let mut stores = seen.iter().flat_map(|group| &group.slots).filter_map(|slot| slot.store.as_ref());
        if self.patience.is_none() && !stores.any(|store| store.may_recover()) {
            let is_other = !Arc::ptr_eq(&now.borrow(), &seen);
            return Box::pin(std::future::ready(is_other));
        }
        Box::pin(async move {
            let retry = async {
                // A simulated clock does not wait: other tasks run here.
                tokio::task::yield_now().await;
                clock.sleep(RETRY).await;
            };
            tokio::select! {
                biased;
                // Both waits are cancel safe: neither changes anything. `false` once the driver was dropped.
                changed = now.wait_for(|now| !Arc::ptr_eq(now, &seen)) => changed.is_ok(),
                () = retry => true,
            }
        })
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        let driver = Weak::clone(&self.me);
        Box::pin(async move {
            let Some(driver) = driver.upgrade() else { return };
            if let Err(error) = driver.suspect(disks).await {
                tracing::error!(%error, "cannot update the placement groups of a failed disk");
            }
        })
    }

    fn bad_copy(&self, copy: BadCopy) {
        // If the queue is full, the next read finds it again.
        let _ = self.bad_copies.try_send(copy);
    }
}

fn row(group: &Group) -> GroupRow {
    let slots = group.slots.iter().map(|slot| GroupSlot { disk: slot.disk.0, state: slot.state }).collect();
    GroupRow { id: group.id, epoch: group.epoch, slots }
}

fn is_same(a: &Group, b: &Group) -> bool {
    let stores = |group: &Group| {
        let address = |store: &Arc<dyn FragmentStore>| Arc::as_ptr(store).cast::<()>();
        group.slots.iter().map(|slot| slot.store.as_ref().map(address)).collect::<Vec<_>>()
    };
    row(a) == row(b) && stores(a) == stores(b)
}

/// Logs a change of a group.
fn tell(command: &Command) {
    let id = |disk: &[u8; 16]| DiskId(*disk);
    match command {
        Command::DiskAbsent { disk } => {
            tracing::error!(disk = %id(disk), "the disk is absent or has failed; its placement groups are degraded and writes continue without it");
        }
        Command::SlotAbsent { group, disk } => {
            tracing::error!(%group, disk = %id(disk), "the disk is absent; the placement group is degraded and writes continue without it");
        }
        Command::DiskBack { disk } => {
            tracing::info!(disk = %id(disk), "the disk is back; re-replicating the data it missed");
        }
        Command::ReplaceSlot { group, old, new } | Command::TakeSlot { group, old, new } => {
            tracing::info!(%group, old = %id(old), new = %id(new), "a slot was assigned to another disk");
        }
        _ => {}
    }
}
