//! Follows the options of all volumes, and derives from them what the driver needs. Only volumes that have changed are read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meta_client::VolumeWatch;
use namespace::{PlacementChange, VolumeInfo};
use types::{Errno, Redundancy, Tier, VolumeId, VolumeOptions};

use super::{Driver, DriverError, Schemes};
use crate::records::Goal;

/// The tier and the cold redundancy of volumes, as they apply to the extents that each has written.
pub(crate) type TierMap = BTreeMap<VolumeId, (Tier, Option<Redundancy>)>;

/// The tiers of all volumes, in the forms that each step of tiering needs.
#[derive(Clone, Default)]
pub(crate) struct Tiers {
    pub(crate) all: Arc<TierMap>,
    /// Those with a cold redundancy.
    pub(crate) cold: Arc<TierMap>,
}

/// The volumes whose data may still be read, as their rows have them.
#[derive(Default)]
pub(super) struct Followed {
    watch: VolumeWatch,
    /// Their options, and their ancestors if the options apply to shared extents too.
    volumes: BTreeMap<VolumeId, (VolumeOptions, Vec<VolumeId>)>,
    /// Those that have no redundancy of their own and may have to get one.
    unset: BTreeSet<VolumeId>,
    /// All their redundancies; `None` is the default.
    redundancies: BTreeSet<Option<Redundancy>>,
    /// Whether [`Schemes`] lacks a change.
    is_ahead: bool,
}

impl Driver {
    /// Reads the redundancies of the volumes, for which there have to be groups. The caller holds `changing`.
    pub(crate) async fn learn_schemes(&self) -> Result<(), DriverError> {
        // After a failure, or if this future is dropped, the next call lists all volumes again. That list leaves out a partition
        // of which nothing can be read.
        let mut followed = std::mem::take(&mut self.schemes().followed);
        self.follow(&mut followed).await?;
        let wanted = self.wanted(&followed);
        let mut schemes = self.schemes();
        schemes.wanted = wanted;
        if std::mem::take(&mut followed.is_ahead) {
            followed.publish(&mut schemes);
        }
        schemes.followed = followed;
        Ok(())
    }

    async fn follow(&self, followed: &mut Followed) -> Result<(), DriverError> {
        followed.is_ahead |= followed.volumes.is_empty();
        for (id, volume) in followed.watch.changed(self.service()).await? {
            let mut now = None;
            if let Some(VolumeInfo { options, .. }) = volume.filter(VolumeInfo::holds_data) {
                let is_inherited = options.tier.uploads_all() || !options.paths.schemes.is_empty();
                // A volume whose partition is down is listed again when that returns.
                let needs_ancestors = is_inherited && self.service().is_reachable(id);
                now = Some((options, if needs_ancestors { self.ancestors(id).await? } else { Vec::new() }));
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
        if self.patience.is_none() && self.level() > 0 {
            self.set_defaults(followed).await?;
        }
        if followed.is_ahead {
            followed.redundancies =
                followed.volumes.values().flat_map(|(options, _)| options.redundancies()).collect();
        }
        Ok(())
    }

    /// Without a number of its own, a volume would write to the groups of any volume with more copies.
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

    /// The redundancies that need open groups.
    fn wanted(&self, followed: &Followed) -> BTreeSet<Redundancy> {
        let default = Redundancy::copies(self.default_copies());
        let mut wanted: BTreeSet<_> =
            followed.redundancies.iter().map(|one| one.unwrap_or(default)).collect();
        if self.patience.is_none() && (self.level() == 0 || wanted.is_empty()) {
            wanted.insert(Redundancy::of_group(self.copies, 1));
        }
        // Mounts write with the old redundancy until they notice a change.
        for job in self.records().active_jobs() {
            if let Goal::Redundancy { from, to, .. } = job.goal {
                wanted.extend([from, to]);
            }
        }
        wanted.into_iter().flat_map(|redundancy| [redundancy, redundancy.as_copies()]).collect()
    }
}

impl Followed {
    fn publish(&self, schemes: &mut Schemes) {
        schemes.volumes = self.volumes.iter().map(|(id, (options, _))| (*id, options.clone())).collect();
        schemes.mirrored.clear();
        for (id, (options, ancestors)) in &self.volumes {
            if options.tier.uploads_all() {
                schemes.mirrored.extend(ancestors.iter().chain([id]));
            }
            // Shared extents keep their label for as long as a path of a clone asks for it.
            for ancestor in ancestors.iter().filter(|_| !options.paths.schemes.is_empty()) {
                if let Some(ancestor) = schemes.volumes.get_mut(ancestor) {
                    ancestor.paths.schemes.extend(&options.paths.schemes);
                    ancestor.paths.schemes.sort();
                    ancestor.paths.schemes.dedup();
                }
            }
        }
        let tier = |(id, options): (&VolumeId, &VolumeOptions)| {
            let is_shared_with_a_mirror = options.tier == Tier::Local && schemes.mirrored.contains(id);
            (
                *id,
                (if is_shared_with_a_mirror { Tier::Mirror } else { options.tier }, options.cold_redundancy),
            )
        };
        let all: TierMap = schemes.volumes.iter().map(tier).collect();
        let cold =
            all.iter().filter(|(_, (_, cold))| cold.is_some()).map(|(id, tier)| (*id, *tier)).collect();
        schemes.tiers = Tiers { all: Arc::new(all), cold: Arc::new(cold) };
    }
}
