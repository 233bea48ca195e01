//! Races of identical writers, and the decisions of a starting leader.

use std::time::Duration;

use namespace::{BucketCounters, ObjectRow, ObjectState};
use parking_lot::Mutex;
use random::Random;
use status::admin::BucketOrder;
use test_support::settings::histories;
use tokio::time::{Instant, sleep, timeout};
use types::{Nanos, ObjectId, VolumeId};

use super::decision::{Facts, Plan};
use super::orders::{OrderError, Orders};
use super::record::Record;
use super::refusal::{Failure, Refusal};
use super::turns::{Context, Ledger, Turns};
use crate::objects::Slot;
use crate::owner::tests::{CLUSTER, Paused, bucket, owner_of};
use crate::owner::{Owner, Registers, Stamp, hand_over};
use crate::sync::Trouble;
use crate::{Bucket, RecoveryPoint, Writer};

#[derive(Default)]
struct Rows(Mutex<Record>);

impl Ledger for Rows {
    async fn save(&self, record: &Record) -> Result<(), Trouble> {
        self.0.lock().clone_from(record);
        Ok(())
    }

    async fn check_data_is_here(&self) -> Result<(), Failure> {
        Ok(())
    }
}

struct Machine {
    bucket: Bucket,
    writer: Writer,
    rows: Rows,
    turns: Turns,
}

impl Machine {
    fn new(bucket: &Bucket) -> Machine {
        let mut turns = Turns::default();
        turns.record.start_series(7, 0);
        let rows = Rows(Mutex::new(turns.record.clone()));
        Machine { bucket: bucket.clone(), writer: Writer::seeded(1, 0), rows, turns }
    }

    /// A clone with the same rows, memory and place.
    fn twin(&self) -> Machine {
        let rows = Rows(Mutex::new(self.rows.0.lock().clone()));
        Machine { bucket: self.bucket.clone(), writer: Writer::seeded(1, 1), rows, turns: self.turns.clone() }
    }

    fn restart(&mut self) {
        self.turns = Turns { record: self.rows.0.lock().clone(), ..Turns::default() };
    }

    async fn take(&mut self, number: u32) -> Result<(), Failure> {
        let (clock, poll) = (Paused(Instant::now()), Duration::from_millis(500));
        let with =
            Context { bucket: &self.bucket, writer: &self.writer, clock: &clock, poll, ledger: &self.rows };
        self.turns.take(&with, &[ObjectId::new(0, number)]).await
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_clones_with_the_same_memory_at_most_one_wins_a_name() {
    let mut outcomes = [0; 3];
    for seed in histories(0..400) {
        let mut original = Machine::new(&bucket(seed, seed % 2 * 10));
        while original.take(0).await.is_err() {}
        sleep(Duration::from_secs(1)).await;
        let mut clone = original.twin();
        let (one, other) = tokio::join!(original.take(1), clone.take(1));
        assert!(one.is_err() || other.is_err(), "seed {seed}: both have won");
        outcomes[usize::from(one.is_ok()) + 2 * usize::from(other.is_ok())] += 1;
    }
    assert!(!outcomes.contains(&0), "the races were not close: {outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn crashes_and_late_puts_never_refuse_the_only_writer() {
    let (mut wins, mut crashes) = (0, 0);
    for seed in histories(0..30) {
        let (mut machine, mut random) = (Machine::new(&bucket(seed, 15)), Random::new(seed));
        for number in 0..30 {
            match timeout(Duration::from_millis(random.below(300)), machine.take(number)).await {
                Ok(Ok(())) => wins += 1,
                Ok(Err(failure)) => {
                    assert!(matches!(failure, Failure::Trouble(_)), "seed {seed}: {failure:?}")
                }
                Err(_) => {
                    machine.restart();
                    crashes += 1;
                }
            }
        }
    }
    assert!(wins > 100 && crashes > 100, "{wins} wins and {crashes} crashes");
}

#[tokio::test(start_paused = true)]
async fn a_stale_copy_and_a_replaced_owner_are_refused_without_a_write() {
    let bucket = bucket(0, 0);
    let mut original = Machine::new(&bucket);
    original.take(0).await.unwrap();
    let mut copy = original.twin();
    original.take(1).await.unwrap();
    assert_eq!(copy.take(1).await, Err(Refusal::OtherWriter.into()));
    assert_eq!(
        Registers::of(&bucket).await.unwrap().claim.and_then(|claim| claim.writer),
        original.turns.won
    );

    hand_over(&bucket, 9).await.unwrap();
    assert_eq!(original.take(2).await, Err(Refusal::TakenOver.into()));
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_in_use_is_never_won() {
    let bucket = bucket(0, 0);
    bucket.store.put(&bucket.name(ObjectId::new(0, 5)), vec![0; 20]).await.unwrap();
    assert_eq!(Machine::new(&bucket).take(5).await, Err(Failure::NameInUse));
}

/// A leader in place 1 that has won turn 5 of generation 0, and has made 3 cuts.
struct Start {
    writer: Writer,
    restored: u32,
    record: Record,
    found: Registers,
    roots: Vec<Slot>,
}

const KEY: u64 = 77;

fn root(cut: u64) -> Slot {
    Slot::Root(RecoveryPoint { cluster: CLUSTER, cut, ..RecoveryPoint::default() })
}

fn plan(generation: u32, must_probe: bool) -> Result<Plan, Refusal> {
    Ok(Plan { generation, must_probe })
}

impl Start {
    fn finding(owner: Owner) -> Start {
        let mut record = Record::default();
        record.key = Some(KEY);
        record.start_series(7, 5);
        let found = Registers { claim: Some(owner.clone()), owner: Some(owner) };
        Start { writer: Writer::seeded(1, 0), restored: 0, record, found, roots: vec![root(3), Slot::Empty] }
    }

    fn elsewhere(self) -> Start {
        Start { writer: Writer::seeded(2, 0), ..self }
    }

    fn restored(self, restored: u32) -> Start {
        Start { restored, ..self }
    }

    fn facts(&self) -> Facts<'_> {
        let Start { writer, restored, record, found, roots } = self;
        let counters = BucketCounters { generation: 0, next: 9, cuts: 3 };
        Facts {
            cluster: CLUSTER,
            writer,
            restored: *restored,
            counters,
            record,
            found,
            roots,
            is_contested: false,
        }
    }

    fn plan(&self) -> Result<Plan, Refusal> {
        self.facts().plan(false)
    }
}

#[test]
fn only_a_start_in_another_place_asks_whether_the_owner_runs() {
    assert_eq!(Start::finding(owner_of(0, 5)).plan(), plan(0, false));
    assert_eq!(Start::finding(owner_of(0, 0)).elsewhere().plan(), plan(0, false));
    let mut start = Start::finding(owner_of(0, 5)).elsewhere();
    assert_eq!(start.plan(), plan(0, true));
    start.writer.is_successor = true;
    assert_eq!(start.plan(), plan(0, false));
    start.record.outlived = Some(0);
    assert_eq!(start.plan(), Err(Refusal::OwnerAlive));
}

#[test]
fn a_refused_installation_takes_the_prefix_back_in_a_new_generation() {
    let newer_roots = Start { roots: vec![root(4)], ..Start::finding(owner_of(0, 0)) };
    let mut lost_owner = Start::finding(owner_of(0, 6));
    lost_owner.found.owner = None;
    for (start, refusal, generation) in [
        (Start::finding(owner_of(0, 6)), Refusal::OtherWriter, 1),
        (lost_owner, Refusal::OtherWriter, 1),
        (Start::finding(owner_of(900, 1)), Refusal::TakenOver, 901),
        (newer_roots, Refusal::NewerRoots, 1),
    ] {
        assert_eq!((start.plan(), start.facts().plan(true)), (Err(refusal), plan(generation, false)));
    }
}

#[test]
fn a_race_that_nobody_has_won_ends_in_a_new_generation() {
    let mut start = Start::finding(owner_of(0, 5));
    start.found.claim = Some(owner_of(0, 6));
    assert_eq!(start.plan(), plan(1, true));
}

#[test]
fn no_two_restores_share_a_generation() {
    let after = |owner| Start::finding(owner).restored(4_097);
    assert_eq!(after(owner_of(0, 9)).plan(), plan(4_097, false));
    assert_eq!(after(owner_of(0, 9)).elsewhere().plan(), plan(4_097, true));
    assert_eq!(after(owner_of(4_097, 1)).plan(), plan(4_098, false));
    assert_eq!(after(owner_of(9_000, 1)).plan(), plan(9_001, false));
    assert_eq!(after(owner_of(4_097, 1)).elsewhere().plan(), Err(Refusal::TakenOver));
    assert_eq!(after(owner_of(4_097, 0)).plan(), Err(Refusal::TakenOver));
    let handed_over = Owner { generations: [(4_097, 0)].into(), ..owner_of(0, 0) };
    assert_eq!(after(handed_over).elsewhere().plan(), plan(4_097, false));
}

#[test]
fn another_recovery_key_needs_an_order() {
    let with = |roots: &[Slot]| Start { roots: roots.to_vec(), ..Start::finding(owner_of(0, 5)) };
    let check = |start: &Start, key| start.facts().check_identity(key, false);
    let (sealed, mixed) = (with(&[Slot::Unreadable]), with(&[Slot::Unreadable, root(3)]));
    assert_eq!((check(&sealed, KEY), check(&sealed, 1)), (Ok(()), Err(Refusal::OtherKey)));
    assert_eq!(sealed.facts().check_identity(1, true), Ok(()));
    assert_eq!((check(&mixed, 1), check(&with(&[Slot::Empty]), 1)), (Err(Refusal::OtherKey), Ok(())));

    // Rows of release 0.2 do not know their key, and a backup may be older than the last change of the key.
    let mut upgraded = with(&[Slot::Unreadable]);
    upgraded.record.key = None;
    assert_eq!(check(&upgraded, KEY), Err(Refusal::OtherKey));
    assert_eq!(
        (check(&sealed.restored(9), KEY), check(&mixed.restored(9), 1)),
        (Err(Refusal::OtherKey), Ok(()))
    );
}

#[test]
fn a_key_is_new_unless_it_is_recorded_or_opens_a_root() {
    let is_new =
        |slot, key| Start { roots: vec![slot], ..Start::finding(owner_of(0, 5)) }.facts().is_new_key(key);
    assert!(is_new(Slot::Empty, 1) && is_new(Slot::Unreadable, 1));
    assert!(!is_new(Slot::Empty, KEY) && !is_new(root(3), 1));
}

#[test]
fn an_order_is_accepted_only_for_the_refusal_that_it_ends() {
    let mut orders = Orders::default();
    assert_eq!(orders.give(BucketOrder::ChangeKey), Err(OrderError::SameKey));
    orders.refusal = Some(Refusal::OtherKey);
    assert!(matches!(orders.give(BucketOrder::TakeOver), Err(OrderError::OtherReason(_))));
    assert_eq!(orders.give(BucketOrder::ChangeKey), Ok(()));
    assert!(orders.change_key && !orders.take_over);
}

#[test]
fn only_blobs_that_died_long_ago_and_after_the_last_root_pause_deletions() {
    let start = Start::finding(owner_of(0, 5));
    let is_unseen = |volume: u32, state: ObjectState, second: i64| {
        let since = Nanos(second * 1_000_000_000);
        let object = ObjectRow { volume: VolumeId(volume), state, since, bytes: 9, live: 0 };
        start.facts().has_died_unseen(&object, 100)
    };
    assert!(is_unseen(1, ObjectState::Dead(3), 99));
    assert!(!is_unseen(1, ObjectState::Dead(3), 100));
    assert!(!is_unseen(1, ObjectState::Dead(2), 99));
    assert!(!is_unseen(0, ObjectState::Dead(3), 99));
    assert!(!is_unseen(1, ObjectState::Stored, 99));
}

#[test]
fn a_successor_sends_the_probe_that_the_first_leader_owes() {
    let mut start = Start::finding(owner_of(0, 5)).elsewhere();
    (start.writer.is_successor, start.record.owes_probe) = (true, true);
    assert_eq!(start.plan(), plan(0, true));
}

#[test]
fn failed_claims_of_another_prefix_leave_the_way_back_open() {
    let mut start = Start::finding(owner_of(0, 5));
    for id in 100..120 {
        start.record.start_series(id, 0);
        start.record.attempt(id, &Registers::default());
    }
    assert_eq!(start.plan(), plan(0, false));
}

#[test]
fn failed_attempts_never_make_the_stamps_of_a_copy_known() {
    let mut record = Record::default();
    record.start_series(7, 5);
    let stamp = |turn, token| Stamp { series: 7, turn, token, place: 1, poll_ms: 500 };
    // Only the first attempt reaches the bucket.
    let found = Registers { owner: Some(owner_of(0, 6)), claim: None };
    for turn in 6..1_000 {
        assert_eq!(record.attempt(turn, &found), (7, turn));
    }
    assert!(record.knows(&stamp(6, 6)) && record.knows(&stamp(999, 999)));
    assert!(!record.knows(&stamp(6, 0)) && !record.knows(&stamp(7, 0)));
    assert!(serde_json::to_vec(&record).unwrap().len() < 2_000, "the record grows without a bound");
    record.win();
    assert!(record.knows(&stamp(7, 7)) && !record.knows(&stamp(1_000, 0)));
    assert_eq!(record.attempt(1, &found), (7, 1_000));
}

#[test]
fn a_key_that_was_used_in_another_prefix_is_refused_in_the_former_one() {
    const OTHER_KEY: u64 = 1;
    let mut back = Start::finding(owner_of(0, 5));
    back.record.start_series(8, 3);
    back.record.key = Some(OTHER_KEY);
    assert_eq!(back.facts().check_identity(KEY, false), Ok(()), "the former key opens the roots");
    back.roots = vec![Slot::Unreadable];
    assert_eq!(back.facts().check_identity(OTHER_KEY, false), Err(Refusal::OtherKey));

    // After the return, the other prefix is the former one.
    back.record.resume_series(&back.found);
    back.record.key = Some(KEY);
    assert_eq!(back.facts().check_identity(KEY, false), Ok(()));
    assert_eq!(back.record.attempt(9, &back.found), (7, 6));
    let mut other = owner_of(0, 3);
    other.writer.iter_mut().for_each(|stamp| stamp.series = 8);
    back.found = Registers { claim: Some(other.clone()), owner: Some(other) };
    assert_eq!(back.facts().check_identity(KEY, false), Err(Refusal::OtherKey));
}
