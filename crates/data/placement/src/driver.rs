//! The placement driver: the groups of a cluster, joined with the disks that can be reached.
//!
//! The metadata service stores the slots of every group. A [`Driver`] is their only writer, and publishes them to readers and
//! writers ([`extents::Placement`]). This file starts it and tells it about disks; `plan.rs` decides what to change.

mod bookkeeping;
mod changes;
mod classes;
pub(crate) mod clone_classes;
mod error;
mod heirs;
mod hints;
mod history;
mod homes;
mod jobs;
mod marks;
mod options;
mod publish;
mod rehoming;
mod rows;
pub(crate) mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::{Clock, SystemClock};
use extents::{BadCopy, Group, Stores};
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{PlacementState, SlotState};
use parking_lot::{Mutex as Lock, MutexGuard};
use store::{DiskId, FragmentStore};
use tokio::sync::{Mutex, mpsc, watch};
use types::{Feature, Redundancy, VolumeId};

pub use error::DriverError;
use hints::Hints;
pub use history::is_outdated;
pub(crate) use jobs::{BY_CLUSTER, Progress};
pub(crate) use options::{Cold, TierMap};

use crate::demand::{Demand, Pool};
use crate::plan::{self, Step};
use crate::presence::{AbsenceTimeouts, FragmentsStamp, Presence};
use crate::records::Records;
use crate::scans::ScanBudget;
use crate::view::{Sources, View};

/// The queue of bad copies for repair. One that does not fit is found again by the next read.
const BAD_COPIES: usize = 1_024;

/// The placement driver of a cluster: its groups, and the disks that it knows.
pub struct Driver {
    me: Weak<Driver>,
    service: Arc<dyn MetaService>,
    clock: Arc<dyn Clock>,
    /// `None` on one machine, where all disks are known from the start.
    patience: Option<AbsenceTimeouts>,
    /// The default number of copies.
    pub(crate) copies: usize,
    pub(crate) growth: crate::admin::growth::State,
    /// The rows as they were last read.
    state: Lock<Arc<PlacementState>>,
    /// Where several are needed, `records` is locked before `presence`.
    records: Lock<Records>,
    presence: Lock<Presence>,
    redundancy: Lock<Schemes>,
    hints: Lock<Hints>,
    scans: Arc<ScanBudget>,
    pub(crate) offload: Lock<crate::Offload>,
    /// The groups with their true epochs.
    groups: Lock<Arc<Vec<Group>>>,
    /// The groups as readers and writers see them.
    published: watch::Sender<Arc<Vec<Group>>>,
    /// Held while groups or records are changed.
    changing: Mutex<()>,
    /// The layout that was opened for relocations, unless it may be closed by now.
    pub(crate) relocation_layout: Mutex<Option<types::LayoutId>>,
    bad_copies: mpsc::Sender<BadCopy>,
    /// Only on one machine, where the mounts read through the driver.
    selector: Option<extents::CopySelector>,
    /// Counts reads and writes, to see whether there is foreground I/O.
    served: AtomicU64,
    /// The time of the last known foreground I/O on other nodes, in milliseconds of the driver's clock.
    served_elsewhere: AtomicU64,
}

/// The redundancies that are in use.
#[derive(Default)]
pub(crate) struct Schemes {
    /// What has open groups.
    pub(crate) demand: Arc<Demand>,
    /// When a volume last asked for each of the pools that have a class.
    last_asked: BTreeMap<Pool, Duration>,
    /// The options of all volumes.
    pub(crate) volumes: BTreeMap<VolumeId, types::VolumeOptions>,
    /// The volumes whose extents each clone may share.
    pub(crate) ancestors: BTreeMap<VolumeId, Vec<VolumeId>>,
    /// The volumes whose ancestors could not be read yet.
    pub(crate) unread: BTreeSet<VolumeId>,
    /// For each source, the labels that its clones ask for. They are also among the paths of its options.
    pub(crate) of_clones: BTreeMap<VolumeId, BTreeSet<Redundancy>>,
    /// For each source, the faster classes that its clones ask for. They too are among the paths of its options.
    pub(crate) classes_of_clones: BTreeMap<VolumeId, BTreeSet<types::DeviceClass>>,
    /// Those of them that no path of the source itself asks for.
    pub(crate) classes_only_of_clones: BTreeMap<VolumeId, BTreeSet<types::DeviceClass>>,
    /// For each clone that asks for such a class, those sources.
    slower_sources: BTreeMap<VolumeId, Vec<VolumeId>>,
    /// For each purged source, the clone whose placement it has in `volumes`.
    pub(crate) heirs: BTreeMap<VolumeId, VolumeId>,
    /// The number of volumes that each node is the home of, including those created since the volumes were last read.
    homes: BTreeMap<String, u64>,
    /// A counter that increases whenever the fields above change.
    pub(crate) version: u64,
    /// The allocated bytes of each volume's files, on which the number of a narrow volume's groups depends.
    pub(crate) used: BTreeMap<VolumeId, u64>,
    /// See [`Driver::mirrored`].
    pub(crate) mirrored: BTreeSet<VolumeId>,
    /// See [`Driver::without_tier`].
    pub(crate) without_tier: Arc<BTreeMap<VolumeId, String>>,
    pub(crate) tiers: options::Tiers,
    followed: options::Followed,
}

impl Driver {
    /// Starts on one machine, with all of its disks, each as a failure domain of its own. Adds them to the cluster and
    /// reconciles the slots: those of missing disks turn Absent, those of disks that are back are filled, a disk without
    /// data takes over from one that is missing, and disks without a group get groups of `copies` slots. A retired disk only
    /// supplies data that the others lack. Durable on return; idempotent.
    ///
    /// Also returns the queue of bad copies, for a [`Repair`](crate::Repair). Changes nothing if some data would be out
    /// of reach.
    #[border::boxed]
    pub async fn start(
        service: Arc<dyn MetaService>,
        disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
        copies: usize,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        Driver::start_with(service, disks, copies, true).await
    }

    /// As [`Driver::start`], even if some data is only on missing disks. That data cannot be read.
    #[border::boxed]
    pub async fn start_incomplete(
        service: Arc<dyn MetaService>,
        disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
        copies: usize,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        Driver::start_with(service, disks, copies, false).await
    }

    async fn start_with(
        service: Arc<dyn MetaService>,
        disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
        copies: usize,
        needs_all_data: bool,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        let (driver, bad_copies) = Driver::open(service, Arc::new(SystemClock::new()), None, copies).await?;
        driver.refuse_foreign(&disks).await?;
        for (disk, store) in disks {
            driver.presence().arrived(disk, &disk.to_string(), store, driver.elapsed());
            driver.audit_groups_of(&[disk]);
        }
        driver.check_reach(needs_all_data)?;
        driver.apply_steps(plan::ALL).await?;
        Ok((driver, bad_copies))
    }

    /// Starts without disks, for a cluster of nodes: they are reported by [`Driver::arrived`] and [`Driver::left`]. A group
    /// is unreachable until its disks have arrived. There are groups for each number of copies that a volume has
    /// (`copies` is the default), and for those of [`Driver::provide`].
    #[border::boxed]
    pub async fn without_disks(
        service: Arc<dyn MetaService>,
        clock: Arc<dyn Clock>,
        patience: AbsenceTimeouts,
        copies: usize,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        Driver::open(service, clock, Some(patience), copies).await
    }

    async fn open(
        service: Arc<dyn MetaService>,
        clock: Arc<dyn Clock>,
        patience: Option<AbsenceTimeouts>,
        copies: usize,
    ) -> Result<(Arc<Driver>, mpsc::Receiver<BadCopy>), DriverError> {
        let (bad_copies, heard) = mpsc::channel(BAD_COPIES);
        let runtime = tokio::runtime::Handle::try_current().ok().filter(|_| patience.is_none());
        let driver = Arc::new_cyclic(|me| Driver {
            me: Weak::clone(me),
            service,
            patience,
            presence: Lock::new(Presence::new(patience, clock.elapsed())),
            scans: Arc::new(ScanBudget::new(Arc::clone(&clock))),
            clock,
            copies,
            growth: Default::default(),
            state: Lock::default(),
            records: Lock::default(),
            redundancy: Lock::default(),
            hints: Lock::default(),
            offload: Lock::default(),
            groups: Lock::default(),
            published: watch::Sender::default(),
            changing: Mutex::new(()),
            relocation_layout: Mutex::new(None),
            bad_copies,
            selector: runtime.map(extents::CopySelector::new),
            served: AtomicU64::new(0),
            served_elsewhere: AtomicU64::new(0),
        });
        driver.load_records().await?;
        driver.refresh().await?;
        driver.learn_schemes().await?;
        Ok((driver, heard))
    }

    /// Checks that each group has enough complete slots on the disks.
    fn check_reach(&self, needs_all_data: bool) -> Result<(), DriverError> {
        let (state, stores) = (self.state(), self.stores());
        let mut missing = BTreeSet::new();
        for group in &state.groups {
            let held = || group.slots.iter().filter(|slot| slot.state == SlotState::In);
            let (here, away): (Vec<_>, Vec<_>) =
                held().map(|slot| DiskId(slot.disk)).partition(|disk| stores.contains_key(disk));
            missing.extend(away.into_iter().take(usize::from(group.needed).saturating_sub(here.len())));
        }
        if needs_all_data && !missing.is_empty() {
            return Err(DriverError::Away(missing.into_iter().collect()));
        }
        Ok(())
    }

    /// Reports that a disk is reachable on a node. The disk gets its slots back and is backfilled; if other disks have
    /// taken the slots over, it counts as a new disk. A retired disk is not used. Idempotent; after an error,
    /// [`Driver::reconcile`] completes the work.
    pub async fn arrived(
        &self,
        disk: DiskId,
        node: &str,
        store: Arc<dyn FragmentStore>,
    ) -> Result<(), DriverError> {
        self.arrived_all(node, vec![(disk, store)]).await
    }

    /// As [`Driver::arrived`], for several disks of a node.
    #[border::boxed]
    pub async fn arrived_all(
        &self,
        node: &str,
        mut disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
    ) -> Result<(), DriverError> {
        disks.retain(|(disk, store)| self.presence().arrived(*disk, node, Arc::clone(store), self.elapsed()));
        let disks: Vec<DiskId> = disks.into_iter().map(|(disk, _)| disk).collect();
        if disks.is_empty() {
            return Ok(());
        }
        self.publish();
        self.audit_groups_of(&disks);
        if self.presence().has_waited(self.elapsed()) {
            self.encode_after(|group| group.slots.iter().any(|slot| disks.contains(&slot.disk)));
        }
        if self.can_defer_plan(&disks) { Ok(()) } else { self.plan_arrival().await }
    }

    /// Whether planning can wait: these disks match the metadata, and others have yet to report to a new leader.
    /// Planning for each arrival would take time quadratic in the cluster size.
    fn can_defer_plan(&self, arrived: &[DiskId]) -> bool {
        let (state, presence) = (self.state(), self.presence());
        let slots = || state.groups.iter().flat_map(|group| &group.slots);
        let own = || slots().filter(|slot| arrived.contains(&DiskId(slot.disk)));
        !presence.has_waited(self.elapsed())
            && arrived.iter().all(|disk| own().any(|slot| slot.disk == disk.0))
            && own().all(|slot| slot.state != SlotState::Absent)
            && slots().any(|slot| slot.state == SlotState::In && presence.node(DiskId(slot.disk)).is_none())
    }

    /// The agent of a disk has restarted, possibly on an older copy of the disk. Its groups are compared.
    pub fn restarted(&self, disk: DiskId) {
        self.presence().set_unclean(disk);
        self.audit_groups_of(&[disk]);
        self.encode_after(|group| group.slots.iter().any(|slot| slot.disk == disk));
    }

    /// Reports that a disk is unreachable. [`AbsenceTimeouts`] determines what follows, and when.
    pub fn left(&self, disk: DiskId) {
        self.left_all(&[disk]);
    }

    /// As [`Driver::left`], for any number of disks.
    pub fn left_all(&self, disks: &[DiskId]) {
        if !disks.is_empty() {
            self.presence().left(disks, self.elapsed());
            self.publish();
        }
    }

    /// Notes the stamp in a heartbeat. A disk is not asked for its usage while its stamp stays the same.
    pub fn note_fragments(&self, disk: DiskId, stamp: Option<FragmentsStamp>) {
        self.presence().set_stamp(disk, stamp, self.elapsed());
    }

    /// The disk was removed from its node, which is alive. A blank disk of that node takes its place at once.
    pub fn gone(&self, disk: DiskId) {
        self.presence().gone(disk, self.elapsed());
        self.publish();
    }

    /// The disks that were [gone](Driver::gone) before this driver started, given all those of a node's first report. Without a
    /// blank disk among those there are none: the others may only be late, and nothing could take their place yet.
    pub fn replaced_on(&self, node: &str, reported: &[DiskId]) -> Vec<DiskId> {
        let state = self.state();
        let has_slot = |disk: &DiskId| {
            state.groups.iter().flat_map(|group| &group.slots).any(|slot| slot.disk == disk.0)
        };
        if reported.iter().all(has_slot) {
            return Vec::new();
        }
        let mut disks: Vec<DiskId> = self
            .records()
            .disks
            .iter()
            .filter(|(_, record)| record.node == node)
            .map(|(disk, _)| *disk)
            .collect();
        disks.retain(|disk| {
            !reported.contains(disk) && has_slot(disk) && self.presence().node(*disk).is_none()
        });
        disks
    }

    /// The most copies that a volume can have: the number of nodes with a disk that is not retired, absent nodes included.
    pub async fn nodes(&self) -> Result<usize, DriverError> {
        let disks = self.disk_nodes().await?.into_iter();
        let nodes = disks.map(|(disk, node, _)| node.unwrap_or_else(|| disk.to_string()));
        Ok(nodes.collect::<BTreeSet<_>>().len())
    }

    /// The disks that are not retired, each with its node, if that is known, and whether it has a slot.
    pub async fn disk_nodes(&self) -> Result<Vec<(DiskId, Option<String>, bool)>, DriverError> {
        let view = self.view();
        let disks = view.disks.iter().filter(|disk| !disk.is_retired);
        Ok(disks
            .map(|disk| (disk.id, disk.node.map(|node| view.nodes[node].name.clone()), disk.slots > 0))
            .collect())
    }

    /// Slots whose disk is away and that no other one can take over, for lack of nodes or space. 0 on one machine.
    pub fn stuck_slots(&self) -> usize {
        self.patience.map_or(0, |_| plan::stuck_slots(&self.view()))
    }

    /// Creates groups of this redundancy, now and whenever disks arrive, as far as there are nodes for them. To be called
    /// when a volume with it is created.
    pub async fn provide(&self, redundancy: Redundancy) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        Arc::make_mut(&mut self.schemes().demand).add_pool(Pool::any(redundancy));
        self.take(&[Step::Draw]).await
    }

    /// As [`Driver::provide`], for all redundancies and classes of a volume with these options, or for its node if it is strict.
    #[border::boxed]
    pub async fn provide_for(&self, options: &types::VolumeOptions) -> Result<(), DriverError> {
        self.provide_for_all(&[options]).await
    }

    pub(crate) async fn provide_for_all(&self, volumes: &[&types::VolumeOptions]) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        let mut demand = Demand::clone(&self.schemes().demand);
        let (default, now) = (Redundancy::copies(self.default_copies()), self.elapsed());
        volumes.iter().for_each(|options| demand.add_volume(options, default));
        self.schemes().set_demand(demand, now);
        self.take(&[Step::Draw]).await
    }

    /// Reconciles the groups with the state of the disks and nodes. To be called every second or so.
    #[border::boxed]
    pub async fn reconcile(&self) -> Result<(), DriverError> {
        if self.stores().values().any(|store| store.may_recover()) {
            plan::needed_after_hang(&self.view()).iter().for_each(|store| store.end_quarantine());
        }
        if self.patience.is_none() && !self.has(Feature::Jobs) {
            let all_work = self.presence().all_work();
            let is_whole = self.snapshot().iter().all(Group::is_whole);
            // A disk that hung may work again.
            let steps = &[Step::GiveUp, Step::TakeBack];
            return if all_work && is_whole { Ok(()) } else { self.apply_steps(steps).await };
        }
        if self.patience.is_some() {
            let suspected = self.presence().suspected();
            self.probe(suspected).await;
        }
        let _changing = self.changing.lock().await;
        if self.has(Feature::Jobs) {
            self.reload_records().await?;
            self.learn_schemes().await?;
        }
        let planned = self.take(plan::ALL).await;
        planned.and(self.update_records().await)
    }

    /// Asks the working disks whose fragments may have changed how much space each group takes on them.
    pub(crate) async fn measure(&self) {
        let disks = self.presence().to_measure();
        join_all(disks.into_iter().map(|disk| self.measure_disk(disk))).await;
    }

    /// The groups that have fragments on a disk, or `None` if it cannot tell.
    pub(crate) async fn measure_disk(&self, disk: DiskId) -> Option<crate::presence::Usage> {
        let store = self.presence().store(disk).filter(|store| !store.has_failed())?;
        let asked = self.elapsed();
        let usage = store.usage().await.ok();
        let usage =
            usage.map(|usage| Arc::new(usage.iter().map(|usage| (usage.group, usage.bytes)).collect()));
        self.presence().set_usage(disk, usage.clone(), asked);
        usage
    }

    /// Handles failed puts to these disks. In a cluster the cause may be the client's network, so each disk is probed
    /// before it counts as failed.
    async fn suspect(&self, disks: Vec<DiskId>) -> Result<(), DriverError> {
        match self.patience {
            None => {
                let mut presence = self.presence();
                let stores = presence.stores();
                // A hanging disk reports its own failure and may recover, so it is not marked here.
                let hangs = |disk: &DiskId| stores.get(disk).is_some_and(|store| store.may_recover());
                disks.into_iter().filter(|disk| !hangs(disk)).for_each(|disk| presence.suspect(disk, true));
            }
            Some(_) => self.probe(disks).await,
        }
        self.apply_steps(&[Step::GiveUp]).await
    }

    /// Probes disks, and suspects those that do not answer in time.
    async fn probe(&self, disks: Vec<DiskId>) {
        let answers = disks.into_iter().map(|disk| {
            let store = self.presence().store(disk);
            async move {
                let Some(store) = store else { return (disk, false) };
                tokio::select! {
                    biased;
                    // Both are cancel safe: a probe changes nothing.
                    answer = store.have(Vec::new()) => (disk, answer.is_ok() && !store.has_failed()),
                    () = async { self.clock.sleep(self.timeouts().silent).await } => (disk, false),
                }
            }
        });
        for (disk, answers) in join_all(answers).await {
            self.presence().suspect(disk, !answers);
        }
    }

    /// The cluster as it is known now. Reads no rows.
    pub(crate) fn view(&self) -> View {
        let (state, demand) = (self.state(), Arc::clone(&self.schemes().demand));
        let homes = self.schemes().homes.clone();
        let (now, wall) = (self.elapsed(), self.wall());
        let (records, mut presence) = (self.records(), self.presence());
        presence.note(now);
        View::new(Sources {
            state: &state,
            records: &records,
            presence: &presence,
            demand: &demand,
            homes: &homes,
            now,
            wall,
        })
    }

    /// The disks that can be reached, those without a slot among them.
    pub(crate) fn stores(&self) -> Stores {
        self.presence().stores()
    }

    /// The number of copies of volumes that set none. In a cluster their mounts write to the widest groups, and the
    /// setting of the directory in which they were created is unknown to other replicas.
    pub fn default_copies(&self) -> u8 {
        let widest = self.patience.and_then(|_| {
            self.state().groups.iter().filter(|group| group.needed == 1).map(|group| group.slots.len()).max()
        });
        u8::try_from(self.copies.max(widest.unwrap_or(0))).unwrap_or(u8::MAX)
    }

    /// The redundancy that a volume sets.
    pub(crate) fn redundancy_of(&self, volume: VolumeId) -> Option<Redundancy> {
        self.redundancy.lock().volumes.get(&volume)?.redundancy
    }

    /// What a volume's options say about its path policies.
    pub(crate) fn paths_of(&self, volume: VolumeId) -> types::PathSummary {
        self.redundancy.lock().volumes.get(&volume).map(|options| options.paths.clone()).unwrap_or_default()
    }

    pub(crate) fn schemes(&self) -> MutexGuard<'_, Schemes> {
        self.redundancy.lock()
    }

    /// Whether an extent may stay in a group of this redundancy because it is, or was, cold.
    pub(crate) fn is_cold_scheme(&self, row: &namespace::ExtentRow, scheme: Redundancy) -> bool {
        let cold = self.schemes().volumes.get(&row.id.volume).and_then(|options| options.cold_redundancy);
        row.codec.label().is_none() && cold.is_some_and(|cold| cold.for_extent(row.stored_len) == scheme)
    }

    /// How an extent should be stored, if its volume or its path says so.
    pub(crate) fn scheme_for(&self, row: &namespace::ExtentRow) -> Option<Redundancy> {
        let wanted = self.redundancy.lock().volumes.get(&row.id.volume)?.redundancy_for(row.codec.label());
        Some(wanted?.for_extent(row.stored_len))
    }

    /// The budget that all background scans of this leader share.
    pub fn scans(&self) -> &Arc<ScanBudget> {
        &self.scans
    }

    pub(crate) fn timeouts(&self) -> AbsenceTimeouts {
        self.patience.unwrap_or_default()
    }

    /// The time on the driver's monotonic clock.
    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.elapsed()
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.clock.sleep(time).await;
    }

    /// Seconds since 1970.
    pub fn wall(&self) -> u64 {
        self.clock.now().unix_secs()
    }

    pub(crate) fn state(&self) -> Arc<PlacementState> {
        Arc::clone(&self.state.lock())
    }

    pub(crate) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }

    pub(crate) fn presence(&self) -> MutexGuard<'_, Presence> {
        self.presence.lock()
    }
}
