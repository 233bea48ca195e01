//! The request that sets the class of a disk, and the checks of a volume's new placement.

use std::sync::Arc;

use namespace::Unplaceable;
use status::admin::AdminAnswer;
use status::problem::{Code, Problem};
use store::DiskId;
use types::{DeviceClass, Feature, OptionError, PathPolicy, Redundancy, VolumeOptions};

use super::{Answered, refused};
use crate::demand::{Demand, Pool, strict_node};
use crate::driver::clone_classes::is_faster;
use crate::driver::{Driver, DriverError};
use crate::feasibility::{self, explain_unplaceable};
use crate::paths::Paths;
use crate::plan::can_form_group;
use crate::records::{DiskRecord, disk_key};
use crate::view::View;

/// The word that returns a disk to the class that its agent reports.
const AUTO: &str = "auto";

/// What could no longer be written if the disk at `at` had the class `new`: the pools in demand, and whether the strict volumes of
/// its node.
fn loss_of_class(mut view: View, at: usize, new: Option<DeviceClass>, demand: &Demand) -> (Vec<Pool>, bool) {
    let (node, old) = (view.disks[at].node, view.disks[at].class);
    let pools = demand.pools.iter().copied().filter(|pool| pool.class == old && can_form_group(&view, *pool));
    let mut pools: Vec<Pool> = pools.collect();
    view.disks[at].class = new;
    pools.retain(|pool| !can_form_group(&view, *pool));
    let is_last_of_node =
        !view.disks.iter().any(|disk| disk.node == node && disk.class == old && !disk.is_retired);
    let is_strict = node.is_some_and(|node| demand.strict.contains(&(view.nodes[node].name.clone(), old)));
    (pools, is_strict && is_last_of_node)
}

/// The options of a volume as they apply to a path with this policy.
fn for_path(options: &VolumeOptions, policy: PathPolicy) -> Result<VolumeOptions, OptionError> {
    let mut options =
        VolumeOptions { redundancy: policy.redundancy.or(options.redundancy), ..options.clone() };
    if let Some(class) = policy.device_class {
        options.set(VolumeOptions::DEVICE_CLASS, class.as_str())?;
    }
    Ok(options)
}

/// Whether a node cannot hold a strict volume of this class any more. Only then may the volume get another one.
fn is_without_disks(view: &View, node: &str, class: Option<DeviceClass>) -> bool {
    view.is_settled
        && view.find_node(node).is_none_or(|at| feasibility::has_left(view, &view.disks_by_node()[at], class))
}

fn invalid(name: &str, error: &OptionError) -> Problem {
    Problem::new(Code::Invalid, format!("cannot change volume {name}: {error}"))
}

fn unplaceable(name: &str, why: Unplaceable, options: &VolumeOptions) -> Problem {
    let problem = explain_unplaceable(why, options);
    Problem::new(problem.code, format!("cannot change volume {name}: {}", problem.message))
}

impl Driver {
    /// Data that the new class misplaces is found and moved in the background.
    pub(super) async fn set_disk_class(&self, id: DiskId, text: &str) -> Answered {
        let chosen = DeviceClass::parse(text);
        if chosen.is_none() && !text.trim().eq_ignore_ascii_case(AUTO) {
            return Err(Problem::new(
                Code::Invalid,
                format!("invalid device class {text:?}; use nvme, ssd, hdd or {AUTO}"),
            ));
        }
        self.view().find_disk(id).ok_or(DriverError::NoDisk(id))?;
        self.require(Feature::DeviceClasses).await?;
        let changing = self.lock_changes().await;
        self.learn_schemes().await?;
        let view = self.view();
        let at = view.find_disk(id).ok_or(DriverError::NoDisk(id))?;
        if view.disks[at].is_retired {
            return Err(DriverError::Retired(id).into());
        }
        let mut record = DiskRecord {
            class_override: chosen.map(|class| class.to_string()),
            ..self.disk_record(&view, &view.disks[at])
        };
        let reported = self.presence().class(id).filter(|_| chosen.is_none());
        record.class = reported.map(|report| report.class.to_string()).or(record.class);
        let new = chosen.or(record.class.as_deref().and_then(DeviceClass::parse));
        self.check_loss_of_class(view, at, new).await?;
        self.put_record(&disk_key(id), &record).await?;
        drop(changing);
        // This also tells the writers.
        self.provide_for_all(&[]).await?;
        Ok(AdminAnswer::Done)
    }

    /// Refuses to give the disk at `at` another class if volumes could then no longer be written to its old one.
    async fn check_loss_of_class(
        &self,
        view: View,
        at: usize,
        new: Option<DeviceClass>,
    ) -> Result<(), Problem> {
        let (id, old) = (view.disks[at].id, view.disks[at].class);
        let Some(class) = old.filter(|_| old != new) else { return Ok(()) };
        let demand = Arc::clone(&self.schemes().demand);
        let (pools, strands_strict_volumes) = loss_of_class(view, at, new, &demand);
        let volumes = match self.first_in_use(&pools).await? {
            Some(pool) => format!("volumes with {}", pool.scheme),
            None if strands_strict_volumes => "the strict volumes of its node".to_owned(),
            None => return Ok(()),
        };
        Err(refused(format!(
            "without disk {id}, too few {class} disks would be left for {volumes}; add one, or first change the class of these \
             volumes with `holdfast policy set`, and purge those in the trash"
        )))
    }

    /// One of these pools that a volume or a path really asks for. The demand has more, and only the path policies tell them apart.
    async fn first_in_use(&self, pools: &[Pool]) -> Result<Option<Pool>, DriverError> {
        let may_use = |options: &VolumeOptions| {
            strict_node(options).is_none()
                && pools.iter().any(|pool| options.classes().any(|class| class == pool.class))
        };
        let volumes: Vec<_> = {
            let schemes = self.schemes();
            let volumes = schemes.volumes.iter().filter(|(_, options)| may_use(options));
            volumes.map(|(id, options)| (*id, options.clone(), schemes.of_clones.get(id).cloned())).collect()
        };
        let default = Redundancy::copies(self.default_copies());
        for (id, options, of_clones) in volumes {
            let mut policies = match options.paths.generation {
                0 => vec![PathPolicy::INHERIT],
                _ => Paths::of(self, id).await?.effective().await?,
            };
            // A clone may ask for more copies of any data that it shares.
            let own = policies.clone();
            for scheme in of_clones.unwrap_or_default() {
                policies.extend(own.iter().map(|policy| PathPolicy { redundancy: Some(scheme), ..*policy }));
            }
            let used = policies.into_iter().filter_map(|policy| for_path(&options, policy).ok());
            let used = used.flat_map(|options| Pool::of_volume(&options, default));
            let mut used = used.flat_map(|pool| [pool, Pool { scheme: pool.scheme.as_copies(), ..pool }]);
            if let Some(pool) = used.find(|pool| pools.contains(pool)) {
                return Ok(Some(pool));
            }
        }
        Ok(None)
    }

    /// Refuses new options of a volume that contradict each other or its old ones, or for which there are no disks.
    pub(super) async fn check_new_placement(
        &self,
        name: &str,
        volume: &namespace::VolumeInfo,
        new: &VolumeOptions,
    ) -> Result<(), Problem> {
        let old = &volume.options;
        let is_rescue = strict_node(old)
            .zip(strict_node(new))
            .is_some_and(|(from, to)| from != to && is_without_disks(&self.view(), from, old.device_class()));
        let allowed = if is_rescue { new.check_placement() } else { old.check_placement_change(new) };
        allowed.map_err(|error| invalid(name, &error))?;
        if new.node() != old.node() {
            let view = self.view();
            feasibility::check_node(&view, new).map_err(|why| unplaceable(name, why, new))?;
            if strict_node(new).is_some_and(|to| is_without_disks(&view, to, new.device_class())) {
                return Err(unplaceable(name, Unplaceable::NodeWithoutDisk, new));
            }
        }
        let pools = |of: &VolumeOptions| {
            (of.redundancy, of.cold_redundancy, of.device_class(), of.cold_device_class())
        };
        if pools(old) == pools(new) || new.classes().all(|class| class.is_none()) {
            return Ok(());
        }
        if new.device_class() != old.device_class() {
            self.check_shared_class(name, volume, new.device_class()).await?;
        }
        let policies = Paths::of(self, volume.id).await?.effective().await?;
        let view = self.view();
        policies.into_iter().try_for_each(|policy| self.check_policy(&view, name, new, policy).map(drop))
    }

    /// Refuses a faster class for a clone if that class cannot hold the data that it shares, which keeps the redundancy of its source.
    pub(super) async fn check_shared_class(
        &self,
        name: &str,
        clone: &namespace::VolumeInfo,
        class: Option<DeviceClass>,
    ) -> Result<(), Problem> {
        if clone.options.is_read_only || !is_faster(class, None) {
            return Ok(());
        }
        let (ancestors, view) = (self.ancestors(clone.id).await?, self.view());
        for id in ancestors {
            let source = self.schemes().volumes.get(&id).cloned();
            let Some(source) = source.filter(|source| is_faster(class, source.device_class())) else {
                continue;
            };
            let policy = PathPolicy { device_class: class, ..PathPolicy::INHERIT };
            let shared = for_path(&source, policy).map_err(|error| invalid(name, &error))?;
            if self.check_classes(&view, &shared) == Err(Unplaceable::ClassTooSmall) {
                let Problem { code, message, .. } = explain_unplaceable(Unplaceable::ClassTooSmall, &shared);
                return Err(Problem::new(
                    code,
                    format!(
                        "cannot change volume {name}: the data that it shares keeps the redundancy of its source, and {message}"
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Checks the policy of a path, together with what it inherits from the directories above it. Returns the options that then apply
    /// to the path.
    pub(super) fn check_policy(
        &self,
        view: &View,
        name: &str,
        options: &VolumeOptions,
        policy: PathPolicy,
    ) -> Result<VolumeOptions, Problem> {
        let options = for_path(options, policy).map_err(|error| invalid(name, &error))?;
        options.check_placement().map_err(|error| invalid(name, &error))?;
        if view.is_cluster
            && !Feature::DeviceClasses.is_in(view.level)
            && options.classes().any(|class| class.is_some())
        {
            return Err(DriverError::LevelTooLow.into());
        }
        self.check_classes(view, &options).map_err(|why| unplaceable(name, why, &options))?;
        Ok(options)
    }
}
