use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clock::SystemClock;
use extents::memory::MemoryStore;
use meta_client::MetaService;
use namespace::{Command, Envelope, PlacementChange, Write};
use placement::Driver;
use store::{DiskId, FragmentStore};
use types::Nanos;

use super::format::{self, ChangesHead, Part, Seal, Series};
use super::{CopyReadError, DiskCopies, FoundCopies, Setup};
use crate::{Options, Reader, Service};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// One machine with two disks and two copies.
struct Machine {
    service: Arc<Service>,
    driver: Arc<Driver>,
    disks: [Arc<MemoryStore>; 2],
    _data: tempfile::TempDir,
}

impl Machine {
    async fn new() -> Machine {
        let data = tempfile::tempdir().unwrap();
        let options = Options {
            log_bytes: 16 << 20,
            segment_bytes: 1 << 20,
            reserve_bytes: 1 << 20,
            read_only_below: 1 << 20,
            ..Options::default()
        };
        Service::create(data.path(), &options).unwrap();
        let service = Arc::new(Service::open(data.path(), options).unwrap());
        let disks = [(); 2].map(|()| Arc::new(MemoryStore::new(64 << 20)));
        let stores = (1..).zip(&disks).map(|(n, disk)| (DiskId([n; 16]), disk.clone() as _)).collect();
        let (driver, _) = Driver::start(service.clone(), stores, 2).await.unwrap();
        driver.raise_level(namespace::FEATURE_LEVEL).await.unwrap();
        Machine { service, driver, disks, _data: data }
    }

    fn start(&self, is_allowed: bool) -> DiskCopies {
        DiskCopies::start(Setup {
            service: self.service.clone(),
            driver: self.driver.clone(),
            clock: Arc::new(SystemClock::new()),
            cluster: [7; 16],
            machine_copies: Some(2),
            is_allowed,
        })
    }

    /// Writes a row of 2 KiB that cannot be compressed, or deletes it.
    async fn set(&self, key: u64, seed: Option<u64>) {
        let (key, value) = (format!("test/{key}").into(), seed.map(|seed| random::content(seed, 2_048)));
        let command = Command::Placement(PlacementChange::PutRecord { key, value });
        self.service.call(Envelope { slot: None, command }).await.unwrap().ensure_done("a record").unwrap();
    }

    /// Asks as reclaim does.
    async fn may_reclaim(&self) -> bool {
        let barrier = self.driver.offload().copy_barrier.clone().unwrap();
        barrier().await
    }

    fn rows(&self) -> Rows {
        self.service.freeze([7; 16], Nanos(0)).unwrap().1.map(Result::unwrap).collect()
    }

    /// The rows that these disks have, and whether they show damage.
    async fn read(&self, disks: &[usize]) -> (Option<Rows>, bool) {
        let stores = disks.iter().map(|disk| Arc::new(self.disks[*disk].duplicate()) as _).collect();
        let FoundCopies { newest, has_damage } = FoundCopies::on(stores).await.unwrap();
        let Some(copy) = newest else { return (None, has_damage) };
        let (mut base, mut rows) = (Vec::new(), Rows::new());
        for piece in 0..copy.base_pieces() {
            base.extend(copy.base(piece).await.unwrap());
        }
        let mut backup = Reader::open(&base[..]).unwrap();
        while let Some(chunk) = backup.chunk().unwrap() {
            rows.extend(chunk);
        }
        let write = |batch: namespace::Batch| {
            for (key, write) in batch {
                match write {
                    Write::Put(value) => rows.insert(key, value),
                    Write::Delete => rows.remove(&key),
                };
            }
            Ok::<(), CopyReadError>(())
        };
        copy.amend(write).await.unwrap();
        (Some(rows), has_damage)
    }

    async fn assert_current(&self, disks: &[usize]) {
        assert!(self.read(disks).await == (Some(self.rows()), false), "disks {disks:?} have other rows");
    }

    async fn series_on(&self, disk: usize) -> Vec<Series> {
        let listed = format::list(self.disks[disk].as_ref()).await.unwrap();
        listed.iter().filter_map(|fragment| Series::sealed_by(&fragment.id)).collect()
    }
}

async fn until(what: &str, mut is: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is().await {
        assert!(began.elapsed() < Duration::from_secs(120), "never: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn until_current(copies: &DiskCopies, current: u64) {
    until("so many copies", async || copies.report().is_some_and(|report| report.current == current)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_disk_has_all_rows_whenever_reclaim_may_go_on_and_old_series_are_deleted() {
    let machine = Machine::new().await;
    let copies = machine.start(true);
    until_current(&copies, 2).await;
    let first = machine.series_on(0).await;
    let (mut round, mut bases) = (0, 0);
    let mut last = first.clone();
    while bases < 2 {
        for key in 0..40 {
            machine.set((round * 17 + key) % 150, Some(round * 40 + key).filter(|seed| seed % 7 > 0)).await;
        }
        assert!(machine.may_reclaim().await);
        machine.assert_current(&[round as usize % 2]).await;
        let now = machine.series_on(0).await;
        bases += u32::from(now.last() != last.last());
        (round, last) = (round + 1, now);
    }
    until("one series", async || machine.series_on(0).await.len() == 1).await;
    assert_ne!(machine.series_on(0).await, first);
    machine.set(0, Some(1)).await;
    copies.stop().await;
    machine.assert_current(&[0]).await;
    machine.assert_current(&[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_change_costs_one_fragment_and_damage_is_bridged_or_reported() {
    let machine = Machine::new().await;
    for key in 0..300 {
        machine.set(key, Some(key)).await;
    }
    let copies = machine.start(true);
    until_current(&copies, 2).await;
    let (fragments, before) = (machine.disks[0].fragments(), machine.rows());
    assert!(fragments > 4, "the base has too few pieces");
    assert!(machine.may_reclaim().await);
    assert_eq!(machine.disks[0].fragments(), fragments, "nothing has changed");
    machine.set(0, None).await;
    assert!(machine.may_reclaim().await);
    assert_eq!(machine.disks[0].fragments(), fragments + 1);

    let series = machine.series_on(0).await[0];
    machine.disks[0].rot(series.id(Part::Changes, 1), 30);
    assert!(machine.read(&[0]).await == (Some(before), true));
    machine.disks[1].rot(series.id(Part::Base, 1), 30);
    assert!(machine.read(&[1]).await == (None, true));
    machine.assert_current(&[0, 1]).await;

    let scrub = machine.driver.offload().copy_scrub.clone().expect("set");
    assert_eq!((scrub().await, copies.report().map(|report| report.current)), (2, Some(2)));
    assert_eq!(scrub().await, 0);
    for disk in 0..2 {
        until("the scrub has the copy replaced", async || !machine.series_on(disk).await.contains(&series))
            .await;
        machine.assert_current(&[disk]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_has_missed_changes_gets_a_new_copy_and_reclaim_waits_for_one() {
    let machine = Machine::new().await;
    let copies = machine.start(true);
    until_current(&copies, 2).await;
    machine.disks[0].set_hung(true);
    machine.set(1, Some(1)).await;
    assert!(machine.may_reclaim().await);
    until_current(&copies, 1).await;
    assert!(copies.report().unwrap().cause.is_some());
    machine.disks[1].set_hung(true);
    machine.set(2, Some(2)).await;
    assert!(!machine.may_reclaim().await, "the old copies may need the dead extents");
    machine.disks.iter().for_each(|disk| disk.set_hung(false));
    until_current(&copies, 2).await;
    machine.assert_current(&[0]).await;
    machine.assert_current(&[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_are_not_wanted_are_deleted_but_none_of_a_later_history() {
    let machine = Machine::new().await;
    let copies = machine.start(true);
    until_current(&copies, 2).await;
    copies.stop().await;
    let later = Series { generation: 1, number: 0 };
    let disk = super::holder::Disk { id: DiskId([1; 16]), store: machine.disks[0].clone() };
    let seal = Seal { machine_copies: None, base_pieces: 0, time: Nanos(0) };
    super::holder::Holder::new(disk, later).seal(seal).await.unwrap();
    let copies = machine.start(false);
    until("deleted", async || machine.disks.iter().map(|disk| disk.fragments()).sum::<usize>() == 1).await;
    assert_eq!(machine.disks[0].have(vec![later.id(Part::Seal, 0)]).await, Ok(vec![true]));
    assert!(copies.report().is_none() && machine.may_reclaim().await);
}

#[test]
fn the_format_is_pinned() {
    let id = Series { generation: 3, number: 0x0102 }.id(Part::Changes, 5).to_bytes();
    assert_eq!(hex::encode(id), "ffffffff00000000000000000102000000000005000000030100000000000000");
    let seal = Seal { machine_copies: Some(2), base_pieces: 9, time: Nanos(0x0a0b) };
    assert_eq!(
        hex::encode(seal.encode()),
        "48464d4350593031010000000200000009000000000000000b0a000000000000"
    );
    assert_eq!(Seal::decode(&seal.encode()), Some(seal));
    let head = ChangesHead { len: 1, index: 2, time: Nanos(3) };
    assert_eq!(hex::encode(head.encode()), "010000000000000002000000000000000300000000000000");
    assert_eq!(ChangesHead::decode(&head.encode()), Some((head, &[][..])));
}
