//! What a volume's options ask of new extents, and the cache of the groups that suit them.

use std::pin::pin;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use types::{DeviceClass, Labels, Redundancy, VolumeId, VolumeLocality, VolumeOptions};

use super::Extents;
use crate::placement::Group;
use crate::rule::{Requirements, Rule};
use crate::targets::Targets;

/// The volume's options and size, and what is derived from them once instead of for each write.
pub(super) struct Followed {
    pub(super) options: VolumeOptions,
    stored: u64,
    /// For files without a path policy.
    wanted: Wanted,
}

impl Followed {
    /// `writer` is the node of this process, if it mounts the volume.
    pub(super) fn new(
        volume: VolumeId,
        options: VolumeOptions,
        stored: u64,
        writer: Option<Arc<str>>,
    ) -> Followed {
        let mut rule = Rule::of(volume, &options, (None, None), stored);
        rule.likes.writer = writer.filter(|_| options.locality() == VolumeLocality::Preferred);
        let own = rule.needs.class;
        // Without a class, the volume already uses the disks of the cold class.
        let cold = options.cold_device_class().filter(|cold| own.is_some_and(|own| own != *cold));
        Followed { options, stored, wanted: Wanted { rule, own, cold } }
    }

    fn wanted(&self, (redundancy, class): Labels) -> Wanted {
        let mut wanted = self.wanted.clone();
        wanted.rule.needs.redundancy = self.options.redundancy_for(redundancy);
        if class.is_some() {
            wanted.rule.needs.class = self.options.class_for(class);
        }
        wanted
    }
}

/// Where the new extents of a file go.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) rule: Rule,
    /// The volume's class. It takes what does not fit on a path's class, because space is reserved there first.
    own: Option<DeviceClass>,
    /// The class that takes what does not fit on the volume's class.
    pub(super) cold: Option<DeviceClass>,
}

impl Wanted {
    /// The class of the file's path, unless the volume's other files use its disks too.
    pub(super) fn path_class(&self) -> Option<DeviceClass> {
        let is_other =
            |class: &DeviceClass| self.own.is_some_and(|own| own != *class) && self.cold != Some(*class);
        self.rule.needs.class.filter(is_other)
    }
}

/// A snapshot of the placement groups, and of what a file with these labels asks of them.
pub(crate) struct Seen {
    pub(super) groups: Arc<Vec<Group>>,
    pub(super) wanted: Wanted,
    pub(super) labels: Labels,
}

impl Seen {
    /// The redundancy to write. With `None`, extents go to the replicated groups with the most copies.
    pub(super) fn redundancy(&self) -> Option<Redundancy> {
        self.wanted.rule.needs.redundancy
    }

    /// The classes that may take an extent, the right one first.
    pub(super) fn classes(&self) -> impl Iterator<Item = Option<DeviceClass>> {
        let first = self.wanted.rule.needs.class;
        let fallbacks = [self.wanted.own].into_iter().chain(self.wanted.cold.map(Some));
        [first].into_iter().chain(fallbacks.filter(move |class| *class != first))
    }

    /// The requirements for whole copies on this class. Any extent can fall back to copies if it cannot be erasure-coded.
    pub(super) fn copies_on(&self, class: Option<DeviceClass>) -> Requirements {
        let redundancy = self.redundancy().map(Redundancy::as_copies);
        Requirements { redundancy, class, pinned_to: self.wanted.rule.needs.pinned_to.clone() }
    }
}

/// The writable placement groups that meet some requirements, cached for one version of the group list.
pub(super) struct KnownTargets {
    groups: Weak<Vec<Group>>,
    needs: Requirements,
    targets: Targets,
}

impl Extents {
    /// Updates the volume's options from its metadata. They apply to new extents, to writes that are waiting for a placement group,
    /// and to [`Extents::space`].
    pub fn follow(&self, options: &VolumeOptions) {
        let has_changed = self.followed.send_if_modified(|now| {
            let differs = now.options != *options;
            if differs {
                *now = Followed::new(self.volume, options.clone(), now.stored, self.writer.clone());
            }
            differs
        });
        if has_changed {
            self.follow_cache_option(options);
            tracing::debug!(volume = %self.volume, ?options, "following the volume's options");
        }
    }

    /// Records how many bytes the volume stores. A narrow volume uses more groups as it grows.
    pub fn note_stored(&self, bytes: u64) {
        // Writes that wait gain nothing from this, so they are not woken.
        self.followed.send_if_modified(|now| {
            if now.stored != bytes {
                let options = std::mem::take(&mut now.options);
                *now = Followed::new(self.volume, options, bytes, self.writer.clone());
            }
            false
        });
    }

    /// Marks a writer that does not mount the volume, such as a replicator. Its own node is of no use to the volume's pods, so
    /// preferred locality ignores it. Call this before [`Extents::follow`].
    pub fn without_mount(self) -> Extents {
        Extents { writer: None, ..self }
    }

    /// Returns a snapshot for files without a path policy.
    pub(super) fn seen(&self) -> Seen {
        self.seen_for((None, None))
    }

    /// Returns a snapshot for a file with these labels.
    pub(crate) fn seen_for(&self, labels: Labels) -> Seen {
        Seen { groups: self.placement.groups(), wanted: self.followed.borrow().wanted(labels), labels }
    }

    /// Like [`Placement::changed`](crate::Placement::changed), but also resolves when the options ask for other groups.
    pub(super) async fn changed(&self, seen: &Seen) -> bool {
        let mut followed = self.followed.subscribe();
        let other_options = pin!(followed.wait_for(|now| now.wanted(seen.labels) != seen.wanted).map(drop));
        match select(other_options, self.placement.changed(&seen.groups)).await {
            Either::Left(_) => true,
            Either::Right((has_changed, _)) => has_changed,
        }
    }

    /// Calls `work` with the writable groups of the snapshot that meet `needs`. They are cached for the next call.
    pub(super) fn with_targets<'a, T>(
        &self,
        seen: &'a Seen,
        needs: &Requirements,
        work: impl FnOnce(&mut Targets, &'a [Group]) -> T,
    ) -> T {
        let groups = Arc::downgrade(&seen.groups);
        let mut all = self.targets.lock();
        all.retain(|known| known.groups.ptr_eq(&groups));
        let at = all.iter().position(|known| known.needs == *needs).unwrap_or_else(|| {
            all.push(KnownTargets {
                groups,
                needs: needs.clone(),
                targets: Targets::of(&seen.groups, needs),
            });
            all.len() - 1
        });
        work(&mut all[at].targets, &seen.groups)
    }
}
