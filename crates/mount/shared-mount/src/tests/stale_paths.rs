//! Calls that follow a name which the kernel still caches after another mount has removed it.
//!
//! The kernel here obeys no invalidation, like a real one whose caller woke up late.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use namespace::{NewKind, SetAttr};
use tokio::time::sleep;
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Op, OpenFlags, Outcome, RenameFlags};

use super::{Mount, READ_WRITE, THREAD, World};

const TOP: Ino = Ino::ROOT;
const MODES: [Consistency; 2] = [Consistency::Cached, Consistency::CloseToOpen];
const STALE: Result<(), Errno> = Err(Errno::ESTALE);

/// The mount under test, whose kernel caches the names `dir` and `dir/file`, and another mount.
struct Scene {
    world: World,
    mount: Mount,
    other: Mount,
    dir: Ino,
    file: Ino,
}

fn open(ino: Ino) -> Op {
    Op::Open { ino, flags: OpenFlags { write: true, ..OpenFlags::default() } }
}

fn truncate(ino: Ino, by_path: bool) -> Op {
    Op::SetAttr { ino, set: SetAttr { size: Some(0), ..SetAttr::default() }, kill_priv: false, by_path }
}

fn make(parent: Ino, name: &str, kind: NewKind) -> Op {
    let open = (kind == NewKind::File).then_some(READ_WRITE);
    Op::Create { parent, name: name.into(), kind, mode: 0o755, umask: 0, open }
}

fn unlink(parent: Ino, name: &str) -> Op {
    Op::Unlink { parent, name: name.into() }
}

fn rename(parent: Ino, name: &str, new_name: &str) -> Op {
    let (name, new_name) = (name.into(), new_name.into());
    Op::Rename { parent, name, new_parent: parent, new_name, flags: RenameFlags::default() }
}

impl Mount {
    async fn call_as(&self, pid: u32, op: Op) -> Result<Outcome, Errno> {
        let ctx = Ctx { pid, ..self.ctx(0) };
        let outcome = self.shared.serve(op, ctx).await;
        self.shared.vfs.answered(ctx.unique);
        outcome
    }

    async fn call(&self, op: Op) -> Result<(), Errno> {
        self.call_as(THREAD, op).await.map(drop)
    }

    /// The node ID and the lifetime that a thread gets for a name.
    async fn step(&self, pid: u32, parent: Ino, name: &str) -> Option<(Ino, Duration)> {
        match self.call_as(pid, Op::Lookup { parent, name: name.into() }).await {
            Ok(Outcome::Entry { nodeid, ttl, .. }) => Some((nodeid, ttl.entry)),
            Ok(Outcome::NoEntry { .. }) => None,
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    /// Looks up a name that the kernel then caches.
    async fn cache(&self, parent: Ino, name: &str) -> Ino {
        let (ino, lifetime) = self.step(THREAD, parent, name).await.expect("the name exists");
        assert!(!lifetime.is_zero(), "void: {name} is not cached");
        ino
    }
}

impl Scene {
    async fn new(mode: Consistency) -> Scene {
        let world = World::new().with_leases();
        let other = world.mount_as(Consistency::Uncached).await;
        other.run(make(TOP, "dir", NewKind::Directory)).await.expect("mkdir");
        let dir = other.lookup(TOP, "dir").await.expect("lookup").ino;
        for name in ["file", "second"] {
            other.run(make(dir, name, NewKind::File)).await.expect("create");
        }
        let mount = world.mount_as(mode).await;
        // Until no lease is refused because of the changes above.
        sleep(Duration::from_secs(6)).await;
        assert_eq!(mount.cache(TOP, "dir").await, dir);
        let file = mount.cache(dir, "file").await;
        Scene { world, mount, other, dir, file }
    }

    async fn elsewhere(&self, op: Op) {
        self.other.run(op).await.expect("a change on the other mount");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_not_changed_through_a_name_that_it_has_lost_however_late_the_caller_is() {
    for mode in MODES {
        for loss in ["unlink", "replacement", "one of two links", "rotation"] {
            let scene = Scene::new(mode).await;
            let Scene { mount, dir, file, .. } = &scene;
            if loss == "one of two links" {
                scene.elsewhere(Op::Link { ino: *file, parent: *dir, name: b"kept".to_vec() }).await;
            }
            let change = match loss {
                "replacement" => rename(*dir, "second", "file"),
                "rotation" => rename(*dir, "file", "kept"),
                _ => unlink(*dir, "file"),
            };
            scene.elsewhere(change).await;
            for delay in [0, 100] {
                sleep(Duration::from_secs(delay)).await;
                // A lookup of the remaining name does not show which name a later call follows.
                let pid = THREAD + 2 * delay as u32;
                mount.step(pid, *dir, "kept").await;
                assert_eq!(mount.call_as(pid, open(*file)).await.map(drop), STALE, "{mode}, {loss}");
                let truncated = mount.call_as(pid + 1, truncate(*file, true)).await;
                assert_eq!(truncated.map(drop), STALE, "{mode}, {loss}");
            }
            assert_eq!(
                mount.call_as(THREAD + 9, truncate(*file, false)).await.map(drop),
                Ok(()),
                "ftruncate"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_changed_below_a_directory_through_a_name_that_it_has_lost() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let Scene { mount, dir, file, .. } = &scene;
        scene.elsewhere(rename(TOP, "dir", "old")).await;
        let calls = [
            open(*file),
            truncate(*file, true),
            make(*dir, "new", NewKind::File),
            make(*dir, "sub", NewKind::Directory),
            Op::CreateNameless { parent: *dir, mode: 0o600, umask: 0, open: READ_WRITE },
            Op::Link { ino: *file, parent: *dir, name: b"link".to_vec() },
            rename(*dir, "second", "third"),
            unlink(*dir, "third"),
        ];
        for (call, pid) in calls.into_iter().zip(THREAD..) {
            assert_eq!(mount.call_as(pid, call.clone()).await.map(drop), STALE, "{mode}, {call:?}");
            // The path began at a working directory, so the second attempt leads to the same place.
            assert_eq!(mount.call_as(pid, call.clone()).await.map(drop), Ok(()), "{mode}, {call:?}");
        }
        assert_eq!(mount.call(make(*dir, "socket", NewKind::Socket)).await, Ok(()), "bind(2) tries once");
        sleep(Duration::from_secs(61)).await;
        assert_eq!(mount.call(make(*dir, "later", NewKind::File)).await, Ok(()), "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_second_attempt_of_the_refused_call_goes_unchecked() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let Scene { mount, dir, file, .. } = &scene;
        let second = mount.cache(*dir, "second").await;
        scene.elsewhere(unlink(*dir, "file")).await;
        // Through /proc/self/fd, with `O_TRUNC`.
        assert_eq!(mount.call(open(*file)).await, STALE);
        assert_eq!(mount.call_as(THREAD + 1, open(*file)).await.map(drop), STALE, "another thread");
        assert_eq!(mount.call(open(*file)).await, Ok(()));
        assert_eq!(mount.call(truncate(*file, true)).await, Ok(()));
        assert_eq!(mount.call(open(*file)).await, STALE, "the next call");
        // That call ends with ENOENT. The thread then examines another file, which is removed too.
        assert_eq!(mount.step(THREAD, *dir, "file").await, None);
        mount.step(THREAD, *dir, "second").await.expect("it exists");
        scene.elsewhere(rename(*dir, "second", "third")).await;
        assert_eq!(mount.call(open(second)).await, STALE, "{mode}");
        // What the second attempt finds is opened, although it is removed at once.
        mount.step(THREAD, TOP, "dir").await.expect("it exists");
        let (found, _) = mount.step(THREAD, *dir, "third").await.expect("it exists");
        scene.elsewhere(unlink(*dir, "third")).await;
        assert_eq!(mount.call(open(found)).await, Ok(()), "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_warm_path_and_the_mounts_own_renames_cost_no_query_and_no_second_attempt() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let Scene { world, mount, dir, .. } = &scene;
        let mut queries = Vec::new();
        for round in 0..6 {
            let (name, new_name) = (format!("new-{round}"), format!("moved-{round}"));
            let before = world.service.lookups.load(Ordering::Relaxed);
            let created = mount.call_as(THREAD, make(*dir, &name, NewKind::File)).await;
            let Ok(Outcome::Created { nodeid, .. }) = created else { panic!("{mode}: {created:?}") };
            for call in [open(nodeid), rename(*dir, &name, &new_name), open(nodeid), truncate(nodeid, true)] {
                assert_eq!(mount.call(call.clone()).await, Ok(()), "{mode}, {call:?}");
            }
            queries.push(world.service.lookups.load(Ordering::Relaxed) - before);
        }
        assert_eq!(queries[3..], [0; 3], "{mode}: {queries:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_another_mount_keeps_changing_is_not_checked_for_each_change_below_it() {
    let scene = Scene::new(Consistency::CloseToOpen).await;
    let Scene { world, mount, dir, .. } = &scene;
    scene.elsewhere(make(*dir, "below", NewKind::Directory)).await;
    sleep(Duration::from_secs(6)).await;
    mount.cache(TOP, "dir").await;
    let (below, mut queries) = (mount.cache(*dir, "below").await, Vec::new());
    for round in 0..8 {
        let name = format!("new-{round}");
        let before = world.service.lookups.load(Ordering::Relaxed);
        assert_eq!(mount.call(make(below, &name, NewKind::File)).await, Ok(()));
        queries.push(world.service.lookups.load(Ordering::Relaxed) - before);
        scene.elsewhere(make(*dir, &name, NewKind::File)).await;
    }
    assert_eq!(queries[4..], [0; 4], "{queries:?}");
    scene.elsewhere(rename(TOP, "dir", "old")).await;
    assert_eq!(mount.call(make(below, "late", NewKind::File)).await, STALE);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_is_not_visible_leaves_no_name_in_the_cache() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let lifetime = scene.mount.step(0, scene.dir, "second").await.map(|(_, lifetime)| lifetime);
        assert_eq!(lifetime, Some(Duration::ZERO), "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failover_neither_admits_a_stale_name_nor_refuses_a_call_twice() {
    let (world, table) = (World::new(), tempfile::tempfile().expect("a file"));
    let pass_table = || {
        *world.page_cache.lock() = Some(Arc::new(|_| Box::pin(ready(Vec::new()))));
        *world.open_files.lock() = Some(table.try_clone().expect("a descriptor"));
    };
    let other = world.mount().await;
    let (file, _) = other.create("file").await;
    pass_table();
    let mount = world.mount_as(Consistency::CloseToOpen).await;
    mount.cache(TOP, "file").await;
    other.run(rename(TOP, "file", "old")).await.expect("rename");
    assert_eq!(mount.call(open(file)).await, STALE);
    let unanswered = Ctx { pid: THREAD + 1, ..mount.ctx(0) };
    assert_eq!(mount.shared.serve(open(file), unanswered).await.map(drop), STALE);

    pass_table();
    let mount = world.taken_over(mount).await;
    assert_eq!(mount.call(open(file)).await, Ok(()), "the second attempt");
    let resent = mount.shared.serve(open(file), Ctx { resent: true, ..unanswered }).await;
    assert_eq!(resent.map(drop), STALE, "the first attempt again");
    mount.cache(TOP, "old").await;
    assert_eq!(mount.call_as(THREAD + 2, open(file)).await.map(drop), STALE, "the old name may be alive");
    sleep(Duration::from_secs(3)).await;
    assert_eq!(mount.call_as(THREAD + 3, open(file)).await.map(drop), Ok(()));
    mount.run(unlink(TOP, "old")).await.expect("unlink");
    assert_eq!(mount.call_as(THREAD + 4, open(file)).await.map(drop), STALE, "a removed file");
}

#[tokio::test(start_paused = true)]
async fn a_second_attempt_that_misses_a_name_and_then_finds_it_is_not_refused_for_a_failover() {
    for fails_over in ["before", "after the miss", "after the find", "after the open"] {
        let (world, table) = (World::new(), tempfile::tempfile().expect("a file"));
        let pass_table = || {
            *world.page_cache.lock() = Some(Arc::new(|_| Box::pin(ready(Vec::new()))));
            *world.open_files.lock() = Some(table.try_clone().expect("a descriptor"));
        };
        let fail_over = async |mount: Mount, when: &str| {
            if when != "before" && when != fails_over {
                return mount;
            }
            pass_table();
            world.taken_over(mount).await
        };
        let other = world.mount().await;
        let (old, _) = other.create("file").await;
        pass_table();
        let mount = fail_over(world.mount_as(Consistency::CloseToOpen).await, "before").await;
        other.run(unlink(TOP, "file")).await.expect("unlink");
        assert_eq!(mount.call(open(old)).await, STALE);
        assert_eq!(mount.step(THREAD, TOP, "file").await, None);
        let mount = fail_over(mount, "after the miss").await;
        let (new, _) = other.create("file").await;
        assert_eq!(mount.step(THREAD, TOP, "file").await, Some((new, Duration::ZERO)));
        other.run(unlink(TOP, "file")).await.expect("unlink");
        let mount = fail_over(mount, "after the find").await;
        assert_eq!(mount.call(open(new)).await, Ok(()), "{fails_over}");
        let mount = fail_over(mount, "after the open").await;
        assert_eq!(mount.call(truncate(new, true)).await, Ok(()), "{fails_over}: O_TRUNC");
        assert_eq!(mount.call(open(new)).await, STALE, "{fails_over}: the next call");
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_appears_after_a_miss_is_still_checked_if_another_thread_has_cached_it() {
    let scene = Scene::new(Consistency::CloseToOpen).await;
    let Scene { mount, dir, file, .. } = &scene;
    scene.elsewhere(unlink(*dir, "file")).await;
    assert_eq!(mount.call(open(*file)).await, STALE);
    assert_eq!(mount.step(THREAD, *dir, "file").await, None);
    scene.elsewhere(make(*dir, "file", NewKind::File)).await;
    let (found, _) = mount.step(THREAD, *dir, "file").await.expect("it exists");
    mount.step(THREAD + 1, *dir, "file").await;
    scene.elsewhere(unlink(*dir, "file")).await;
    assert_eq!(mount.call(open(found)).await, STALE);
}
