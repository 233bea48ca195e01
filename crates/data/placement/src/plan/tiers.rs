//! Decides where an extent belongs: on the disks, in the bucket, or in both; and how cold data is stored on the disks.

use extents::Rule;
use heat::Temperature;
use types::{DeviceClass, Redundancy, Tier};

use crate::extent_policy::ExtentPolicy;
use crate::view::GroupView;

/// Where an extent is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    Disks,
    Both,
    Bucket,
}

/// What to do with an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Move {
    Upload,
    /// Delete the extent's fragments from the disks.
    Evict,
    /// Copy the extent from the bucket back to the disks.
    Recall,
    /// Drop the extent's reference to its copy in the bucket.
    Detach,
    /// Give the extent the volume's cold redundancy and cold class. `Reheat` undoes that.
    Cool,
    Reheat,
}

/// `leaves_up_to` is the highest temperature at which data of a tiered volume leaves the disks; it rises as they fill.
///
/// The bucket sync finds the extents of mirrored volumes itself.
pub(crate) fn decide(
    tier: Tier,
    place: Place,
    temperature: Temperature,
    leaves_up_to: Temperature,
) -> Option<Move> {
    let leaves = temperature <= leaves_up_to;
    match (tier, place, temperature) {
        (Tier::Local | Tier::Mirror, Place::Bucket, _) => Some(Move::Recall),
        (Tier::Local, Place::Both, _) => Some(Move::Detach),
        (Tier::Local | Tier::Mirror, _, Temperature::Cold) => Some(Move::Cool),
        (Tier::Local | Tier::Mirror, _, Temperature::Hot) => Some(Move::Reheat),
        (Tier::S3Only, Place::Both, _) => Some(Move::Evict),
        (Tier::Tier, Place::Disks, _) if leaves => Some(Move::Upload),
        (Tier::Tier, Place::Both, _) if leaves => Some(Move::Evict),
        (Tier::Tier, Place::Bucket, Temperature::Hot) if leaves_up_to == Temperature::Cold => {
            Some(Move::Recall)
        }
        // New data that did not fit on its own class may be in the cold one.
        (Tier::Tier, Place::Disks | Place::Both, Temperature::Hot) => Some(Move::Reheat),
        _ => None,
    }
}

/// The rules under which an extent that cools or reheats leaves `from`, best first. There are none if it has the redundancy
/// `scheme` and the right class already.
pub(crate) fn rules_after(
    step: Move,
    policy: &ExtentPolicy,
    from: &GroupView,
    scheme: Redundancy,
) -> Vec<Rule> {
    let classes: Vec<DeviceClass> = match (step, policy.is_cold(&from.place), policy.class()) {
        (Move::Cool, false, _) => policy.cold_class.into_iter().collect(),
        (Move::Reheat, true, Some(class)) if policy.cold_class != Some(class) => vec![class],
        // A volume that may use any disk returns to any class that is faster.
        (Move::Reheat, true, None) => {
            DeviceClass::ALL.into_iter().rev().filter(|class| Some(*class) < policy.cold_class).collect()
        }
        _ => Vec::new(),
    };
    let mut rules: Vec<Rule> = classes.into_iter().map(|class| policy.rule(scheme, Some(class))).collect();
    if from.redundancy() != scheme {
        rules.extend(policy.required_rules(scheme, Some(&from.place)));
    }
    rules
}
