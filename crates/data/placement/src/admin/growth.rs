//! Records whether somebody chose a volume's redundancy, and adds copies to a volume whose redundancy nobody chose.
//!
//! The choice is a record, not an option in the volume's row, because older clients cannot mount a volume with an unknown option.

use std::collections::BTreeMap;

use namespace::{PlacementChange, VolumeInfo};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use status::admin::AdminAnswer;
use status::growth::{COPIES_MAX, Growth, SetGrowth};
use status::problem::Problem;
use status::stretch::Stretch;
use tokio::sync::RwLock;
use types::{Feature, Redundancy, VolumeId, VolumeLocality, VolumeOptions};

use super::Answered;
use crate::driver::{BY_CLUSTER, Driver, DriverError};
use crate::records::{Goal, Job};

/// What the key of a [`Choice`] begins with. The volume's ID follows.
const CHOICE: &str = "growth/";

/// The record of who decides a volume's redundancy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Choice {
    /// The most copies that the cluster gives it; `None` if somebody has chosen.
    pub(crate) up_to: Option<u8>,
}

impl Choice {
    const CHOSEN: Choice = Choice { up_to: None };
    const AUTOMATIC: Choice = Choice { up_to: Some(COPIES_MAX) };
}

/// What the requests and the task that adds copies share.
#[derive(Default)]
pub(crate) struct State {
    /// A request that chooses a redundancy holds it for reading, and the task for writing, so that the task never overrides a choice.
    /// It is taken before `changing`.
    pub(super) turn: RwLock<()>,
    /// Why volumes have not got their copies.
    pub(crate) obstacles: Mutex<BTreeMap<VolumeId, String>>,
}

pub(crate) fn choice_key(volume: VolumeId) -> String {
    format!("{CHOICE}{}", volume.0)
}

/// Whether a volume with these options could get more copies. A read-only clone only shows the data of its source.
pub(crate) fn can_grow(options: &VolumeOptions) -> bool {
    let is_low = |redundancy: Redundancy| !redundancy.is_coded() && redundancy.width() < COPIES_MAX.into();
    options.redundancy.is_none_or(is_low)
        && !options.is_read_only
        && options.locality() != VolumeLocality::Strict
}

impl Driver {
    /// Whether volumes get more copies as nodes join. The leader then decides the redundancy of a new volume that names none.
    pub fn grows_redundancy(&self) -> bool {
        self.has(Feature::GrowingRedundancy) && self.presence().is_cluster()
    }

    /// The recorded choices of all volumes.
    pub(crate) fn choices(&self) -> BTreeMap<VolumeId, Choice> {
        let choices = self.records_under::<Choice>(CHOICE).into_iter();
        choices.filter_map(|(id, choice)| Some((VolumeId(id.parse().ok()?), choice))).collect()
    }

    /// The choice that a volume's row implies. Nobody chose for one without a redundancy, unless `holdfast up` gave the data
    /// directory several copies before it became a cluster.
    pub(crate) fn implied_choice(&self, options: &VolumeOptions) -> Option<Choice> {
        (options.redundancy.is_none() && self.copies == 1).then_some(Choice::AUTOMATIC)
    }

    fn choice(&self, volume: &VolumeInfo) -> Option<Choice> {
        self.record(&choice_key(volume.id)).or_else(|| self.implied_choice(&volume.options))
    }

    /// The caller holds `changing`.
    async fn put_choice(&self, volume: VolumeId, choice: Choice) -> Result<(), DriverError> {
        let key = choice_key(volume);
        if self.record(&key) == Some(choice) { Ok(()) } else { self.put_record(&key, &choice).await }
    }

    /// Whether the cluster adds copies to a volume. `None` if it could not, whoever chose its redundancy.
    pub fn growth_of(&self, volume: &VolumeInfo) -> Option<Growth> {
        if !self.grows_redundancy() {
            return None;
        }
        let choice = self.choice(volume);
        if choice.is_some_and(|choice| choice != Choice::CHOSEN)
            && let Some(Job { goal: Goal::Redundancy { from, to, .. }, .. }) = self.active_conversion(volume)
            && from != to
        {
            return Some(Growth::Copying { from: from.to_string() });
        }
        can_grow(&volume.options).then(|| match choice.map(|choice| choice.up_to) {
            None => Growth::Unknown,
            Some(None) => Growth::Chosen,
            Some(Some(up_to)) => {
                Growth::Automatic { up_to, obstacle: self.growth.obstacles.lock().get(&volume.id).cloned() }
            }
        })
    }

    pub(super) async fn set_growth(&self, request: &SetGrowth) -> Answered {
        if !self.grows_redundancy() {
            return Err(DriverError::LevelTooLow.into());
        }
        let volume = self.volume_named(&request.volume).await?;
        let _turn = self.growth.turn.read().await;
        let _changing = self.lock_changes().await;
        let is_chosen = match self.choice(&volume) {
            Some(choice) => choice == Choice::CHOSEN,
            None => self.may_have_changed(volume.id, request.created_at),
        };
        let up_to = request.up_to.filter(|_| !is_chosen).map(|up_to| up_to.min(COPIES_MAX));
        self.put_choice(volume.id, Choice { up_to }).await?;
        Ok(AdminAnswer::Done)
    }

    /// Whether a job has changed the volume's redundancy, or some job since `created_at` is no longer in the history.
    fn may_have_changed(&self, id: VolumeId, created_at: u64) -> bool {
        let records = self.records();
        let is_change = |job: &Job| matches!(job.goal, Goal::Redundancy { volume, from, to } if volume == id.0 && from != to);
        let after_gap =
            records.jobs.values().rfind(|job| job.id() > 1 && !records.jobs.contains_key(&(job.id() - 1)));
        records.jobs.values().any(is_change)
            || after_gap
                .is_some_and(|job| job.report.history.first().is_none_or(|start| start.at > created_at))
    }

    /// Records that somebody has chosen the redundancy of a volume. The caller holds the [turn](State::turn).
    pub(super) async fn note_chosen(&self, volume: VolumeId) -> Result<(), DriverError> {
        if !self.grows_redundancy() {
            return Ok(());
        }
        let _changing = self.lock_changes().await;
        self.put_choice(volume, Choice::CHOSEN).await
    }

    /// Lets a new clone grow if its source does, or if the source has one copy only because it is strict.
    pub async fn inherit_growth(&self, source: &VolumeInfo, clone: VolumeId) -> Result<(), DriverError> {
        let is_strict = source.options.locality() == VolumeLocality::Strict;
        let inherited = if is_strict { Some(Choice::AUTOMATIC) } else { self.choice(source) };
        let Some(choice) = inherited.filter(|_| self.grows_redundancy()) else { return Ok(()) };
        let _changing = self.lock_changes().await;
        self.put_choice(clone, choice).await
    }

    /// The redundancy of a new volume with these options, if the leader decides it.
    pub(crate) async fn initial_redundancy(&self, options: &VolumeOptions) -> Option<Redundancy> {
        if options.redundancy.is_some() || !can_grow(options) || !self.grows_redundancy() {
            return None;
        }
        Some(Redundancy::copies(match self.is_stretched() {
            true => Stretch::COPIES,
            false => self.placeable_copies(self.nodes().await.ok()?.clamp(1, COPIES_MAX.into()) as u8),
        }))
    }

    /// Gives a volume that was just created without a redundancy its first one. A repeated creation leaves a used volume alone.
    pub(crate) async fn begin_growth(&self, id: VolumeId, redundancy: Redundancy) -> Result<(), DriverError> {
        let _turn = self.growth.turn.read().await;
        let volume = self.volume_with_data(id).await?;
        if volume.is_none_or(|volume| volume.options.redundancy.is_some() || volume.used > 0) {
            return Ok(());
        }
        let _changing = self.lock_changes().await;
        if self.record(&choice_key(id)) == Some(Choice::CHOSEN) {
            return Ok(());
        }
        self.put_choice(id, Choice::AUTOMATIC).await?;
        self.change(PlacementChange::set_redundancy(id, redundancy)).await
    }

    /// Starts the job that gives a volume `copies`, or as many as fit, unless somebody has chosen its redundancy by now.
    ///
    /// # Errors
    /// Why it cannot get more than it has.
    pub(crate) async fn grow(&self, id: VolumeId, copies: u8) -> Result<(), Problem> {
        let Some(volume) = self.volume_with_data(id).await? else { return Ok(()) };
        if volume.is_deleted() || !can_grow(&volume.options) {
            return Ok(());
        }
        let name = String::from_utf8_lossy(&volume.name).into_owned();
        // A volume without a redundancy writes to the widest groups, and its older data may have fewer copies.
        let fewest = volume.options.copies().map_or_else(|| self.default_copies(), |has| has + 1);
        let mut copies = copies.max(fewest);
        let conversion = loop {
            let wanted = Redundancy::copies(copies);
            let checked = async {
                let new = VolumeOptions { redundancy: Some(wanted), ..volume.options.clone() };
                self.check_new_placement(&name, &volume, &new).await?;
                self.check_conversion(&volume, wanted).await
            };
            match checked.await {
                Err(_) if copies > fewest => copies -= 1,
                checked => break checked?,
            }
        };
        // The checks can take seconds, in which the volume may have been changed.
        let _turn = self.growth.turn.write().await;
        let is_same = |now: VolumeInfo| now.options == volume.options && !now.is_deleted();
        if !self.volume_with_data(id).await?.is_some_and(is_same) || self.active_conversion(&volume).is_some()
        {
            return Ok(());
        }
        let is_allowed = |up_to: u8| copies <= up_to || volume.options.redundancy.is_none();
        let changing = self.lock_changes().await;
        let Some(choice) = self.choice(&volume).filter(|choice| choice.up_to.is_some_and(is_allowed)) else {
            return Ok(());
        };
        self.put_choice(id, choice).await?;
        drop(changing);
        self.convert(&name, &volume, conversion, BY_CLUSTER).await.map(drop)
    }
}
