//! The objects that say who may write under the prefix.
//!
//! `owner` and `owner-claim` have the same format. A writer replaces both in each turn; see `sync::ownership::turns`.

pub(crate) mod probe;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use futures_util::future::{join, try_join};
use object::{ObjectError, ObjectStore};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::objects::{Bucket, FORMAT, if_there};

pub(crate) const OWNER: &str = "owner";
pub(crate) const CLAIM: &str = "owner-claim";

/// The generations that the owner remembers.
const GENERATIONS_MAX: usize = 16;

/// A handover fails after so many attempts.
const ATTEMPTS_MAX: usize = 10;

/// In so many of them it insists on reading both objects, so that a brief fault does not hide a running owner's write.
const STRICT_ATTEMPTS: usize = 3;

/// Maps each generation to its reservation: the number below which it may have written objects.
pub(crate) type Generations = BTreeMap<u32, u32>;

/// Who may write under the prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) format: u32,
    pub(crate) cluster: Uuid,
    /// The latest generations. The highest one owns the prefix.
    pub(crate) generations: Generations,
    /// `None` if a rebuild or release 0.2 has written the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) writer: Option<Stamp>,
}

/// One attempt of a writer to win a turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// A random ID of the series of turns. Each generation and each new prefix starts a series.
    pub(crate) series: u64,
    /// Counts the attempts of the series.
    pub(crate) turn: u64,
    /// A random number that is drawn for this attempt.
    pub(crate) token: u64,
    /// See [`Writer::place`](crate::Writer::place).
    pub(crate) place: u64,
    /// The time between two of the writer's looks for a probe.
    pub(crate) poll_ms: u64,
}

impl Owner {
    pub(crate) fn generation(&self) -> u32 {
        self.generations.keys().next_back().copied().unwrap_or(0)
    }

    /// Orders what was written for one prefix, the oldest first.
    pub(crate) fn rank(&self) -> (u32, u64) {
        (self.generation(), self.writer.map_or(0, |stamp| stamp.turn))
    }

    /// Whether a rebuild has written it, and the rebuilt cluster has not started yet.
    pub(crate) fn is_handed_over(&self) -> bool {
        self.writer.is_none() && self.generations.values().next_back() == Some(&0)
    }
}

/// The contents of [`OWNER`] and [`CLAIM`]. Each is `None` if its object is missing or damaged.
#[derive(Clone, Default, Debug)]
pub(crate) struct Registers {
    pub(crate) owner: Option<Owner>,
    pub(crate) claim: Option<Owner>,
}

impl Registers {
    /// Leaves out the claim of a cluster that has failed to become the owner.
    pub(crate) async fn read(store: &dyn ObjectStore) -> Result<Registers, ObjectError> {
        let (owner, mut claim) = try_join(read(store, OWNER), read(store, CLAIM)).await?;
        claim.take_if(|claim| owner.as_ref().is_some_and(|owner| owner.cluster != claim.cluster));
        Ok(Registers { owner, claim })
    }

    /// Like [`Registers::of`], but if the store fails to return one object, the other stands in for it. Each turn writes both, so a
    /// single broken object need not block a rebuild.
    pub(crate) async fn of_either(bucket: &Bucket) -> Result<Registers, ObjectError> {
        let store = bucket.store.as_ref();
        let (owner, claim) = join(read(store, OWNER), read(store, CLAIM)).await;
        let claim = claim.map(|claim| claim.filter(|claim| claim.cluster == bucket.cluster));
        match (owner, claim) {
            (Ok(owner), Ok(claim)) => Ok(Registers { owner, claim }),
            (Ok(Some(one)), Err(_)) | (Err(_), Ok(Some(one))) => {
                Ok(Registers { owner: Some(one.clone()), claim: Some(one) })
            }
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    }

    /// Like [`Registers::read`], but leaves out every claim of another cluster.
    pub(crate) async fn of(bucket: &Bucket) -> Result<Registers, ObjectError> {
        let mut found = Registers::read(bucket.store.as_ref()).await?;
        found.claim.take_if(|claim| claim.cluster != bucket.cluster);
        Ok(found)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Owner> {
        self.claim.iter().chain(&self.owner)
    }

    /// The one that was written later.
    pub(crate) fn newest(&self) -> Option<&Owner> {
        self.iter().max_by_key(|owner| owner.rank())
    }

    /// Adds their reservations to `generations`. A late PUT may have replaced either object with an older one.
    pub(crate) fn merge_into(&self, generations: &mut Generations) {
        for (generation, end) in self.iter().flat_map(|owner| &owner.generations) {
            let known = generations.entry(*generation).or_default();
            *known = (*known).max(*end);
        }
        while generations.len() > GENERATIONS_MAX {
            generations.pop_first();
        }
    }
}

/// Reads [`OWNER`] or [`CLAIM`]; `None` if it is missing or damaged.
pub(crate) async fn read(store: &dyn ObjectStore, name: &str) -> Result<Option<Owner>, ObjectError> {
    Ok(if_there(store.get(name, None).await)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

pub(crate) async fn write(store: &dyn ObjectStore, name: &str, owner: &Owner) -> Result<(), ObjectError> {
    store.replace(name, serde_json::to_vec(owner).expect("numbers and text")).await
}

/// The highest generation that has claimed the prefix.
pub(crate) async fn latest_generation(bucket: &Bucket) -> Result<u32, ObjectError> {
    Ok(Registers::of_either(bucket).await?.newest().map_or(0, Owner::generation))
}

/// Gives the prefix to a generation that has not started yet. A running owner stops before its next upload, root or deletion.
pub(crate) async fn hand_over(bucket: &Bucket, generation: u32) -> Result<(), ObjectError> {
    let (store, mut failure, mut has_written_both) = (bucket.store.as_ref(), None, false);
    for attempt in 0..ATTEMPTS_MAX {
        let is_strict = attempt < STRICT_ATTEMPTS;
        let found = if is_strict { Registers::of(bucket).await } else { Registers::of_either(bucket).await };
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                failure = Some(error);
                continue;
            }
        };
        let is_handed = |owner: &Owner| owner.generation() == generation && owner.is_handed_over();
        if found.iter().any(|owner| owner.generation() >= generation && !is_handed(owner)) {
            let why = "another installation has taken the prefix over meanwhile; run the command again";
            return Err(ObjectError::Unavailable(why.into()));
        }
        // An object that cannot be read has the handover only if it was just written.
        if found.iter().filter(|owner| is_handed(owner)).count() == 2 && (is_strict || has_written_both) {
            // This only makes an idle owner notice sooner.
            let _ = probe::send(store, generation.into()).await;
            return Ok(());
        }
        let mut generations = Generations::from([(generation, 0)]);
        found.merge_into(&mut generations);
        let owner = Owner { format: FORMAT, cluster: bucket.cluster, generations, writer: None };
        has_written_both = true;
        for name in [CLAIM, OWNER] {
            if let Err(error) = write(store, name, &owner).await {
                (failure, has_written_both) = (Some(error), false);
            }
        }
    }
    let why = "the owner of the prefix keeps writing to it; stop that installation";
    Err(failure.unwrap_or(ObjectError::Unavailable(why.into())))
}
