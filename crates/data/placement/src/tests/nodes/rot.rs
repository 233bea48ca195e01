//! Copies that rot while nodes fail and return.

use std::sync::Arc;

use extents::{Extents, Group, Placement};
use meta_client::Session;
use namespace::{Answer, ExtentRow, Query};
use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};
use store::{FragmentStore, ReadError};
use types::FragmentId;

use super::{In, LEN, MINUTE, Mount, Nodes, SECOND, id, row};
use crate::{Repair, Scrub, ScrubState, Scrubbed, StrayFragments};

impl Nodes {
    /// Reads all copies, and has those repaired that are bad, until disks that were away have been looked at twice.
    async fn scrub(&mut self, strays: &mut StrayFragments) {
        let placement = Arc::clone(&self.driver) as Arc<dyn Placement>;
        let mut scrub = Scrub::new(placement, self.cluster.service(), ScrubState::default());
        let repair = Repair::new(Arc::clone(&self.driver), self.cluster.service(), Arc::default());
        for _ in 0..3 {
            strays.round().await.expect("looked");
            while scrub.step(1).await.expect("a step") != Scrubbed::Pass {}
            while let Ok(bad) = self.bad.try_recv() {
                repair.mend(bad).await.expect("repaired");
            }
            self.clock.advance(MINUTE);
        }
    }

    /// Each copy of an extent that is on a disk, whether or not the disk counts for it, and whether it is good.
    async fn copies(&self, extent: &ExtentRow) -> Vec<(u8, FragmentId, bool)> {
        let groups = self.driver.snapshot();
        let group = groups.iter().find(|group| group.id == extent.group).expect("its group");
        let mut copies = Vec::new();
        for (disk, store) in &self.disks {
            for index in 0..group.slots.len() {
                let name = group.fragment(extent.id, extent.layout, index);
                match store.check(name).await {
                    Err(ReadError::NotFound(_)) => {}
                    checked => copies.push((*disk, name, checked.is_ok())),
                }
            }
        }
        copies
    }
}

#[tokio::test]
async fn the_last_good_copy_serves_wherever_it_is_and_stays_until_others_have_it() {
    for is_retired in [false, true] {
        let mut nodes = Nodes::new(2, &[10, 20, 30]).await;
        let mount = nodes.mount().await;
        let mut made = Vec::new();
        for n in 0..12 {
            made.push(mount.seal().await);
            mount.file(&format!("f{n}"), &made[n]).await;
        }
        // When one disk leaves, the other copy of each of its extents is corrupt.
        for extent in &made {
            let copies = nodes.copies(extent).await;
            if let Some((other, name, _)) = copies.iter().find(|(disk, ..)| *disk != 30)
                && copies.iter().any(|(disk, ..)| *disk == 30)
            {
                nodes.disks[other].rot(*name, 5000);
            }
        }
        if is_retired {
            nodes.driver.retire(id(30)).await.expect("retired");
        } else {
            nodes.driver.left(id(30));
            nodes.pass(10 * MINUTE).await;
        }
        nodes.fill().await;
        assert!(nodes.is_whole());
        nodes.arrive(30).await;
        let mut strays = StrayFragments::new(Arc::clone(&nodes.driver), Arc::default());
        nodes.scrub(&mut strays).await;
        nodes.disks[&30].set_broken(true);
        for extent in &made {
            let read = mount.extents.read(&row(extent), 0..LEN as u32).await;
            assert_eq!(read, Ok(vec![7; LEN]), "retired: {is_retired}");
        }
        if !is_retired {
            assert_eq!(nodes.disks[&30].fragments(), 0, "its space is free again");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]
    /// Applies random disk arrivals, departures, corruption, failure reports, delays and driver restarts. Each group
    /// must keep a complete disk. Once all disks are back, every acknowledged extent with a surviving good copy must be
    /// readable and fully replicated.
    #[test]
    fn nothing_acknowledged_is_lost_while_nodes_come_and_go(
        steps in proptest::collection::vec((0..14_u8, any::<u8>()), 1..60)
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let all = [10, 20, 30, 40];
            let mut nodes = Nodes::new(2, &all).await;
            let mut mount = nodes.mount().await;
            let mut fill = nodes.filler();
            let cleaning =
                |nodes: &Nodes| StrayFragments::new(Arc::clone(&nodes.driver), Arc::default());
            let mut strays = cleaning(&nodes);
            let mut live: Vec<ExtentRow> = Vec::new();
            let mut starts = 1;
            for (n, (what, arg)) in steps.into_iter().enumerate() {
                let disk = all[arg as usize % all.len()];
                match what {
                    0..=2 if nodes.driver.snapshot().iter().any(Group::is_reachable) => {
                        let extent = mount.seal().await;
                        mount.file(&format!("f{n}"), &extent).await;
                        live.push(extent);
                    }
                    3 | 4 => nodes.driver.left(id(disk)),
                    5 | 6 => nodes.arrive(disk).await,
                    7 => nodes.pass(u32::from(arg % 20) * SECOND).await,
                    8 => nodes.pass(5 * MINUTE).await,
                    9 => nodes.driver.lost(vec![id(disk)]).await,
                    10 if arg % 4 == 0 => {
                        nodes.restart(2).await;
                        starts += 1;
                        let register = namespace::Command::RegisterNode { node: 1, incarnation: starts };
                        nodes.cluster.service.run(register);
                        let session = Session::open(nodes.cluster.service(), nodes.cluster.volume, 1, starts);
                        let session = session.await.expect("a session");
                        let placement = Arc::clone(&nodes.driver) as Arc<dyn Placement>;
                        let extents =
                            Extents::new(nodes.cluster.volume, session.info().session, 1, placement, None);
                        (mount, fill) = (Mount { session, extents }, nodes.filler());
                        strays = cleaning(&nodes);
                    }
                    11 if !live.is_empty() => {
                        let copies = nodes.copies(&live[arg as usize % live.len()]).await;
                        let good: Vec<_> = copies.iter().filter(|(.., is_good)| *is_good).collect();
                        if good.len() > 1 {
                            let (disk, name, _) = good[arg as usize % good.len()];
                            nodes.disks[disk].rot(*name, 100);
                        }
                    }
                    12 => _ = strays.step().await.expect("no disk fails"),
                    _ => {
                        fill.step().await.expect("no disk fails");
                    }
                }
                let Ok(Answer::Groups(rows)) = nodes.cluster.service().read(Query::Groups).await else {
                    panic!("no groups")
                };
                prop_assert!(rows.iter().all(|row| row.slots.iter().any(|slot| slot.state == In)));
            }
            nodes.arrive_all().await;
            nodes.pass(SECOND).await;
            nodes.fill().await;
            prop_assert!(nodes.is_whole(), "{:?}", nodes.groups());
            nodes.clock.advance(MINUTE);
            nodes.scrub(&mut strays).await;
            for extent in &live {
                let problems = crate::verify::extent(&nodes.driver.snapshot(), &row(extent)).await;
                prop_assert_eq!(problems, vec![]);
            }
            Ok(())
        })?;
    }
}
