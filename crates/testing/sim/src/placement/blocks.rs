//! Bad blocks, also in every copy of an extent, while data moves and leaders change. No block that has a good copy may be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::FragmentStore;
use types::{BlockSet, ExtentId, FragmentId};

use super::corruption::scrub_once;
use super::disk::done;
use super::leader::elect;
use super::world::{State, World};

/// Faults hit only the first blocks of a fragment, so that those of different copies often meet. Smaller fragments are spared.
const TARGETS: u32 = 3;

/// How long a read error lasts, in milliseconds.
const ERRORS_LAST: std::ops::Range<u64> = 2_000..40_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Rot,
    /// The block is intact behind the error.
    PassingError,
    /// When the drive stops failing, it returns wrong bytes.
    BadSector,
}

/// Damages some extents, and notes which of their blocks survive.
pub(super) fn damage(world: &Arc<World>) {
    let mut state = world.state();
    state.is_harmed = true;
    for extent in state.model.extents() {
        if state.random.percent(40) {
            continue;
        }
        for (disk, id) in state.model.copies(extent).collect::<Vec<_>>() {
            if state.disks[disk].store.intact_blocks(id).contains(TARGETS) && state.random.percent(70) {
                state.damage_fragment(world, disk, id);
            }
        }
        let blocks = state.surviving_blocks(extent);
        let len = state.extent_row(extent).map_or(0, |row| row.stored_len);
        if blocks != BlockSet::whole(len) {
            state.count("extents with lost blocks");
            state.model.incomplete.insert(extent);
        }
        state.model.surviving.insert(extent, blocks);
    }
}

/// Elects a new leader whenever the last one has had a moment to work, until the faults stop.
pub(super) async fn elections(world: Arc<World>) {
    while !world.state().is_quiet {
        world.state().event("leader changes", ());
        elect(&world);
        world.pause(500..6_000).await;
    }
}

/// Scrubs until all that can be repaired is whole, and leaves the cluster to a leader that has seen none of it.
pub(super) async fn check(world: &Arc<World>, limit: Duration) -> Result<(), String> {
    world.pause(ERRORS_LAST.end..ERRORS_LAST.end + 1).await;
    world.with(State::check_blocks)?;
    let scrub = async {
        for round in 0.. {
            if round > 1 && world.with(|state| state.repairable()).is_none() {
                return;
            }
            scrub_once(world).await;
            world.pause(4_000..6_000).await;
        }
    };
    world.within(limit, scrub).await;
    if let Some((disk, id)) = world.with(|state| state.repairable()) {
        return Err(format!("dead end: {id} on disk {disk} stays corrupt"));
    }
    elect(world);
    world.pause(5_000..6_000).await;
    world.with(State::check_blocks)
}

impl State {
    fn damage_fragment(&mut self, world: &Arc<World>, disk: usize, id: FragmentId) {
        let mut unreadable = BlockSet::EMPTY;
        let blocks: BTreeSet<u32> = (0..2).map(|_| self.random.below(TARGETS.into()) as u32).collect();
        for block in blocks {
            let fault = self.random.pick(&[Fault::Rot, Fault::PassingError, Fault::BadSector]);
            let name = match fault {
                Fault::Rot => "blocks with flipped bits",
                Fault::PassingError => "passing read errors",
                Fault::BadSector => "bad sectors",
            };
            self.event(name, (disk, id, block));
            if fault != Fault::PassingError {
                self.disks[disk].store.rot(id, (u64::from(block) * types::BLOCK) as usize);
            }
            unreadable.extend((fault != Fault::Rot).then_some(block));
        }
        let store = &self.disks[disk].store;
        store.set_unreadable(id, unreadable);
        assert!(done(store.check(id)).is_err(), "a bad block goes unnoticed");
        let world = Arc::clone(world);
        tokio::spawn(async move {
            world.pause(ERRORS_LAST).await;
            world.state().disks[disk].store.set_unreadable(id, BlockSet::EMPTY);
        });
    }

    /// The blocks of an extent that its fragments on all disks have or can compute, once read errors have passed.
    fn surviving_blocks(&self, extent: ExtentId) -> BlockSet {
        let len = self.extent_row(extent).map_or(0, |row| row.stored_len);
        // The good blocks of each shard number, by the number of data shards.
        let mut codes = BTreeMap::<u8, BTreeMap<u32, BlockSet>>::new();
        for (disk, id) in self.model.copies(extent) {
            let number = if id.kind.needed() == 1 { 0 } else { id.index.into() };
            let good = codes.entry(id.kind.needed()).or_default().entry(number).or_default();
            *good = *good | self.disks[disk].store.intact_blocks(id);
        }
        let survives = |block: &u32| {
            codes.iter().any(|(needed, shards)| {
                let columns = BlockSet::count(len).div_ceil((*needed).into());
                let has = |good: &BlockSet| good.contains(block % columns);
                shards.get(&(block / columns)).is_some_and(has)
                    || shards.values().filter(|good| has(good)).count() >= (*needed).into()
            })
        };
        (0..BlockSet::count(len)).filter(survives).collect()
    }

    fn check_blocks(&mut self) -> Result<(), String> {
        for extent in self.model.extents() {
            let (Some(before), now) = (self.model.surviving.get(&extent), self.surviving_blocks(extent))
            else {
                continue;
            };
            if let Some(block) = before.iter().find(|block| !now.contains(*block)) {
                return Err(format!(
                    "data lost: extent {extent} had a good copy of block {block}, and has none now"
                ));
            }
        }
        Ok(())
    }

    /// A bad fragment of an extent that has all its blocks somewhere.
    fn repairable(&self) -> Option<(usize, FragmentId)> {
        let complete = self.model.extents().into_iter().filter(|id| !self.model.incomplete.contains(id));
        let mut copies = complete.flat_map(|extent| self.model.copies(extent));
        copies.find(|(disk, id)| done(self.disks[*disk].store.check(*id)).is_err())
    }
}
