//! Why a prefix is not written, and the way out of each case.

use status::admin::BucketOrder;
use uuid::Uuid;

use crate::sync::Trouble;

/// Why this installation must not write to the prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it belongs to cluster {0}; choose another prefix, or rebuild that cluster from it")]
    OtherCluster(Uuid),
    #[error("a newer release has written it; upgrade")]
    NewerFormat,
    #[error(
        "it lacks the data that this cluster has uploaded; configure the former bucket and prefix again, or set all volumes to the \
         tier local"
    )]
    LacksData,
    #[error(
        "it has recovery points of another cluster; choose another prefix, or rebuild that cluster from it"
    )]
    OtherRoots,
    #[error(
        "a rebuild, a restore or a copy of this cluster has taken it over; stop this installation, or stop that one and run \
         `holdfast bucket take-over` here within a day of the takeover"
    )]
    TakenOver,
    #[error(
        "another copy of this cluster has written to it; if this installation is the one to keep, stop the other and run \
         `holdfast bucket take-over` here within a day"
    )]
    OtherWriter,
    #[error(
        "another installation of this cluster was using it when this one started; if this one is to replace it, stop the other and \
         run `holdfast bucket take-over` here"
    )]
    OwnerAlive,
    #[error(
        "it has recovery points that are newer than this cluster's metadata; rebuild from it, or give their changes up with \
         `holdfast bucket take-over`"
    )]
    NewerRoots,
    #[error(
        "the recovery key is not the one of its recovery points; restart with the former key, or keep a copy of the new key and run \
         `holdfast bucket change-key`"
    )]
    OtherKey,
    #[error(
        "the recovery key has a comment, quotes or invisible characters such as indentation, which would become part of \
         the key; save the key alone as UTF-8, and restart"
    )]
    StrayKeyText,
}

impl Refusal {
    /// The order that ends it, if there is one.
    pub(super) fn remedy(self) -> Option<BucketOrder> {
        match self {
            Refusal::OtherCluster(_)
            | Refusal::NewerFormat
            | Refusal::LacksData
            | Refusal::OtherRoots
            | Refusal::StrayKeyText => None,
            Refusal::TakenOver | Refusal::OtherWriter | Refusal::OwnerAlive | Refusal::NewerRoots => {
                Some(BucketOrder::TakeOver)
            }
            Refusal::OtherKey => Some(BucketOrder::ChangeKey),
        }
    }
}

/// Why a claim or a turn has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    Refused(Refusal),
    /// A name that no turn of this installation has won is in use.
    NameInUse,
    Trouble(Trouble),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::Refused(refusal)
    }
}

impl From<Trouble> for Failure {
    fn from(trouble: Trouble) -> Failure {
        Failure::Trouble(trouble)
    }
}

impl From<object::ObjectError> for Failure {
    fn from(error: object::ObjectError) -> Failure {
        Failure::Trouble(error.into())
    }
}
