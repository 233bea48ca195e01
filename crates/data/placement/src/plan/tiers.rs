//! Decides where an extent belongs: on the disks, in the bucket, or in both.

use heat::Temperature;
use types::Tier;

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
    /// Convert the extent to the volume's cold redundancy. `Reheat` converts it back.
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
        _ => None,
    }
}
