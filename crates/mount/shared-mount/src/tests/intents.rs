//! The intent log under write leases. `sim --component leases` mixes these cases with leader changes.

use std::sync::Arc;
use std::time::Duration;

use extents::memory::MemoryStore;
use meta_client::{MetaService, SharedSession};
use namespace::two_way::{STATE_KEY, Step, TwoWayChange};
use namespace::{Answer, Command, Envelope, Query, Reply};
use store::FragmentStore;
use test_support::settings::histories;
use tokio::time::{Instant, sleep, timeout};
use types::{Consistency, Errno, Ino, PathPolicy};
use vfs::{Handle, Op, OpenFlags, Outcome, ReadFlags, RenameFlags, WriteFlags};

use super::{APPEND, Mount, READ_WRITE, World, pattern, random};

/// Virtual time, far beyond every timeout of the protocol.
const LONG: Duration = Duration::from_secs(30);

impl World {
    async fn with_intents() -> (World, Mount) {
        let world = World { level: 2, ..World::new() }.with_leases();
        let writer = world.mount_as(Consistency::Cached).await;
        (world, writer)
    }

    pub(super) async fn evict(&self, mount: &Mount) {
        let command =
            Command::CloseSession { volume: self.volume, session: mount.shared.session().info().session };
        let closed = self.leases.as_ref().expect("a lease server").call(Envelope { slot: None, command });
        assert_eq!(closed.await, Ok(Reply::Done));
    }

    fn blocked_files(&self) -> u64 {
        self.leases.as_ref().map_or(0, |leases| leases.stats().blocked_files)
    }
}

impl Mount {
    async fn sync(&self, ino: Ino) {
        let handle = Handle::new(READ_WRITE, 0, 0);
        assert_eq!(self.run(Op::Fsync { ino, handle, data_only: false }).await, Ok(Outcome::Done));
    }

    /// A file whose content is only in the intent log.
    async fn logged_file(&self, name: &str, data: &[u8]) -> Ino {
        let ((ino, _), before) = (self.create(name).await, self.shared.vfs.stats().intents);
        assert_eq!(self.write(ino, 0, data).await, Ok(data.len() as u32));
        self.sync(ino).await;
        assert_eq!(self.shared.vfs.stats().intents, before + 1);
        ino
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_sync_is_logged_and_a_recall_commits_it() {
    let (world, writer) = World::with_intents().await;
    let reader = world.mount().await;
    let data = pattern(12_000, 1);
    let ino = writer.logged_file("file", &data[..8_000]).await;
    assert_eq!(writer.write_as(ino, 0, &data[8_000..], WriteFlags { sync: true, ..APPEND }).await, Ok(4_000));
    assert_eq!((writer.shared.vfs.stats().intents, world.store.fragments()), (2, 0));
    world.check();
    assert_eq!(reader.read(ino, 0, 20_000).await, Ok(data));
    assert_eq!((writer.shared.vfs.stats().intent_bytes, world.blocked_files()), (0, 0));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn each_small_sync_is_one_command() {
    let (world, writer) = World::with_intents().await;
    let _other = world.mount().await;
    let ino = writer.logged_file("file", &pattern(8_192, 1)).await;
    // The service's clock advances by a microsecond for each command.
    let commands = || world.service.state.lock().1 / 1_000;
    let before = commands();
    for round in 0..20 {
        let flags = WriteFlags { sync: round % 2 == 0, ..WriteFlags::default() };
        assert_eq!(writer.write_as(ino, 4_096, &pattern(4_096, round), flags).await, Ok(4_096));
        writer.sync(ino).await;
    }
    assert_eq!((commands() - before, world.store.fragments()), (20, 0));
}

#[tokio::test(start_paused = true)]
async fn only_the_logged_files_of_a_lost_mount_wait_for_the_disks() {
    let (world, writer) = World::with_intents().await;
    let (reader, other) =
        (world.mount_as(Consistency::Cached).await, world.mount_as(Consistency::Uncached).await);
    let (untouched, _) = writer.create("untouched").await;
    let (ino, data) = (writer.logged_file("file", &pattern(9_000, 1)).await, pattern(9_000, 1));
    world.store.set_broken(true);
    world.evict(&writer).await;
    assert_eq!(world.blocked_files(), 1);
    assert_eq!(reader.write(untouched, 0, b"inline").await, Ok(6));
    assert_eq!(other.read(untouched, 0, 100).await, Ok(b"inline".to_vec()));

    let mut waiting = Box::pin(async {
        tokio::join!(reader.read(ino, 0, 9_000), other.lookup(Ino::ROOT, "file"), reader.append(ino, b"!"))
    });
    assert!(timeout(LONG / 3, &mut waiting).await.is_err());
    world.store.set_broken(false);
    let (read, found, appended) = timeout(LONG, waiting).await.expect("a mount has replayed the file");
    assert_eq!((read, appended), (Ok(data.clone()), Ok(1)));
    assert!(found.is_ok_and(|attr| attr.size >= 9_000));
    assert_eq!(
        (other.read(ino, 0, 20_000).await, world.blocked_files()),
        (Ok([&data[..], b"!"].concat()), 0)
    );
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_blocked_file_can_be_listed_renamed_and_removed() {
    let (world, writer) = World::with_intents().await;
    let other = world.mount_with(Consistency::Cached, super::InCall::new(crate::Call::Other)).await;
    let ino = writer.logged_file("file", &pattern(9_000, 1)).await;
    writer.logged_file("removed", &pattern(9_000, 2)).await;
    world.store.set_broken(true);
    world.evict(&writer).await;

    let (began, parent, handle) = (Instant::now(), Ino::ROOT, Handle::new(READ_WRITE, 0, 0));
    let listed = other.run(Op::ReadDir { ino: parent, handle, after: 0, max: 9, plus: true }).await;
    let Ok(Outcome::Entries(listed)) = listed else { panic!("{listed:?}") };
    let sizes = listed.iter().filter(|one| one.entry.ino != parent).filter_map(|one| one.entry.attr);
    assert_eq!(sizes.map(|attr| attr.size).collect::<Vec<_>>(), [9_000; 2]);
    assert_eq!(other.run(Op::Unlink { parent, name: "removed".into() }).await, Ok(Outcome::Done));
    let (name, new_name, flags) = ("file".into(), "new".into(), RenameFlags::default());
    assert!(other.run(Op::Rename { parent, name, new_parent: parent, new_name, flags }).await.is_ok());
    let foreseen = other.lookup(parent, "new").await.expect("its attributes");
    // The replay needs it for the path's policy.
    assert_eq!(
        other.shared.ask(Query::Parent { volume: world.volume, ino }).await,
        Ok(Answer::Parent(parent))
    );
    assert!(began.elapsed() < Duration::from_secs(1) && world.blocked_files() == 2);

    world.store.set_broken(false);
    assert_eq!(other.read(ino, 0, 20_000).await, Ok(pattern(9_000, 1)));
    let attr = other.shared.attr(ino).await.expect("its attributes");
    assert_eq!((foreseen.size, foreseen.mtime, foreseen.allocated), (attr.size, attr.mtime, attr.allocated));
}

#[tokio::test(start_paused = true)]
async fn the_use_of_a_blocked_file_fails_when_its_replay_is_overdue() {
    let (world, writer) = World::with_intents().await;
    *world.page_cache.lock() = Some(Arc::new(|_| Box::pin(std::future::ready(Vec::new()))));
    let (other, data) = (world.mount_as(Consistency::Cached).await, pattern(9_000, 1));
    let ino = writer.logged_file("file", &data).await;
    world.store.set_broken(true);
    world.evict(&writer).await;

    let opened = other.run(Op::Open { ino, flags: OpenFlags { exclusive: false, ..READ_WRITE } }).await;
    let Ok(Outcome::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
    let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
    let fill = other.run(Op::Read { ino, handle, offset: 0, len: 4_096, flags });
    let uses = async { tokio::join!(other.read(ino, 0, 9_000), other.write(ino, 0, b"!"), fill) };
    let failed = timeout(Duration::from_secs(20), uses).await;
    assert_eq!(failed, Ok((Err(Errno::EIO), Err(Errno::EIO), Err(Errno::EIO))));

    world.store.set_broken(false);
    sleep(LONG).await;
    assert_eq!(other.read(ino, 0, 20_000).await, Ok(data));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_lone_mount_that_never_polls_waits_for_a_blocked_file_no_longer() {
    let (world, writer) = World::with_intents().await;
    let service = world.leases.clone().expect("a lease server");
    let _old = SharedSession::open(service.clone(), world.volume, 7, 1).await.expect("a session");
    let ino = writer.logged_file("file", &pattern(9_000, 1)).await;
    world.evict(&writer).await;
    sleep(LONG).await;
    let (began, map) =
        (Instant::now(), Query::Map { volume: world.volume, ino, start: 0, end: 9_000, max: 16 });
    let read = async {
        loop {
            if let Ok(answer) = service.read(map.clone()).await {
                return answer;
            }
        }
    };
    assert_eq!(timeout(LONG, read).await, Ok(Answer::Failed(Errno::EIO)));
    assert!((15..17).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn mounts_that_replay_at_once_apply_overlapping_writes_once_and_in_order() {
    for seed in histories(0..4) {
        let (world, writer) = World::with_intents().await;
        let (first, second) = (world.mount().await, world.mount().await);
        let ((ino, _), mut draw, mut expected) =
            (writer.create("file").await, random(seed), pattern(3_000, 0));
        assert_eq!(writer.write(ino, 0, &expected).await, Ok(3_000));
        writer.sync(ino).await;
        for round in 1..=100 {
            // The first write is behind the inline bytes, and with odd seeds all of them are.
            let least = if round == 1 || seed % 2 == 1 { 5_000 } else { 0 };
            let (offset, data) = ((least + draw(60_000)) as usize, pattern(1 + draw(9_000) as usize, round));
            assert_eq!(writer.write(ino, offset as u64, &data).await, Ok(data.len() as u32));
            writer.sync(ino).await;
            expected.resize(expected.len().max(offset + data.len()), 0);
            expected[offset..][..data.len()].copy_from_slice(&data);
        }
        assert_eq!((writer.shared.vfs.stats().intents, world.store.fragments()), (100, 0), "seed {seed}");
        world.evict(&writer).await;
        let replayed =
            tokio::join!(first.shared.vfs.replay_abandoned(), second.shared.vfs.replay_abandoned());
        assert_eq!(replayed, (Ok(()), Ok(())), "seed {seed}");
        assert!(second.read(ino, 0, 100_000).await == Ok(expected), "seed {seed}");
        world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_mount_replays_if_no_live_one_can_and_an_older_release_is_refused() {
    let (world, writer) = World::with_intents().await;
    let (service, volume) = (world.leases.clone().expect("a lease server"), world.volume);
    let _never_polls = SharedSession::open(service.clone(), volume, 7, 1).await.expect("a session");
    let ino = writer.logged_file("file", &pattern(9_000, 1)).await;
    world.evict(&writer).await;
    assert!(
        timeout(LONG, service.read(Query::Map { volume, ino, start: 0, end: 1, max: 1 }))
            .await
            .is_ok_and(|read| read.is_err())
    );

    let Ok(Answer::NextSession(session)) = service.read(Query::NextSession { volume }).await else {
        panic!()
    };
    let old = Command::OpenShared { volume, node: 7, incarnation: 1, session, nonce: 1 };
    assert_eq!(world.service.order(old), Reply::Failed(Errno::EOPNOTSUPP));
    assert_eq!(world.mount().await.read(ino, 0, 20_000).await, Ok(pattern(9_000, 1)));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_new_engine_takes_over_only_the_intents_of_its_own_session() {
    let (world, writer) = World::with_intents().await;
    let other = world.mount_as(Consistency::Cached).await;
    writer.logged_file("own", &pattern(5_000, 1)).await;
    other.logged_file("other", &pattern(7_000, 2)).await;
    let stats = world.taken_over(writer).await.shared.vfs.stats();
    assert_eq!((stats.dirty_bytes, stats.intent_bytes > 0), (5_000, true));
}

#[tokio::test(start_paused = true)]
async fn a_mount_stops_logging_when_its_volume_is_replicated_both_ways() {
    let (world, writer) = World::with_intents().await;
    let ino = writer.logged_file("file", &pattern(9_000, 1)).await;
    let pair = TwoWayChange::Transaction(vec![Step::Put(STATE_KEY.into(), Some(vec![1]))]);
    assert_eq!(world.service.order(Command::TwoWay(world.volume, pair)), Reply::Done);
    world.clock.advance(Duration::from_secs(1));
    assert_eq!(writer.write(ino, 9_000, &pattern(5_000, 2)).await, Ok(5_000));
    writer.sync(ino).await;
    assert_eq!(writer.shared.vfs.stats().intents, 1);
    let stored = world.service.read(Query::GetAttr { volume: world.volume, ino }).await;
    assert!(matches!(stored, Ok(Answer::Attr(attr)) if attr.size == 14_000));
}

#[tokio::test(start_paused = true)]
async fn a_replay_uses_the_margin_of_disks_that_are_full_for_new_writes() {
    // The margin is 256 KiB.
    let store = Arc::new(MemoryStore::new(16 << 20));
    let world = World { level: 2, store, ..World::new() }.with_leases();
    let (writer, reader) = (world.mount_as(Consistency::Cached).await, world.mount().await);
    let ino = writer.logged_file("file", &pattern(9_000, 1)).await;
    let filler = pattern(64 << 10, 2);
    while world.store.space().free > 192 << 10 {
        reader.extents.seal_as(PathPolicy::INHERIT, &filler).await.expect("there is room");
    }
    world.evict(&writer).await;
    let read = timeout(LONG, reader.read(ino, 0, 20_000)).await;
    assert_eq!(read.expect("a mount has replayed the file"), Ok(pattern(9_000, 1)));
}
