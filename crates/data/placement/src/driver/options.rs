//! Follows the options of all volumes, and derives from them what the driver needs. Only volumes that have changed are read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use meta_client::VolumeWatch;
use namespace::{PlacementChange, VolumeInfo};
use status::stretch::Stretch;
use types::{DeviceClass, Errno, Feature, Redundancy, Tier, VolumeId, VolumeOptions};

use super::{Driver, DriverError, Schemes};
use crate::demand::{Demand, Pool};
use crate::records::Goal;

/// The volumes whose ancestors are read concurrently.
const READS_AT_ONCE: usize = 64;

/// How long a class keeps its groups open after the last volume has stopped asking for it. Mounts notice a change a little later.
const CLASS_KEPT_FOR: Duration = Duration::from_secs(30);

/// How a volume stores cold data that stays on the disks. The default is like all other data.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Cold {
    pub(crate) redundancy: Option<Redundancy>,
    pub(crate) class: Option<DeviceClass>,
}

/// The tier and the storage of cold data of volumes, as they apply to the extents that each has written.
pub(crate) type TierMap = BTreeMap<VolumeId, (Tier, Cold)>;

/// The tiers of all volumes, in the forms that each step of tiering needs.
#[derive(Clone, Default)]
pub(crate) struct Tiers {
    pub(crate) all: Arc<TierMap>,
    /// The tiers of the volumes that have a cold redundancy or a cold class.
    pub(crate) cold: Arc<TierMap>,
    /// The ancestors of mirrored clones. What they have in the bucket stays there, because a clone may share it.
    pub(crate) shared: Arc<BTreeSet<VolumeId>>,
}

/// The volumes whose data may still be read, as their rows have them.
#[derive(Default)]
pub(super) struct Followed {
    watch: VolumeWatch,
    /// Their options and their ancestors, which never change.
    volumes: BTreeMap<VolumeId, (VolumeOptions, Vec<VolumeId>)>,
    /// The volumes whose ancestors have not been read yet.
    unread: BTreeSet<VolumeId>,
    /// The deleted volumes that have changed, and may have left the trash.
    deleted: BTreeSet<VolumeId>,
    /// The volumes that remain only for their clones and snapshots.
    purged: BTreeSet<VolumeId>,
    /// The volumes without an explicit redundancy, which may need the default recorded.
    unset: BTreeSet<VolumeId>,
    /// The names of the volumes that have no tier and are not deleted.
    without_tier: Arc<BTreeMap<VolumeId, String>>,
    /// What they need, and the default redundancy for which that was computed.
    demand: (Demand, Option<Redundancy>),
    /// Whether there is a change that has not been applied to [`Schemes`] yet.
    is_ahead: bool,
}

impl Driver {
    /// Reads the redundancies of the volumes, for which there have to be groups. The caller holds `changing`.
    pub(crate) async fn learn_schemes(&self) -> Result<(), DriverError> {
        // After a failure, or if this future is dropped, the next call lists all volumes again. That list leaves out a partition
        // of which nothing can be read.
        let mut followed = std::mem::take(&mut self.schemes().followed);
        self.follow(&mut followed).await?;
        let default = Redundancy::copies(self.default_copies());
        {
            let (mut schemes, is_ahead) = (self.schemes(), std::mem::take(&mut followed.is_ahead));
            if is_ahead {
                followed.publish(&mut schemes, default);
            }
            if is_ahead || followed.demand.1 != Some(default) {
                followed.demand = (Demand::default(), Some(default));
                schemes.volumes.values().for_each(|options| followed.demand.0.add_volume(options, default));
            }
        }
        let (demand, now) = (self.demand(&followed, default), self.elapsed());
        let mut schemes = self.schemes();
        schemes.set_demand(demand, now);
        schemes.without_tier = Arc::clone(&followed.without_tier);
        schemes.followed = followed;
        Ok(())
    }

    async fn follow(&self, followed: &mut Followed) -> Result<(), DriverError> {
        followed.is_ahead |= followed.volumes.is_empty();
        for (id, volume) in followed.watch.changed(self.service()).await? {
            let (mut now, volume) = (None, volume.filter(VolumeInfo::holds_data));
            match &volume {
                Some(volume) => self.schemes().used.insert(id, volume.used),
                None => self.schemes().used.remove(&id),
            };
            if volume.as_ref().is_some_and(VolumeInfo::is_deleted) {
                followed.deleted.insert(id);
            } else {
                followed.deleted.remove(&id);
                followed.is_ahead |= followed.purged.remove(&id);
            }
            followed.note_tier(id, volume.as_ref());
            if let Some(VolumeInfo { options, .. }) = volume {
                let ancestors = followed.volumes.get(&id).map(|(_, ancestors)| ancestors.clone());
                followed.unread.extend(ancestors.is_none().then_some(id));
                now = Some((options, ancestors.unwrap_or_default()));
            }
            followed.is_ahead |= followed.volumes.get(&id) != now.as_ref();
            match now.as_ref().is_some_and(|(options, _)| options.redundancy.is_none()) {
                true => followed.unset.insert(id),
                false => followed.unset.remove(&id),
            };
            match now {
                Some(now) => followed.volumes.insert(id, now),
                None => followed.volumes.remove(&id),
            };
            followed.watch.done(id);
        }
        self.read_ancestors(followed).await?;
        self.find_purged(followed).await;
        // In stretch mode, such a volume would prefer whole groups of one copy while a data center is away.
        let is_stretched = self.is_stretched() && self.default_copies() >= Stretch::COPIES;
        if is_stretched || (self.patience.is_none() && self.has(Feature::Policies)) {
            self.set_defaults(followed).await?;
        }
        Ok(())
    }

    /// Reads the ancestors of new volumes. Those of a partition that is down are read when it returns.
    async fn read_ancestors(&self, followed: &mut Followed) -> Result<(), DriverError> {
        let Followed { volumes, unread, is_ahead, .. } = followed;
        // There are no clones below feature level 1.
        unread.retain(|id| volumes.contains_key(id) && self.has(Feature::Snapshots));
        let ids: Vec<_> = unread.iter().copied().filter(|id| self.service().is_reachable(*id)).collect();
        for ids in ids.chunks(READS_AT_ONCE) {
            let answers = join_all(ids.iter().map(|id| self.ancestors(*id))).await;
            for (id, answer) in ids.iter().zip(answers) {
                let Some((options, ancestors)) = volumes.get_mut(id) else { continue };
                match answer {
                    Ok(answer) => *ancestors = answer,
                    // Tiering would take the shared data of a mirror out of the bucket.
                    Err(error) if options.tier.uploads_all() => return Err(error),
                    Err(_) => continue,
                }
                unread.remove(id);
                *is_ahead = true;
            }
        }
        Ok(())
    }

    /// Tells the purged volumes from those in the trash. One that cannot be read now is tried again in the next round.
    async fn find_purged(&self, followed: &mut Followed) {
        let Followed { deleted, purged, is_ahead, .. } = followed;
        let ids: Vec<_> = deleted.iter().copied().filter(|id| self.service().is_reachable(*id)).collect();
        for ids in ids.chunks(READS_AT_ONCE) {
            let answers = join_all(ids.iter().map(|id| self.is_purged(*id))).await;
            for (id, answer) in ids.iter().zip(answers) {
                let Ok(is_purged) = answer else { continue };
                *is_ahead |= if is_purged { purged.insert(*id) } else { purged.remove(id) };
                deleted.remove(id);
            }
        }
    }

    /// Records the default number of copies in volumes that have none. Such a volume would otherwise write to the
    /// groups of any volume with more copies.
    async fn set_defaults(&self, followed: &mut Followed) -> Result<(), DriverError> {
        let default = Redundancy::copies(self.default_copies());
        for id in followed.unset.clone().into_iter().filter(|id| self.service().is_reachable(*id)) {
            match self.change(PlacementChange::set_redundancy(id, default)).await {
                Err(DriverError::Refused(Errno::ENOENT)) => {}
                done => {
                    done?;
                    followed.volumes.entry(id).and_modify(|(options, _)| options.redundancy = Some(default));
                    followed.is_ahead = true;
                }
            }
            followed.unset.remove(&id);
        }
        Ok(())
    }

    /// What needs open groups: the volumes, and the jobs that are under way.
    fn demand(&self, followed: &Followed, default: Redundancy) -> Demand {
        let mut demand = followed.demand.0.clone();
        if self.patience.is_none() && (!self.has(Feature::Policies) || demand.pools.is_empty()) {
            demand.add_pool(Pool::any(Redundancy::of_group(self.copies, 1)));
        }
        if self.is_stretched() {
            demand.add_pool(Pool::any(Redundancy::copies(Stretch::COPIES)));
        }
        if self.is_restoring() {
            self.hints().found_schemes.iter().for_each(|scheme| demand.add_pool(Pool::any(*scheme)));
        }
        // Mounts write with the old redundancy until they notice a change.
        for job in self.records().active_jobs() {
            if let Goal::Redundancy { volume, from, to } = job.goal {
                let known = followed.volumes.get(&VolumeId(volume));
                let mut options = known.map(|(options, _)| options.clone()).unwrap_or_default();
                for scheme in [from, to] {
                    options.redundancy = Some(scheme);
                    demand.add_volume(&options, default);
                }
            }
        }
        demand
    }
}

impl Schemes {
    /// Replaces the demand, but keeps the pools of classes that were asked for within [`CLASS_KEPT_FOR`].
    pub(super) fn set_demand(&mut self, mut demand: Demand, now: Duration) {
        self.last_asked
            .extend(demand.pools.iter().filter(|pool| pool.class.is_some()).map(|pool| (*pool, now)));
        self.last_asked.retain(|_, asked| now < *asked + CLASS_KEPT_FOR);
        demand.pools.extend(self.last_asked.keys());
        self.demand = Arc::new(demand);
    }
}

impl Followed {
    fn note_tier(&mut self, id: VolumeId, volume: Option<&VolumeInfo>) {
        let lacking = volume.filter(|volume| !volume.is_deleted() && !volume.options.has_tier());
        let name = lacking.map(|volume| String::from_utf8_lossy(&volume.name).into_owned());
        // A change copies the map, and most rows change only in their usage.
        if self.without_tier.get(&id) != name.as_ref() {
            let all = Arc::make_mut(&mut self.without_tier);
            match name {
                Some(name) => all.insert(id, name),
                None => all.remove(&id),
            };
        }
    }

    fn publish(&self, schemes: &mut Schemes, default: Redundancy) {
        schemes.volumes = self.volumes.iter().map(|(id, (options, _))| (*id, options.clone())).collect();
        (schemes.unread, schemes.version) = (self.unread.clone(), schemes.version + 1);
        schemes.mirrored.clear();
        schemes.ancestors.clear();
        schemes.of_clones.clear();
        let mut shared = BTreeSet::<VolumeId>::new();
        for (id, (options, ancestors)) in &self.volumes {
            if options.tier.uploads_all() {
                schemes.mirrored.insert(*id);
                shared.extend(ancestors);
            }
            schemes.ancestors.extend((!ancestors.is_empty()).then(|| (*id, ancestors.clone())));
            // Shared extents keep their label while a path of a clone asks for it, or a clone that has more than their owner.
            let own = options.redundancy.unwrap_or(default);
            for (ancestor, (theirs, _)) in ancestors.iter().filter_map(|id| self.volumes.get_key_value(id)) {
                let mut unlabeled =
                    theirs.cold_redundancy.into_iter().chain([theirs.redundancy.unwrap_or(default)]);
                let has_more = unlabeled.any(|theirs| theirs.tolerated() < own.tolerated());
                let labels = schemes.of_clones.entry(*ancestor).or_default();
                labels.extend(options.paths.schemes.iter().copied().chain(has_more.then_some(own)));
            }
        }
        schemes.count_homes();
        schemes.choose_heirs(&self.purged);
        schemes.share_classes(&self.purged);
        for (id, labels) in &schemes.of_clones {
            if let Some(options) = schemes.volumes.get_mut(id) {
                options.paths.schemes.extend(labels);
                options.paths.schemes.sort();
                options.paths.schemes.dedup();
            }
        }
        let tier = |(id, options): (&VolumeId, &VolumeOptions)| {
            let is_shared_with_a_mirror = options.tier == Tier::Local && shared.contains(id);
            let cold = Cold { redundancy: options.cold_redundancy, class: options.cold_device_class() };
            (*id, (if is_shared_with_a_mirror { Tier::Mirror } else { options.tier }, cold))
        };
        let all: TierMap = schemes.volumes.iter().map(tier).collect();
        let cold = all
            .iter()
            .filter(|(_, (_, cold))| *cold != Cold::default())
            .map(|(id, tier)| (*id, *tier))
            .collect();
        schemes.tiers = Tiers { all: Arc::new(all), cold: Arc::new(cold), shared: Arc::new(shared) };
    }
}
