//! A cluster with several sets of servers is restored, and its partitions are gathered for a recovery.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{Command, Cred, Envelope, FEATURE_LEVEL, PlacementChange, Reply};
use types::{Epoch, Nanos};

use super::service::{bytes_of, options, rows_of};
use crate::partitions::table::{Home, RECORD};
use crate::partitions::{Stored, Table, local};
use crate::{
    FreeSpace, Offline, OfflineError, Options, Reader, RecoverError, Recovery, RestoreError, Restored,
    Service,
};

/// Volume 1 is older than the partitions, and volumes 2 and 3 are in the partitions of those numbers.
fn table() -> Table {
    Table { first: 2, count: 4, ..Table::default() }
}

fn put(table: &Table) -> Command {
    let value = Some(serde_json::to_vec(table).unwrap());
    Command::Placement(PlacementChange::PutRecord { key: RECORD.into(), value })
}

fn create(name: &str) -> Command {
    let cred = Cred { uid: 0, gid: 0 };
    Command::CreateVolume { name: name.into(), limit: 1 << 30, hash_key: [1; 16], mode: 0o755, cred }
}

/// Opens a stopped replica, and applies commands to it.
async fn apply(data: &Path, commands: Vec<Command>) -> Service {
    let service = Service::open(data, options()).unwrap();
    for command in commands {
        let reply = service.call(Envelope { slot: None, command }).await.unwrap();
        assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
    }
    service
}

async fn change(data: &Path, commands: Vec<Command>) {
    assert!(apply(data, commands).await.close().await.closed);
}

/// Restores a backup with three volumes and the table, up to the division.
async fn restore(data: &Path) -> Restored {
    let source = tempfile::tempdir().unwrap();
    Service::create(source.path(), &options()).unwrap();
    let level = Command::Placement(PlacementChange::RaiseLevel { level: FEATURE_LEVEL });
    let service =
        apply(source.path(), vec![level, create("a"), create("b"), create("c"), put(&table())]).await;
    let backup = bytes_of(service.backup([7; 16], Nanos(5)).unwrap(), || {});
    let restored =
        Restored::build(data, &options(), Reader::open(&backup[..]).unwrap(), &mut |_| {}).unwrap();
    let command = Command::Restored { epoch: Epoch(5), sessions: Vec::new(), keep_until: Nanos(0) };
    change(restored.path(), vec![command]).await;
    restored
}

async fn divided() -> tempfile::TempDir {
    let data = tempfile::tempdir().unwrap();
    let restored = restore(data.path()).await;
    assert_eq!(restored.divide(&options()).unwrap(), 4);
    restored.install().unwrap();
    data
}

#[tokio::test]
async fn the_partitions_have_the_restored_rows_and_go_on() {
    let data = tempfile::tempdir().unwrap();
    let restored = restore(data.path()).await;
    let (before, unfinished) = (rows_of(restored.path()), restored.path().to_owned());
    assert_eq!(restored.divide(&options()).unwrap(), 4);
    restored.install().unwrap();
    assert!(rows_of(data.path()) == before);
    assert!(!unfinished.exists(), "nothing is left over");
    for (partition, expected) in [(1, vec![]), (2, vec![2]), (3, vec![3])] {
        let service = apply(&local::directory(data.path(), partition), Vec::new()).await;
        let ids: Vec<u32> = service.volumes().unwrap().iter().map(|volume| volume.id.0).collect();
        assert_eq!(ids, expected);
        let reply = service.call(Envelope { slot: None, command: create("new") }).await.unwrap();
        assert!(
            matches!(reply, Reply::Volume(id) if id.0 > 256 && id.0 % 16 == u32::from(partition)),
            "{reply:?}"
        );
    }
}

struct Free(u64);

impl FreeSpace for Free {
    fn free(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0)
    }
}

#[tokio::test]
async fn without_room_nothing_is_written_and_one_partition_is_the_way_out() {
    let data = tempfile::tempdir().unwrap();
    let restored = restore(data.path()).await;
    let cramped = Options { free: Arc::new(Free(4 * options().created_bytes().0)), ..options() };
    assert!(matches!(restored.divide(&cramped), Err(RestoreError::NoRoom { count: 4, .. })));
    assert_eq!(fs::read_dir(restored.path()).unwrap().count(), 1);
    change(restored.path(), vec![restored.forget_sets().unwrap()]).await;
    assert_eq!(restored.divide(&cramped).unwrap(), 1);
}

/// Moves a partition's directory to that of a server of another set.
fn give_away(data: &Path, partition: u8, generation: u32) -> tempfile::TempDir {
    let other = tempfile::tempdir().unwrap();
    Stored { generation, ..Stored::default() }.write(other.path()).unwrap();
    let to = local::directory(other.path(), partition);
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    fs::rename(local::directory(data, partition), to).unwrap();
    other
}

fn generation(data: &Path) -> u32 {
    namespace::generation(&Offline::open(data).unwrap()).unwrap().0
}

#[tokio::test]
async fn a_recovery_takes_the_longest_log_of_each_partition() {
    let folder = divided().await;
    let (data, before) = (folder.path(), generation(folder.path()));
    let [second, third] = [2, 3].map(|partition| give_away(data, partition, before));
    let plan = |others: &[&tempfile::TempDir]| {
        let paths: Vec<_> = others.iter().map(|other| other.path().to_owned()).collect();
        Recovery::plan(data, &paths, &options())
    };
    let error = Offline::open(data).err().unwrap().to_string();
    assert!(error.contains("lacks partition 2, partition 3;"), "{error}");
    assert!(matches!(Offline::open(second.path()), Err(OfflineError::Further { .. })));
    assert!(matches!(plan(&[&second]), Err(RecoverError::Missing(missing)) if missing[0].partition == 3));

    // This directory has both too, but its copy of partition 2 is behind.
    for (other, partition) in [(&second, 2), (&third, 3)] {
        let (from, to) = (local::directory(other.path(), partition), local::directory(data, partition));
        assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    }
    change(&local::directory(second.path(), 2), vec![create("later")]).await;
    let recovery = plan(&[&third, &second]).unwrap();
    let sources: Vec<&Path> = recovery.copies().iter().map(|copy| copy.data.as_path()).collect();
    assert_eq!(sources, [data, second.path(), data]);
    recovery.run().unwrap();
    assert!(generation(data) > before);
    assert!(rows_of(data).iter().any(|(key, _)| key.ends_with(b"vlater")));
    assert!(matches!(plan(&[&second]), Err(RecoverError::Rows(OfflineError::OtherHistory { .. }))));
}

#[tokio::test]
async fn a_replica_that_is_left_from_before_a_move_is_not_used() {
    let folder = divided().await;
    let (data, generation) = (folder.path(), generation(folder.path()));
    let homes = BTreeMap::from([(2, Home { set: 1, ..Home::default() })]);
    let sets = vec![["d:1", "e:1", "f:1"].map(String::from).to_vec()];
    change(data, vec![put(&Table { generation, sets, homes, ..table() })]).await;
    let error = Offline::open(data).err().unwrap().to_string();
    assert!(
        error.contains("partition 2 (it lives on d:1, e:1, f:1; ")
            && error.contains("before the partition moved"),
        "{error}"
    );
    // Now it is the table that is older.
    change(&local::directory(data, 2), vec![create("later")]).await;
    Offline::open(data).unwrap();
}
