//! The task that finds the volumes which can get more copies because nodes have joined. `admin/growth.rs` starts their jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use namespace::{Answer, Query};
use types::{DeviceClass, Errno, VolumeId, VolumeOptions};

use crate::admin::growth::{Choice, can_grow, choice_key};
use crate::driver::{Driver, DriverError};
use crate::plan::avoidance::is_spot;
use crate::records::Job;
use crate::view::View;

/// How long the nodes must allow the same number of copies, so that nodes which join together cause one job.
const SETTLE: Duration = Duration::from_secs(10);

/// The time until a volume that could not grow is tried again.
const RETRY: Duration = Duration::from_secs(60);

/// No job starts while this many are changing a redundancy.
const RUNNING_MAX: usize = 8;

/// The records that one step may delete.
const PRUNED_MAX: usize = 64;

/// The state of the task. A new leader starts again from the records.
pub(crate) struct Grower {
    driver: Arc<Driver>,
    /// The volumes that lack copies: how many they can have, and the time of the next attempt.
    due: BTreeMap<VolumeId, (u8, Duration)>,
}

/// The number of nodes with a disk of this class that takes new data. Spot nodes do not count: they vanish together, and the volume
/// would go on needing them.
fn nodes_with(view: &View, class: Option<DeviceClass>) -> u8 {
    let disks = view.disks.iter().filter(|disk| disk.works && view.is_in_use(disk) && disk.suits(class));
    let nodes = disks.filter_map(|disk| disk.node).filter(|node| !is_spot(view, *node));
    u8::try_from(nodes.collect::<BTreeSet<_>>().len()).unwrap_or(u8::MAX)
}

impl Grower {
    pub(crate) fn new(driver: Arc<Driver>) -> Grower {
        Grower { driver, due: BTreeMap::new() }
    }

    /// Tries to start the job of one volume.
    pub(crate) async fn step(&mut self) -> Result<(), DriverError> {
        if !self.driver.grows_redundancy() {
            return Ok(());
        }
        let jobs = self.driver.active_jobs();
        let busy: BTreeSet<VolumeId> = jobs.iter().filter_map(|job| job.goal.volume()).collect();
        let (automatic, obsolete) = self.candidates(&busy);
        self.find_due(&automatic);
        // A job that waits for something does not keep other volumes from their copies.
        let is_copying =
            |job: &&Job| job.goal.volume().is_some() && job.is_running() && job.report.message.is_none();
        let (driver, now) = (&self.driver, self.driver.elapsed());
        let ready = self
            .due
            .iter_mut()
            .filter(|(id, (_, at))| *at <= now && !busy.contains(*id) && driver.service().is_reachable(**id));
        if jobs.iter().filter(is_copying).count() < RUNNING_MAX
            && let Some((id, (copies, at))) = ready.min_by_key(|(_, (_, at))| *at)
        {
            *at = now + RETRY;
            let grown = driver.grow(*id, *copies).await;
            let mut obstacles = driver.growth.obstacles.lock();
            match grown {
                Ok(()) => _ = obstacles.remove(id),
                Err(problem) => {
                    if !obstacles.contains_key(id) {
                        tracing::warn!(volume = %id, why = problem.message, "cannot add copies to a volume yet");
                    }
                    obstacles.insert(*id, problem.message);
                }
            }
        }
        self.prune(obsolete).await
    }

    /// The volumes that may get more copies, each with its limit; and those whose records may be needless.
    fn candidates(&self, busy: &BTreeSet<VolumeId>) -> (Vec<(VolumeId, VolumeOptions, u8)>, Vec<VolumeId>) {
        let choices = self.driver.choices();
        let schemes = self.driver.schemes();
        let automatic =
            schemes.volumes.iter().filter(|(_, options)| can_grow(options)).filter_map(|(id, options)| {
                let up_to = choices.get(id).copied().or_else(|| self.driver.implied_choice(options))?.up_to?;
                options.copies().is_none_or(|has| has < up_to).then(|| (*id, options.clone(), up_to))
            });
        let obsolete = choices.iter().filter(|(id, choice)| {
            let is_grown = |options: &VolumeOptions| choice.up_to.is_some() && !can_grow(options);
            schemes.volumes.get(*id).is_none_or(is_grown)
                && !busy.contains(*id)
                && self.driver.service().is_reachable(**id)
        });
        (automatic.collect(), obsolete.map(|(id, _)| *id).take(PRUNED_MAX).collect())
    }

    fn find_due(&mut self, automatic: &[(VolumeId, VolumeOptions, u8)]) {
        let earlier = std::mem::take(&mut self.due);
        if let Some(view) = (!automatic.is_empty()).then(|| self.driver.view()).filter(|view| view.is_settled)
        {
            let (mut nodes, settled) = (BTreeMap::new(), self.driver.elapsed() + SETTLE);
            for (id, options, up_to) in automatic {
                // Cold data with a redundancy of its own needs no more nodes.
                let cold = options.cold_device_class().filter(|_| options.cold_redundancy.is_none());
                let classes = options.paths.classes.iter().copied().chain(cold).map(Some);
                let copies = classes
                    .chain([options.device_class()])
                    .map(|class| *nodes.entry(class).or_insert_with(|| nodes_with(&view, class)))
                    .fold(*up_to, u8::min);
                if copies > options.copies().unwrap_or(1) {
                    let known = earlier.get(id).copied().filter(|(before, _)| *before == copies);
                    self.due.insert(*id, known.unwrap_or((copies, settled)));
                }
            }
        }
        self.driver.growth.obstacles.lock().retain(|id, _| self.due.contains_key(id));
    }

    /// Deletes the records of volumes that are gone or fully grown. The rows decide, because a new volume is not known at once.
    async fn prune(&self, candidates: Vec<VolumeId>) -> Result<(), DriverError> {
        let driver = &self.driver;
        for volume in candidates {
            let is_gone = match driver.service().read(Query::Volume { volume }).await? {
                Answer::Volume(row) if row.holds_data() && can_grow(&row.options) => continue,
                Answer::Volume(row) => !row.holds_data(),
                Answer::Failed(Errno::ENOENT) => true,
                _ => continue,
            };
            let (_changing, key) = (driver.lock_changes().await, choice_key(volume));
            let is_automatic = driver.record::<Choice>(&key).is_some_and(|choice| choice.up_to.is_some());
            if is_gone || is_automatic {
                driver.delete_record(&key).await?;
            }
        }
        Ok(())
    }
}
