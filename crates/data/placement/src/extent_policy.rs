//! What the options of its volume ask of an extent's location, and whether the extent is there.
//!
//! An extent follows the volume that wrote it, even if clones share it; for a purged volume, see `driver/heirs.rs`, and for
//! clones in a faster class, `driver/clone_classes.rs`.
//!
//! [`extents::Rule`] decides; this adds what only matters for stored data: cold data may be in the cold class, and a clone may need
//! more copies than a strict volume can have.

use std::collections::BTreeMap;
use std::sync::Arc;

use extents::{GroupPlace, Rule};
use namespace::ExtentRow;
use types::{DeviceClass, Redundancy, VolumeId, VolumeLocality};

use crate::driver::Driver;

/// Why an extent is not where it should be.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Misplaced {
    /// Some of its disks have another class.
    Class,
    /// Its volume is strict, and its group is not pinned to the volume's node; or the reverse.
    Pinning,
    /// It has no copy on its volume's home node. This breaks only a preference.
    Home,
}

/// One misplaced extent for each volume, reason, class of its path and class of its group. If that extent cannot be moved, the
/// others of its kind cannot either.
pub(crate) type Samples = BTreeMap<(VolumeId, Misplaced, [Option<DeviceClass>; 2]), ExtentRow>;

/// The policy of those extents of a volume that have the same class label.
#[derive(Clone, Debug)]
pub(crate) struct ExtentPolicy {
    rule: Rule,
    /// `None` also if the extent's path has a class, which goes before the cold class.
    pub(crate) cold_class: Option<DeviceClass>,
    pub(crate) locality: VolumeLocality,
    /// Whether only a clone asks for the class, and not the volume that wrote the extent.
    pub(crate) is_for_clone: bool,
}

impl ExtentPolicy {
    /// The class of data that is not cold.
    pub(crate) fn class(&self) -> Option<DeviceClass> {
        self.rule.needs.class
    }

    /// The node that should have a copy.
    pub(crate) fn home(&self) -> Option<&str> {
        self.rule.likes.near.as_deref()
    }

    pub(crate) fn is_narrow(&self) -> bool {
        self.rule.likes.narrow.is_some()
    }

    /// Whether some groups with the right redundancy are not allowed, apart from pinned ones.
    pub(crate) fn has_requirements(&self) -> bool {
        self.class().is_some() || self.locality == VolumeLocality::Strict
    }

    /// Whether all groups that are not pinned are equally good.
    pub(crate) fn is_indifferent(&self) -> bool {
        !self.has_requirements() && self.cold_class.is_none() && self.rule.is_indifferent()
    }

    /// Whether a group belongs to the cold class.
    pub(crate) fn is_cold(&self, place: &GroupPlace) -> bool {
        self.cold_class.is_some() && place.class == self.cold_class
    }

    /// The rule for storing the extent with this redundancy and class.
    pub(crate) fn rule(&self, scheme: Redundancy, class: Option<DeviceClass>) -> Rule {
        let mut rule = self.rule.clone().with_redundancy(Some(scheme)).with_class(class);
        // Only a clone asks for more copies of a strict volume's data. They cannot all be on one node.
        rule.needs.pinned_to.take_if(|_| scheme.width() > 1);
        rule
    }

    /// The rules under which the extent may be stored, best first. If it is in the cold class now (`from`), it should stay there.
    pub(crate) fn rules(&self, scheme: Redundancy, from: Option<&GroupPlace>) -> Vec<Rule> {
        let mut classes = vec![self.class()];
        classes.extend(self.cold_class.map(Some));
        if from.is_some_and(|from| self.is_cold(from)) {
            classes.reverse();
        }
        classes.into_iter().map(|class| self.rule(scheme, class)).collect()
    }

    /// As [`ExtentPolicy::rules`], for a move that must happen: the preferences yield if their groups have no room.
    pub(crate) fn required_rules(&self, scheme: Redundancy, from: Option<&GroupPlace>) -> Vec<Rule> {
        let relaxed = |rule: Rule| {
            let mut any = rule.clone();
            (any.likes.near, any.likes.narrow) = (None, None);
            let any = (any != rule).then_some(any);
            std::iter::once(rule).chain(any)
        };
        self.rules(scheme, from).into_iter().flat_map(relaxed).collect()
    }

    /// The rule for data whose safety goes before its policy: any group that is not pinned. A job corrects its location later.
    pub(crate) fn last_resort(&self, scheme: Redundancy) -> Rule {
        let mut rule = self.rule(scheme, None);
        (rule.needs.pinned_to, rule.likes.near, rule.likes.narrow) = (None, None, None);
        rule
    }

    /// Why a group is the wrong place for the extent, if it is. The group's redundancy is not judged.
    pub(crate) fn misplaced(&self, scheme: Redundancy, place: &GroupPlace) -> Option<Misplaced> {
        if !self.rule(scheme, None).allows(scheme, place) {
            Some(Misplaced::Pinning)
        } else if self.class().is_some() && self.class() != place.class && !self.is_cold(place) {
            Some(Misplaced::Class)
        } else {
            self.home().filter(|home| !place.has_node(home)).map(|_| Misplaced::Home)
        }
    }
}

/// Looks up the policies of extents. It remembers them, so it is for one step of a task.
pub(crate) struct ExtentPolicies<'a> {
    driver: &'a Driver,
    known: BTreeMap<(VolumeId, Option<DeviceClass>), Option<Arc<ExtentPolicy>>>,
}

impl<'a> ExtentPolicies<'a> {
    pub(crate) fn new(driver: &'a Driver) -> ExtentPolicies<'a> {
        ExtentPolicies { driver, known: BTreeMap::new() }
    }

    /// `None` if the extent's volume is being purged, or if its options have not been read yet.
    pub(crate) fn known(&mut self, row: &ExtentRow) -> Option<Arc<ExtentPolicy>> {
        let (driver, volume, label) = (self.driver, row.id.volume, row.codec.class());
        let look_up = || {
            let schemes = driver.schemes();
            let options = schemes.volumes.get(&volume)?;
            let has_path_class = label.is_some_and(|label| options.paths.classes.contains(&label));
            Some(Arc::new(ExtentPolicy {
                rule: Rule::of(
                    volume,
                    options,
                    (None, label),
                    schemes.used.get(&volume).copied().unwrap_or(0),
                ),
                cold_class: options.cold_device_class().filter(|_| !has_path_class),
                locality: options.locality(),
                is_for_clone: label
                    .zip(schemes.classes_only_of_clones.get(&volume))
                    .is_some_and(|(label, classes)| classes.contains(&label)),
            }))
        };
        self.known.entry((volume, label)).or_insert_with(look_up).clone()
    }

    /// As [`ExtentPolicies::known`]. The extents of an unknown volume may be anywhere.
    pub(crate) fn of(&mut self, row: &ExtentRow) -> Arc<ExtentPolicy> {
        self.known(row).unwrap_or_else(|| {
            let rule = Rule::of(row.id.volume, &types::VolumeOptions::default(), (None, None), 0);
            Arc::new(ExtentPolicy {
                rule,
                cold_class: None,
                locality: VolumeLocality::None,
                is_for_clone: false,
            })
        })
    }

    /// Judges an extent in its group. If it is misplaced, the jobs learn of it, and start to move such extents when there is room.
    pub(crate) fn report(&mut self, row: &ExtentRow, group: &extents::Group) -> Option<Misplaced> {
        let why = self.known(row)?.misplaced(group.redundancy(), &group.place)?;
        // The job that corrects a redundancy also follows the rest of the policy.
        if !self.driver.has_wrong_redundancy(row, group.redundancy()) {
            let kind = (row.id.volume, why, [row.codec.class(), group.place.class]);
            self.driver.hints().misplaced.insert(kind, *row);
        }
        Some(why)
    }
}

impl Driver {
    /// Whether an extent with the redundancy `has` should have another one.
    pub(crate) fn has_wrong_redundancy(&self, row: &ExtentRow, has: Redundancy) -> bool {
        self.scheme_for(row).is_some_and(|wanted| wanted != has) && !self.is_cold_scheme(row, has)
    }
}
