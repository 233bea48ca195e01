//! Deltas against whole maps, and their sizes.

use random::Random;
use test_support::settings::histories;

use super::{MapLog, TURNS};
use crate::map_delta::{Contents, MapVersion, NodeDisks, missing_deltas};
use crate::messages::{DiskHead, GroupHead, MapDone, SlotHead, decode};

const TOTAL: u64 = 1 << 40;

fn node(number: u64, free: u64) -> NodeDisks {
    let disk = u128::from(number).to_be_bytes().to_vec();
    let disk = DiskHead { disk, total: TOTAL, free, grown_free: free, ..DiskHead::default() };
    NodeDisks {
        name: format!("node-{number:04}"),
        at: "127.0.0.1:1".into(),
        storage: String::new(),
        disks: vec![disk],
        zone: format!("zone-{}", number % 3),
    }
}

fn group(id: u32, epoch: u32) -> GroupHead {
    let slots = vec![SlotHead { disk: vec![id as u8; 16], state: 0 }; 3];
    GroupHead { id, epoch, slots, data_shards: id % 2 * 2, ..GroupHead::default() }
}

fn nodes(count: u64, free: u64) -> Vec<NodeDisks> {
    (0..count).map(|number| node(number, free)).collect()
}

fn cluster(count: u64) -> MapLog {
    let mut log = MapLog::new(7);
    let groups = (0..count as u32 * 4).map(|id| group(id, 1)).collect();
    log.update(MapDone::default(), Some(groups), nodes(count, TOTAL));
    log
}

fn answer(log: &mut MapLog, known: Option<MapVersion>) -> MapDone {
    decode(&log.answer(known)).expect("a map")
}

fn whole(log: &mut MapLog) -> Contents {
    Contents::of(answer(log, None)).expect("contents")
}

#[test]
fn answers_do_not_grow_with_the_cluster_while_it_is_idle_or_all_disks_are_written() {
    let sizes = [50, 500].map(|count| {
        let mut log = cluster(count);
        let known = log.version();
        log.update(MapDone::default(), None, nodes(count, TOTAL));
        assert_eq!(log.version(), known);
        let idle = log.answer(Some(known)).len();
        log.update(MapDone::default(), None, nodes(count, TOTAL - (1 << 30)));
        (idle, log.answer(Some(known)).len())
    });
    assert_eq!(sizes[0], sizes[1]);
    assert!(sizes[1].0 < 32 && sizes[1].1 < 2_000, "{sizes:?}");
}

#[test]
fn every_node_gets_its_turn_and_large_changes_do_not_wait() {
    let (mut log, rounds) = (cluster(100), 100_u64.div_ceil(TURNS as u64));
    (1..=rounds).for_each(|round| log.update(MapDone::default(), None, nodes(100, TOTAL - round)));
    assert!(whole(&mut log).nodes.values().all(|node| node.disks[0].free < TOTAL));
    let changes: [fn(&mut NodeDisks); 5] = [
        |node| node.disks[0].free -= TOTAL / 60,
        |node| node.disks[0].grown_free -= TOTAL / 60,
        |node| node.disks[0].failed = true,
        |node| node.disks.clear(),
        |node| node.at = "127.0.0.1:2".into(),
    ];
    for change in changes {
        let (mut log, mut now) = (cluster(100), nodes(100, TOTAL));
        now.iter_mut().for_each(change);
        log.update(MapDone::default(), None, now.clone());
        assert_eq!(whole(&mut log).nodes.into_values().collect::<Vec<_>>(), now);
    }
}

#[test]
fn clients_that_follow_at_any_pace_have_the_whole_map() {
    let (mut deltas, mut wholes) = (0, 0);
    for seed in histories(1..4) {
        let (mut random, mut log, mut truth) = (Random::new(seed), MapLog::new(seed), Contents::default());
        let mut clients = [1, 3, 20, 350].map(|pace| (pace, None::<MapVersion>, Contents::default()));
        for step in 0..=700 {
            for _ in 0..random.draw() % 40 {
                let (number, value) = (random.draw() % 12, random.draw());
                match random.draw() % 6 {
                    0 => _ = truth.groups.remove(&(number as u32)),
                    1 => _ = truth.nodes.remove(&node(number, 0).name),
                    2 | 3 => _ = truth.groups.insert(number as u32, group(number as u32, value as u32)),
                    _ => {
                        _ = truth.nodes.insert(node(number, 0).name, node(number, TOTAL - value % (1 << 35)))
                    }
                }
            }
            let (groups, nodes) = (truth.groups.values().cloned(), truth.nodes.values().cloned());
            log.update(MapDone::default(), Some(groups.collect()), nodes.collect());
            for (_, known, contents) in clients.iter_mut().filter(|(pace, ..)| step % *pace == 0) {
                // The request may have been sent before the client's last version arrived.
                let sent =
                    known.map(|known| MapVersion { number: known.number - random.draw() % 2, ..known });
                let map = answer(&mut log, sent);
                match known.replace(log.version()).map(|known| (known.number, map.is_delta)) {
                    Some((number, true)) => {
                        deltas += 1;
                        let missing = missing_deltas(number, map).expect("no gap");
                        missing.into_iter().for_each(|delta| contents.apply(delta));
                    }
                    before => {
                        wholes += usize::from(before.is_some());
                        *contents = Contents::of(map).expect("contents");
                    }
                }
                assert_eq!(*contents, truth, "seed {seed}, step {step}");
            }
        }
    }
    assert!(deltas > 1_000 && wholes > 0, "{deltas} deltas, {wholes} clients that were too far behind");
}

#[test]
fn an_unknown_version_gets_the_whole_map_and_a_gap_is_an_error() {
    let mut log = cluster(3);
    (1..=2).for_each(|clients| log.update(MapDone { clients, ..MapDone::default() }, None, nodes(3, TOTAL)));
    for (life, number) in [(9, 3), (7, 4), (7, u64::MAX)] {
        let map = answer(&mut log, Some(MapVersion { life, number }));
        assert_eq!((map.is_delta, map.groups.len(), map.coded_groups.len()), (false, 6, 6));
    }
    let map = answer(&mut log, Some(MapVersion { life: 7, number: 2 }));
    assert!(missing_deltas(2, map.clone()).is_ok() && missing_deltas(1, map).is_err());
}
