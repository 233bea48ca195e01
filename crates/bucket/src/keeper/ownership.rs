//! Claiming the prefix, and the numbers of new objects.
//!
//! The owner names the numbers that a generation may use before any of them is used. So a rebuilt cluster knows every object that its
//! recovery point does not, and needs no listing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use namespace::{Answer, BucketChange, ObjectState, PlacementAnswer, PlacementQuery, Query};
use object::ObjectError;
use types::{ObjectId, VolumeId};

use super::{Shared, Trouble, unexpected};
use crate::locked;
use crate::objects::{self, FORMAT, Slot};

/// Numbers that are reserved at a time.
const RESERVED: u32 = 64;

/// The generations that the owner remembers.
const GENERATIONS_MAX: usize = 16;

/// The numbers of this generation.
#[derive(Default)]
pub(super) struct Numbers {
    generation: u32,
    next: u32,
    /// As they were last written to the owner.
    generations: BTreeMap<u32, u32>,
}

/// An open object that is in use, until this is dropped.
pub(super) struct Held {
    pub(super) id: ObjectId,
    all: Arc<Mutex<BTreeSet<ObjectId>>>,
}

impl Drop for Held {
    fn drop(&mut self) {
        locked(&self.all).remove(&self.id);
    }
}

impl Shared {
    /// Makes sure that the prefix is this cluster's, and that the rows know every object in it.
    pub(super) async fn claim(&self) -> Result<(), Trouble> {
        self.parts.driver.require_level().await.map_err(|error| Trouble::Passing(error.to_string()))?;
        let generation = match self.parts.service.read(Query::Placement(PlacementQuery::State)).await? {
            Answer::Placement(PlacementAnswer::State(state)) => state.restored,
            other => return Err(unexpected(&other)),
        };
        let mut generations = match self.owner(generation).await? {
            Some(generations) => generations,
            None => self.check_data_is_here().await.map(|()| BTreeMap::new())?,
        };
        let roots = objects::roots(self.parts.bucket.store.as_ref(), &self.parts.key).await?;
        let known = self.look_up(namespace::bucket_counters()).await?;
        let is_later = |slot: &Slot| match slot {
            Slot::Root(root) => root.cut > known.cut(),
            Slot::Unreadable => known.cut() == 0,
            Slot::Empty => false,
        };
        if generation == known.generation && roots.iter().any(is_later) {
            let why = "it has recovery points that are newer than this cluster's metadata; rebuild from it, or choose another prefix";
            return Err(Trouble::Refused(why.into()));
        }
        if generation > known.generation {
            self.inherit(&known, &generations, generation).await?;
        }
        self.change(BucketChange::Adopt { generation }).await?;
        let next = self.look_up(namespace::bucket_counters()).await?.next;
        generations.entry(generation).or_default();
        while generations.len() > GENERATIONS_MAX {
            generations.pop_first();
        }
        let mut numbers = self.numbers.lock().await;
        *numbers = Numbers { generation, next, generations };
        self.reserve(&mut numbers).await?;
        self.figures().refusal = None;
        Ok(())
    }

    /// The generations in the owner, if there is one. Fails if it is another cluster's, or a later generation's.
    async fn owner(&self, generation: u32) -> Result<Option<BTreeMap<u32, u32>>, Trouble> {
        let Some(owner) = objects::owner(self.parts.bucket.store.as_ref()).await? else { return Ok(None) };
        let why = match owner.generations.keys().next_back() {
            _ if owner.cluster != self.parts.bucket.cluster => {
                format!(
                    "it belongs to cluster {}; choose another prefix, or rebuild that cluster from it",
                    owner.cluster
                )
            }
            _ if owner.format > FORMAT => "a newer release has written it; upgrade".to_owned(),
            Some(latest) if *latest > generation => {
                "a rebuild or a restore of this cluster has taken it over; stop this cluster".to_owned()
            }
            _ => return Ok(Some(owner.generations)),
        };
        Err(Trouble::Refused(why))
    }

    /// Fails unless the prefix is still this cluster's. Writes the owner again if it has been lost or replaced by an older one.
    pub(super) async fn confirm_owner(&self) -> Result<(), Trouble> {
        let numbers = self.numbers.lock().await;
        match self.owner(numbers.generation).await? {
            Some(found) if found.get(&numbers.generation) >= numbers.generations.get(&numbers.generation) => {
                return Ok(());
            }
            Some(_) => {}
            None => self.check_data_is_here().await?,
        }
        Ok(self.parts.bucket.put_owner(numbers.generations.clone()).await?)
    }

    /// A prefix without an owner is the wrong one if it lacks the cluster's blobs.
    async fn check_data_is_here(&self) -> Result<(), Trouble> {
        let (bucket, mut first, mut missing) = (&self.parts.bucket, ObjectId(0), 0);
        while missing < 3
            && let Some(page) = self.next_objects(&mut first).await?
        {
            for (id, _) in page.iter().filter(|(_, object)| object.state == ObjectState::Stored).take(3) {
                match bucket.store.get(&bucket.name(*id), Some(0..1)).await {
                    Err(ObjectError::NotFound) => missing += 1,
                    found => return Ok(found.map(drop)?),
                }
            }
        }
        let why = "it lacks the data that this cluster has uploaded; configure the former bucket and prefix again, or set all volumes \
                   to the tier local";
        if missing == 0 { Ok(()) } else { Err(Trouble::Refused(why.into())) }
    }

    async fn reserve(&self, numbers: &mut Numbers) -> Result<(), Trouble> {
        let mut generations = numbers.generations.clone();
        let reserved = generations.entry(numbers.generation).or_default();
        *reserved = numbers.next.saturating_add(RESERVED).max(*reserved);
        self.parts.bucket.put_owner(generations.clone()).await?;
        numbers.generations = generations;
        Ok(())
    }

    /// Records a new object, whose PUT may then be sent. It is also a [barrier](Shared::barrier).
    pub(super) async fn begin(&self, volume: VolumeId) -> Result<Held, Trouble> {
        let mut numbers = self.numbers.lock().await;
        if numbers.generations.get(&numbers.generation) <= Some(&numbers.next) {
            self.owner(numbers.generation).await?;
            self.reserve(&mut numbers).await?;
        }
        let held = Held { id: ObjectId::new(numbers.generation, numbers.next), all: Arc::clone(&self.held) };
        numbers.next = numbers.next.saturating_add(1);
        locked(&self.held).insert(held.id);
        // Under the lock, so that every number below the rows' counter has had its row.
        self.change(BucketChange::Begin { object: held.id, volume }).await?;
        Ok(held)
    }
}
