use std::collections::VecDeque;

use proptest::prelude::{any, prop, proptest};
use types::VolumeId;

use super::FairQueue;

fn serve(queue: &mut FairQueue<()>, count: usize) {
    for _ in 0..count {
        queue.pop();
    }
}

#[test]
fn a_rare_request_passes_every_backlog() {
    let mut queue = FairQueue::new(10);
    for flooder in 1..=5 {
        (0..100).for_each(|_| queue.push(VolumeId(flooder), 10, ()));
    }
    for _ in 0..10 {
        serve(&mut queue, 20);
        queue.push(VolumeId(9), 1, ());
        assert_eq!(queue.pop(), Some((VolumeId(9), ())));
    }
}

#[test]
fn a_volume_gains_nothing_by_sending_one_request_at_a_time() {
    let mut queue = FairQueue::new(10);
    (0..1_000).for_each(|_| queue.push(VolumeId(1), 10, ()));
    queue.push(VolumeId(2), 100, ());
    let mut served = 0;
    for _ in 0..550 {
        if queue.pop() == Some((VolumeId(2), ())) {
            served += 1;
            queue.push(VolumeId(2), 100, ());
        }
    }
    assert!((49..=51).contains(&served), "{served}");
}

#[test]
fn idle_volumes_are_forgotten() {
    for backlog in [0, 10_000] {
        let mut queue = FairQueue::new(1);
        (0..backlog).for_each(|_| queue.push(VolumeId(0), 1, ()));
        for volume in 1..1_000 {
            queue.push(VolumeId(volume), 1, ());
            serve(&mut queue, 3);
            assert!(queue.flows.len() <= 3, "{}", queue.flows.len());
        }
    }
}

proptest! {
    #[test]
    fn volumes_with_a_backlog_get_equal_shares(
        quantum in 1_u32..50,
        costs in prop::collection::vec(prop::collection::vec(1_u64..100, 50..100), 2..6),
    ) {
        let mut queue = FairQueue::new(quantum);
        for (volume, costs) in (0..).zip(&costs) {
            costs.iter().for_each(|cost| queue.push(VolumeId(volume), *cost, *cost));
        }
        let mut left: Vec<usize> = costs.iter().map(Vec::len).collect();
        let mut served = vec![0_u64; costs.len()];
        while !left.contains(&0) {
            let (VolumeId(volume), cost) = queue.pop().unwrap();
            left[volume as usize] -= 1;
            served[volume as usize] += cost;
            let spread = served.iter().max().unwrap() - served.iter().min().unwrap();
            assert!(spread < 100 + 2 * u64::from(quantum), "{served:?}");
        }
    }

    #[test]
    fn every_item_comes_once_and_in_the_order_of_its_volume(
        steps in prop::collection::vec((0_u8..5, 0_u32..5, 0_u64..40, any::<u8>()), 1..200),
    ) {
        let (mut queue, mut model) = (FairQueue::new(8), vec![VecDeque::new(); 5]);
        for (item, (action, volume, cost, bits)) in steps.into_iter().enumerate() {
            let items = &mut model[volume as usize];
            match action {
                0..3 => {
                    queue.push(VolumeId(volume), cost, item);
                    items.push_back(item);
                }
                3 => queue.remove(VolumeId(volume), &items.remove(usize::from(bits % 4)).unwrap_or(item)),
                _ => {
                    let may_go = |volume: u32| (bits >> volume) & 1 == 1;
                    if let Some((volume, _)) = queue.next_turn(|volume, _| may_go(volume.0)) {
                        assert!(may_go(volume.0));
                        assert_eq!(queue.pop_of(volume), model[volume.0 as usize].pop_front());
                    } else {
                        assert!((0..).zip(&model).all(|(one, items)| items.is_empty() || !may_go(one)));
                    }
                }
            }
            assert_eq!(queue.len(), model.iter().map(VecDeque::len).sum::<usize>());
            assert_eq!(queue.flows.len(), queue.newcomers.len() + queue.round.len());
        }
        assert!(queue.drain().eq(model.into_iter().flatten()) && queue.is_empty());
    }
}
