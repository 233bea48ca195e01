//! Which redundancy the extents that a volume shares with its sources and its clones should have.
//!
//! An extent follows the rules of its *owner*, the volume that wrote it: it has the redundancy of its label if that is current, and
//! otherwise the owner's. A clone that needs more labels the extent, and the label stays current while any clone asks for it.

use std::collections::BTreeMap;

use types::{PathSummary, Redundancy, VolumeId};

use crate::driver::{Driver, Schemes};

/// The rules for the extents of one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rules {
    /// The volume's redundancy.
    pub(crate) own: Redundancy,
    pub(crate) cold: Option<Redundancy>,
    /// Its schemes are the current labels, including those that clones ask for.
    pub(crate) paths: PathSummary,
}

impl Rules {
    /// The redundancy of large extents with this label.
    pub(crate) fn scheme(&self, label: Option<Redundancy>) -> Redundancy {
        self.paths.current(label).unwrap_or(self.own)
    }

    /// The losses that an extent with this label survives when it is cold.
    pub(crate) fn tolerated_cold(&self, label: Option<Redundancy>) -> usize {
        let cold = self.cold.filter(|_| label.is_none());
        cold.unwrap_or(self.scheme(label)).tolerated().min(self.scheme(label).tolerated())
    }

    fn tolerances(&self) -> impl Iterator<Item = usize> {
        self.paths.schemes.iter().chain([&self.own]).map(|scheme| scheme.tolerated())
    }
}

/// A scan of a volume's files that compares each extent's redundancy label with the file's policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Walk {
    pub(crate) volume: VolumeId,
    pub(crate) rules: Rules,
    /// The volumes whose extents are scanned, with their redundancy rules.
    pub(crate) owners: BTreeMap<VolumeId, Rules>,
    /// The volume is the target of a job. Only then can its own extents get a lower redundancy, and only then does it override the
    /// cold redundancy of its sources.
    pub(crate) is_target: bool,
}

impl Walk {
    /// Whether some file's policy could require more redundancy than its extents have.
    fn may_raise(&self) -> bool {
        let has = |owner: &Rules| {
            let cold = owner.cold.filter(|_| self.is_target).map(Redundancy::tolerated);
            owner.tolerances().chain(cold).min()
        };
        self.owners.values().any(|owner| has(owner) < self.rules.tolerances().max())
    }
}

/// A volume whose redundancy is being changed, with the volumes that share extents with it.
pub(crate) struct Family {
    /// The volume and its sources.
    pub(crate) owners: BTreeMap<VolumeId, Rules>,
    /// The walks that must precede any move: that of the volume, then those of its clones.
    pub(crate) walks: Vec<Walk>,
}

impl Schemes {
    fn rules(&self, volume: VolumeId, default: Redundancy) -> Option<Rules> {
        let options = self.volumes.get(&volume)?;
        let (own, cold) = (options.redundancy.unwrap_or(default), options.cold_redundancy);
        Some(Rules { own, cold, paths: options.paths.clone() })
    }

    /// The walk over all extents that a volume uses.
    fn walk(&self, volume: VolumeId, default: Redundancy, is_target: bool) -> Option<Walk> {
        let owners = self.ancestors.get(&volume).into_iter().flatten().copied().chain([volume]);
        let owners = owners.filter_map(|owner| Some((owner, self.rules(owner, default)?))).collect();
        Some(Walk { volume, rules: self.rules(volume, default)?, owners, is_target })
    }
}

impl Driver {
    /// `None` if the volume is gone, or if its clones are not known yet.
    pub(crate) fn family(&self, volume: VolumeId) -> Option<Family> {
        let (default, service) = (Redundancy::copies(self.default_copies()), self.service());
        let schemes = self.schemes();
        if schemes.unread.iter().any(|other| service.partition_of(*other) == service.partition_of(volume)) {
            return None;
        }
        let own = schemes.walk(volume, default, true)?;
        let of_clones = schemes.ancestors.iter().filter(|(_, ancestors)| ancestors.contains(&volume));
        let of_clones = of_clones.filter_map(|(clone, _)| {
            let owners = BTreeMap::from([(volume, own.rules.clone())]);
            Some(Walk { volume: *clone, rules: schemes.rules(*clone, default)?, owners, is_target: false })
        });
        let is_needed = own.rules.paths != PathSummary::default() || own.may_raise();
        let walks = is_needed.then(|| own.clone()).into_iter().chain(of_clones.filter(Walk::may_raise));
        Some(Family { walks: walks.collect(), owners: own.owners.clone() })
    }

    /// The scans needed for the volumes whose path policies could require more redundancy than the data has.
    pub(crate) fn reviews(&self) -> BTreeMap<VolumeId, Walk> {
        let default = Redundancy::copies(self.default_copies());
        let schemes = self.schemes();
        let walks = schemes.volumes.keys().filter_map(|volume| schemes.walk(*volume, default, false));
        walks.filter(Walk::may_raise).map(|walk| (walk.volume, walk)).collect()
    }
}
