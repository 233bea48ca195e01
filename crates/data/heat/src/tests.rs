extern crate std;

use std::vec::Vec;

use random::Random;
use test_support::settings::histories;

use crate::Temperature::{Cold, Hot, Warm};
use crate::{Heat, Temperature};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// The temperature at the end of each hour of eight weeks, which begin on a Monday shortly before the periods wrap. `is_read` gets
/// the day and the hour of each ten-minute period.
fn weeks(mut is_read: impl FnMut(u64, u64) -> bool) -> Vec<Temperature> {
    let start = 45 * 65_532 * 600 - 20 * DAY;
    let mut heat = Heat::default().or_new(start);
    let hour = |hour: u64| {
        for period in 0..6 {
            if is_read(hour / 24, hour % 24) {
                // A burst counts once.
                heat =
                    (0..5).fold(heat, |heat, second| heat.read(start + hour * HOUR + period * 600 + second));
            }
        }
        heat.temperature(start + (hour + 1) * HOUR)
    };
    (0..56 * 24).map(hour).collect()
}

/// How often data would move between the disks and the cold tier.
fn moves(hours: &[Temperature]) -> usize {
    let mut decided: Vec<_> = [Hot].iter().chain(hours).filter(|temperature| **temperature != Warm).collect();
    decided.dedup();
    decided.len() - 1
}

fn nightly() -> impl FnMut(u64, u64) -> bool {
    let mut last = None;
    move |day, hour| hour == 2 && last.replace(day) != Some(day)
}

#[test]
fn a_working_set_is_hot_at_work_and_never_cold() {
    for seed in histories(0..200) {
        let (mut random, mut scan) = (Random::new(seed), nightly());
        let is_work = |day: u64, hour: u64| day % 7 < 5 && (9..17).contains(&hour);
        let mut reads = [0; 56 * 24];
        let hours = weeks(|day, hour| {
            let is_read = is_work(day, hour) && random.percent(80) || seed % 2 == 0 && scan(day, hour);
            reads[(day * 24 + hour) as usize] += u32::from(is_read);
            is_read
        });
        assert_eq!(moves(&hours), 0, "seed {seed}");
        // An hour may be idle by chance, and the data is then rightly only warm.
        let afternoons = (0..56).map(|day| day * 24 + 15);
        let busy: Vec<usize> =
            afternoons.filter(|at| reads[at - 3..=*at].iter().all(|reads| *reads >= 2)).collect();
        assert!(busy.len() > 30 && busy.iter().all(|at| hours[*at] == Hot), "seed {seed}");
    }
}

#[test]
fn idle_data_turns_cold_once_even_under_nightly_scans() {
    for hours in [weeks(|_, _| false), weeks(nightly())] {
        let first = hours.iter().position(|temperature| *temperature == Cold).expect("it turns cold");
        assert!((3 * 24..6 * 24).contains(&first), "after {first} hours");
        assert!(hours[first + 24..].iter().all(|temperature| *temperature == Cold));
        assert_eq!(moves(&hours), 1);
    }
}

#[test]
fn cold_data_is_hot_after_two_busy_hours_but_not_after_one() {
    let busy = |hours: u64| weeks(|day, hour| day == 30 && hour < hours);
    assert_eq!(moves(&busy(1)), 1);
    assert_eq!((busy(2)[30 * 24 + 1], moves(&busy(2))), (Hot, 3));
}

#[test]
fn a_clock_that_is_set_back_cools_nothing() {
    let now = 1_800_000_000;
    assert_eq!(Heat::default().read(now).temperature(now - 2 * DAY), Warm);
    assert_eq!(Heat::cold(now).temperature(now), Cold);
}
