use std::path::PathBuf;
use std::sync::Arc;

use namespace::{Batch, Rows, Write};
use parking_lot::Mutex;

use super::{MANIFEST_BYTES, RUNS_MAX, Room};
use crate::lsm_rows::LsmRows;
use crate::record::Position;
use crate::rows::{Applied, RowStore};

const LOG: [u8; 16] = [7; 16];
const MIB: u64 = 1 << 20;

struct Store {
    rows: LsmRows,
    room: Arc<Mutex<Room>>,
    path: PathBuf,
    index: u64,
    _folder: tempfile::TempDir,
}

fn key(number: u32) -> Vec<u8> {
    [&[1][..], &number.to_be_bytes()].concat()
}

fn free(free: u64, shrink: bool) -> Room {
    Room::Measured { free, keep: 0, shrink }
}

impl Store {
    fn new() -> Store {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows");
        LsmRows::create(&path, LOG).unwrap();
        let (rows, room) = (LsmRows::open(&path, LOG).unwrap(), Arc::new(Mutex::new(Room::Plenty)));
        let told = Arc::clone(&room);
        rows.before_sync(Box::new(move || *told.lock()));
        Store { rows, room, path, index: 0, _folder: folder }
    }

    fn commit(&mut self, numbers: impl Iterator<Item = u32>, write: &Write) {
        self.index += 1;
        let applied =
            Applied { position: Some(Position { term: 1, index: self.index }), ..Applied::default() };
        let batch: Batch = numbers.map(|number| (key(number), write.clone())).collect();
        self.rows.commit(batch, applied).unwrap();
    }

    /// Returns the last durable index.
    fn sync(&self, room: Room) -> u64 {
        *self.room.lock() = room;
        self.rows.sync().unwrap().position.map_or(0, |position| position.index)
    }

    fn disk_bytes(&self) -> u64 {
        let tables = std::fs::read_dir(self.path.join("tables")).unwrap();
        tables.map(|table| table.unwrap().metadata().unwrap().len()).sum()
    }

    /// The number of rows after a crash.
    fn reopen(self) -> usize {
        drop(self.rows);
        let mut count = 0;
        let view = LsmRows::open(&self.path, LOG).unwrap().view();
        view.scan(&[1], &[2], false, &mut |_, _| {
            count += 1;
            true
        })
        .unwrap();
        count
    }
}

fn large() -> Write {
    Write::Put(vec![7; 1 << 16])
}

#[test]
fn a_sync_that_does_not_fit_is_deferred() {
    let mut store = Store::new();
    store.commit(0..1, &large());
    assert_eq!(store.sync(free(MIB, false)), 1);
    store.commit(1..32, &large());
    assert_eq!((store.sync(free(MIB, true)), store.rows.is_deferred()), (1, true));
    assert!(store.disk_bytes() < MIB);
    assert_eq!((store.sync(free(4 * MIB, false)), store.rows.is_deferred()), (2, false));
    assert_eq!(store.reopen(), 32);
}

/// As if another program had filled the filesystem after the measurement: the tables are written, but no manifest is.
fn fail_manifest(store: &Store, ahead: u64) -> PathBuf {
    let next =
        store.path.join(format!("v{}", crate::lsm_rows::check::manifest(&store.path).unwrap() + ahead));
    std::os::unix::fs::symlink("/dev/full", &next).unwrap();
    next
}

#[test]
fn a_flush_that_runs_out_of_space_is_deferred_and_leaves_no_table() {
    let mut store = Store::new();
    let full = fail_manifest(&store, 1);
    for numbers in [0..32, 32..64] {
        store.commit(numbers, &large());
        assert_eq!((store.sync(free(64 * MIB, false)), store.rows.is_deferred()), (0, true));
        assert!(store.disk_bytes() < MIB, "{}", store.disk_bytes());
    }
    assert!(store.rows.unsynced_bytes() > 4 * MIB);
    store.commit(0..1, &Write::Delete);
    std::fs::remove_file(full).unwrap();
    assert_eq!((store.sync(free(64 * MIB, false)), store.rows.is_deferred()), (3, false));
    assert_eq!(store.reopen(), 63);
}

#[test]
fn a_merge_that_runs_out_of_space_leaves_no_table_and_is_repeated() {
    // Within the sync, and beside it.
    for room in [free(64 * MIB, false), free(4096 * MIB, false)] {
        let mut store = Store::new();
        for first in [0, 32, 64] {
            store.commit(first..first + 32, &large());
            store.sync(Room::Short);
        }
        store.commit(96..128, &large());
        let full = fail_manifest(&store, 2);
        assert_eq!(store.sync(room), 4);
        while !store.rows.is_deferred() {
            store.sync(room);
        }
        assert!(store.disk_bytes() < 9 * MIB, "{}", store.disk_bytes());
        std::fs::remove_file(full).unwrap();
        store.commit(0..1, &Write::Delete);
        assert_eq!((store.sync(Room::Plenty), store.rows.is_deferred()), (5, false));
        assert_eq!(store.reopen(), 127);
    }
}

#[test]
fn deleted_rows_give_their_space_back_if_the_rest_fits() {
    let mut store = Store::new();
    store.commit(0..128, &large());
    store.sync(Room::Plenty);
    store.commit((0..128).filter(|number| number % 4 != 0), &Write::Delete);
    store.sync(free(2 * MIB, true));
    assert!(store.disk_bytes() > 8 * MIB, "2 MiB of rows were rewritten into less room");
    store.sync(free(4 * MIB, true));
    assert!(store.disk_bytes() < 3 * MIB, "{}", store.disk_bytes());
    assert_eq!(store.reopen(), 32);
}

#[test]
fn a_table_of_deleted_rows_is_removed_without_room_for_a_rewrite() {
    let mut store = Store::new();
    // 80 MiB make two tables, and only the first one contains the applied index.
    store.commit(0..1280, &large());
    store.commit(0..1, &Write::Delete);
    store.sync(free(1024 * MIB, true));
    store.commit(900..1279, &Write::Delete);
    store.sync(free(MIB, true));
    assert!(store.disk_bytes() > 79 * MIB, "the last row is still in use");
    store.commit(1279..1280, &Write::Delete);
    store.sync(free(MIB, true));
    assert!(store.disk_bytes() < 70 * MIB, "{}", store.disk_bytes());
    assert_eq!(store.reopen(), 899);
}

#[test]
fn level_0_stays_short_while_the_regular_compaction_does_not_fit() {
    let mut store = Store::new();
    store.commit(0..128, &large());
    for _ in 0..4 {
        store.commit(0..1, &large());
        store.sync(Room::Plenty);
    }
    for number in 1..=60 {
        store.commit(number..number + 1, &Write::Delete);
        assert_eq!(store.sync(free(MIB, false)), store.index);
        assert!(lsm_tree::AbstractTree::l0_run_count(&store.rows.now().tree) <= 4);
    }
    assert!(store.disk_bytes() > 8 * MIB, "the regular compaction ran");
    assert_eq!(store.reopen(), 68);
}

#[test]
fn level_0_does_not_outgrow_the_room_to_merge_it() {
    let mut store = Store::new();
    store.commit(0..128, &large());
    for _ in 0..4 {
        store.commit(0..1, &large());
        store.sync(Room::Plenty);
    }
    // These are twice the room, and no merge with the last level fits.
    for first in (0..96).step_by(6) {
        store.commit(first..first + 6, &large());
        store.sync(free(3 * MIB, false));
    }
    assert!(lsm_tree::AbstractTree::l0_run_count(&store.rows.now().tree) <= 4);
    assert_eq!(store.reopen(), 128);
}

#[test]
fn syncs_are_deferred_before_level_0_overflows_the_manifest() {
    let mut store = Store::new();
    let no_compaction = Room::Measured { free: 2 * MANIFEST_BYTES, keep: u64::MAX, shrink: false };
    for number in 0..=RUNS_MAX as u32 {
        store.commit(number..number + 1, &Write::Put(vec![1]));
        store.sync(no_compaction);
    }
    assert!(store.rows.is_deferred());
    store.sync(free(16 * MIB, false));
    assert_eq!(store.sync(free(16 * MIB, false)), store.index);
    assert_eq!(store.reopen(), RUNS_MAX + 1);
}
