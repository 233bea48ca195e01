//! Flipped bits in a whole cluster: reads must return the right bytes, and the scrub must repair what reads do not find.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use placement::{Scrub, ScrubState, Scrubbed};
use store::FragmentStore;
use types::FragmentId;

use super::disk::done;
use super::meta::LeaderService;
use super::world::{State, World};
use super::{faults, verdict};

/// Corrupts fragments and checks all files. Then waits for the repairs, during which a node and the leader fail.
pub(super) async fn run(world: &Arc<World>, limit: Duration) -> Result<(), String> {
    let corrupted = world.with(State::flip_bits);
    verdict::check_files(world).await?;
    let left = || world.with(|state| corrupted.iter().find(|(disk, id)| state.disks[*disk].is_corrupt(*id)));
    let scrub = async {
        while left().is_some() {
            scrub_once(world).await;
            world.pause(2_000..4_000).await;
        }
    };
    let (outage, elections) = (faults::outage(Arc::clone(world)), faults::leader_changes(Arc::clone(world)));
    tokio::join!(world.within(limit, scrub), outage, elections);
    left().map_or(Ok(()), |(disk, id)| Err(format!("dead end: {id} on disk {disk} stays corrupt")))
}

/// One pass of the current leader's scrub. It ends early if the leader is deposed.
pub(super) async fn scrub_once(world: &Arc<World>) {
    let driver = world.driver().await;
    let service = Arc::new(LeaderService { world: Arc::clone(world), term: world.state().term });
    let mut scrub = Scrub::new(driver, service, ScrubState::default());
    while let Ok(Scrubbed::Bytes(_)) = scrub.step(world.clock.elapsed().as_secs()).await {}
}

impl State {
    /// Flips a bit in up to as many fragments of each extent as its redundancy tolerates. Returns them with their disks.
    fn flip_bits(&mut self) -> Vec<(usize, FragmentId)> {
        let (rows, mut corrupted) = (self.placement().disks, Vec::new());
        for extent in self.model.extents() {
            let is_retired =
                |disk: usize| rows.iter().any(|row| row.retired && row.disk == self.disks[disk].id.0);
            let mut copies: Vec<_> =
                self.model.copies(extent).filter(|(disk, _)| !is_retired(*disk)).collect();
            let Some((_, first)) = copies.first().filter(|_| self.model.survives(extent)) else { continue };
            let tolerated = copies.len() as u64 - u64::from(first.kind.needed());
            self.shuffle(&mut copies);
            copies.truncate(self.random.below(tolerated + 1) as usize);
            for (disk, id) in copies {
                let store = &self.disks[disk].store;
                let len = done(store.check(id)).expect("the fragment is intact").stored_len;
                store.rot(id, self.random.below(len.into()) as usize);
                assert!(self.disks[disk].is_corrupt(id), "a flipped bit goes unnoticed");
                self.event("bits flipped", (disk, id));
                corrupted.push((disk, id));
            }
        }
        corrupted
    }
}
