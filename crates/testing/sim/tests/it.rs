//! Short runs: nothing is lost, and planted bugs are caught.

use std::collections::HashSet;
use std::time::Duration;

use planted_bugs::Bug;
use sim::entropy::with_seed;
use sim::replicas::history::{Found, History, Read, Write};
use sim::{Report, Violation};

/// A bug is planted in the whole process, so nothing that can have one runs beside this test.
#[test]
fn promises_are_kept_and_planted_bugs_are_caught() {
    let store = sim::store::run(1, 1500);
    assert_eq!(store.violations(), []);
    assert!(store.points() >= 1500);
    for operation in
        ["format", "flush", "superblock write", "journal write", "checkpoint write", "fragment write"]
    {
        assert!(store.pairs().get(operation).is_some_and(|pairs| *pairs > 10), "{operation}: {store:?}");
    }
    let meta = sim::meta::run(1, 1000);
    assert_eq!(meta.violations(), []);
    assert!(meta.points() >= 1000 && meta.pairs().len() >= 4, "{:?}", meta.pairs());
    for bug in [Bug::PurgePastSynced, Bug::EioIsEndOfLog, Bug::NoCrc] {
        planted_bugs::plant(Some(bug));
        let report = sim::meta::run(1, 3000);
        planted_bugs::plant(None);
        assert!(report.violations_seen() > 0, "{bug:?} was not caught in {} points", report.points());
    }
    let report = sim::meta::run(1, 100);
    assert_eq!(report.violations(), &[], "nothing is planted");
    let intents = sim::intents::run(1, 200);
    assert_eq!(intents.violations(), []);
    for event in ["batches that came early", "replies that were gone", "takeovers of several batches"] {
        assert!(intents.events().contains_key(event), "{event}: {:?}", intents.events());
    }
    let replicas = sim::replicas::run(1, 4_000);
    assert_eq!(replicas.violations(), []);
    planted_bugs::plant(Some(Bug::ReadUnconfirmed));
    let replicas = sim::replicas::run(1, 20_000);
    planted_bugs::plant(None);
    assert!(
        replicas.violations().iter().any(|found| found.text.contains("was known before")),
        "{replicas:?}"
    );
    let trace = sim::replicas::one(7, Duration::from_secs(10));
    assert_eq!(sim::replicas::one(7, Duration::from_secs(10)), trace, "one seed gives one trace");
    assert_ne!(sim::replicas::one(8, Duration::from_secs(10)).trace, trace.trace);
    // This seed encrypts, with salts that differ in each run.
    let cluster = sim::placement::faults(64);
    assert_eq!(cluster.violation, None);
    for event in ["files in ec:4+2 with all three reductions", "corrupt fragments replaced"] {
        assert!(cluster.counts.contains_key(event), "{event}: {:?}", cluster.counts);
    }
    assert_eq!(sim::placement::faults(64), cluster, "one seed gives one trace");
    assert_ne!(sim::placement::faults(7).trace, cluster.trace);
}

#[test]
fn reports_add_up_and_keep_only_the_first_violations() {
    let mut all = Report::new();
    for seed in 0..30 {
        let mut one = Report::new();
        one.crashed("put", 2, 5);
        one.violated(Violation { seed, operation: "put".into(), prefix: 1, text: "lost".into() });
        all.merge(one);
    }
    assert_eq!((all.points(), all.crashes(), all.violations_seen()), (60, 150, 30));
    assert_eq!(
        all.violations().iter().map(|kept| kept.seed).collect::<Vec<_>>(),
        (0..20).collect::<Vec<_>>()
    );
}

#[test]
fn lost_and_old_things_are_contradictions() {
    let at = Duration::from_millis;
    let write = |name: &str, sent, answered: Option<(u64, u64)>| Write {
        name: name.into(),
        sent: at(sent),
        answered: answered.map(|(when, ino)| (at(when), ino)),
    };
    let look = |sent, answered, found| Read { sent: at(sent), answered: at(answered), found };
    let read = |sent, answered, found: &[u64]| look(sent, answered, Found::Files(found.into()));
    let count = |sent, answered, count| look(sent, answered, Found::Count(count));
    let last = [(b"a".to_vec(), 2), (b"b".to_vec(), 3)];
    let writes = vec![write("a", 1, Some((2, 2))), write("b", 5, Some((9, 3))), write("c", 6, None)];
    let check = |reads: Vec<Read>| History { writes: writes.clone(), reads }.check(&last);
    assert_eq!(check(vec![read(3, 4, &[2]), read(6, 7, &[2, 3]), read(8, 10, &[3, 2])]), Ok(()));
    assert_eq!(check(vec![count(3, 4, 1), count(6, 7, 2), read(8, 10, &[3, 2])]), Ok(()));
    assert!(check(vec![read(3, 4, &[])]).is_err(), "old");
    assert!(check(vec![count(3, 4, 0)]).is_err(), "old");
    assert!(check(vec![count(8, 10, 3)]).is_err(), "lost");
    assert!(check(vec![read(6, 7, &[2, 3]), read(8, 10, &[2])]).is_err(), "back in time");
    assert!(check(vec![read(6, 7, &[3])]).is_err(), "a hole");
    assert!(check(vec![read(3, 4, &[2, 3])]).is_err(), "before it was sent");
    assert!(History { writes, reads: Vec::new() }.check(&last[1..]).is_err(), "lost");
}

#[test]
fn the_seed_decides_the_order_of_a_hash_table() {
    let order = || Vec::from_iter((0..100).collect::<HashSet<u32>>());
    assert_eq!(with_seed(1, order), with_seed(1, order));
    assert_ne!(with_seed(1, order), with_seed(2, order));
    let unseeded = || std::thread::spawn(order).join().expect("an order");
    assert_ne!(unseeded(), unseeded());
}
