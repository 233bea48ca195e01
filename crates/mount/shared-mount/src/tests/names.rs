//! Names in the kernel's cache, with callers that wake up late and directories that stay locked.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use namespace::{ACCESS_ACL, NewKind, SetAttr};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Filesystem, Handle, Notice, Op, Outcome, RenameFlags, TimeToLive};

use super::{Mount, READ_WRITE, THREAD, World};
use crate::{Call, SharedMount, Stack, ThreadState, Threads};

const MODES: [Consistency; 2] = [Consistency::Strict, Consistency::Cached];

/// Longer than a change takes that waits for no caller and no lifetime, in paused time.
const AT_ONCE: Duration = Duration::from_millis(80);

const ASLEEP: ThreadState = ThreadState { is_runnable: false, cpu: Duration::from_millis(1) };
const STARVED: ThreadState = ThreadState { is_runnable: true, ..ASLEEP };

/// A kernel whose threads sleep in other calls, unless a test says otherwise.
struct Kernel {
    states: Mutex<HashMap<u32, Option<ThreadState>>>,
    calls: Mutex<HashMap<u32, Call>>,
    stacks: Mutex<HashMap<u32, Stack>>,
    /// The notices that it has obeyed.
    notices: Mutex<Vec<Notice>>,
    /// Whether the directories are locked, which holds up the expiry of names.
    is_locked: watch::Sender<bool>,
}

impl Threads for Kernel {
    fn state(&self, tid: u32) -> Option<ThreadState> {
        self.states.lock().get(&tid).copied().unwrap_or(Some(ASLEEP))
    }

    fn call(&self, tid: u32) -> Option<Call> {
        Some(self.calls.lock().get(&tid).copied().unwrap_or(Call::Other))
    }

    fn stack(&self, tid: u32) -> Stack {
        self.stacks.lock().get(&tid).copied().unwrap_or_default()
    }
}

impl Kernel {
    fn set_state(&self, tid: u32, state: Option<ThreadState>) {
        self.states.lock().insert(tid, state);
    }

    fn set_call(&self, tid: u32, call: Call) {
        self.calls.lock().insert(tid, call);
    }

    fn has_obeyed(&self, notice: &Notice) -> bool {
        self.notices.lock().contains(notice)
    }

    fn has_expired(&self, dir: Ino, name: &str) -> bool {
        self.has_obeyed(&Notice::Name(dir, name.into()))
    }

    async fn obey(self: Arc<Self>, notices: Vec<Notice>) -> Vec<Ino> {
        for notice in notices {
            if matches!(notice, Notice::Name(..)) {
                self.is_locked.subscribe().wait_for(|is_locked| !is_locked).await.expect("it has a sender");
            }
            self.notices.lock().push(notice);
        }
        Vec::new()
    }
}

/// The mount under test and another one. The directory `dir` has the files `a` and `b`.
struct Scene {
    world: World,
    kernel: Arc<Kernel>,
    table: std::fs::File,
    mount: Mount,
    other: Mount,
    dir: Ino,
}

fn make(parent: Ino, name: &str, kind: NewKind) -> Op {
    Op::Create { parent, name: name.into(), kind, mode: 0o755, umask: 0, open: None }
}

fn unlink(parent: Ino, name: &str) -> Op {
    Op::Unlink { parent, name: name.into() }
}

fn rename(parent: Ino, name: &str, new_parent: Ino, new_name: &str) -> Op {
    Op::Rename {
        parent,
        name: name.into(),
        new_parent,
        new_name: new_name.into(),
        flags: RenameFlags::default(),
    }
}

/// Connects the world's next mount to a kernel and a table of open files.
fn connect(world: &World, kernel: &Arc<Kernel>, table: &std::fs::File) {
    let kernel = Arc::clone(kernel);
    *world.page_cache.lock() = Some(Arc::new(move |notices| {
        let obeyed = tokio::spawn(Arc::clone(&kernel).obey(notices));
        Box::pin(async move { obeyed.await.expect("no panic") })
    }));
    *world.open_files.lock() = Some(table.try_clone().expect("a descriptor"));
}

fn observing(mount: Mount, kernel: &Arc<Kernel>) -> Mount {
    let shared: SharedMount = Arc::into_inner(mount.shared).expect("nothing runs yet");
    Mount { shared: Arc::new(shared.with_threads(kernel.clone())), ..mount }
}

impl Scene {
    async fn new(mode: Consistency) -> Scene {
        let world = World { level: 2, ..World::new() }.with_leases();
        let other = world.mount_as(Consistency::Uncached).await;
        other.run(make(Ino::ROOT, "dir", NewKind::Directory)).await.expect("mkdir");
        let dir = other.lookup(Ino::ROOT, "dir").await.expect("lookup").ino;
        for name in ["a", "b"] {
            other.run(make(dir, name, NewKind::File)).await.expect("create");
        }
        let (states, calls, stacks, notices) = Default::default();
        let kernel =
            Arc::new(Kernel { states, calls, stacks, notices, is_locked: watch::Sender::new(false) });
        let table = tempfile::tempfile().expect("a file");
        connect(&world, &kernel, &table);
        let mut mount = observing(world.over(world.session().await, mode, None).await, &kernel);
        mount.polls = Some(tokio::spawn(Arc::clone(&mount.shared).run_leases()));
        // Until no lease is refused because of the changes above.
        sleep(Duration::from_secs(6)).await;
        let scene = Scene { world, kernel, table, mount, other, dir };
        scene.cache(THREAD + 99, Ino::ROOT, "dir").await;
        scene
    }

    async fn call(&self, pid: u32, op: Op) -> Result<Outcome, Errno> {
        let ctx = Ctx { pid, ..self.mount.ctx(0) };
        let outcome = self.mount.shared.serve(op, ctx).await;
        self.mount.shared.replied(ctx);
        self.mount.shared.answered(ctx.unique);
        outcome
    }

    async fn lookup(&self, pid: u32, parent: Ino, name: &str) -> (Ino, TimeToLive) {
        match self.call(pid, Op::Lookup { parent, name: name.into() }).await {
            Ok(Outcome::Entry { nodeid, ttl, .. }) => (nodeid, ttl),
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    /// Looks up a name that the kernel then caches.
    async fn cache(&self, pid: u32, parent: Ino, name: &str) -> Ino {
        let (ino, ttl) = self.lookup(pid, parent, name).await;
        assert!(!ttl.entry.is_zero(), "void: {name} is not cached");
        ino
    }

    /// The permission check of a walk through a directory. `None` if it is held back.
    async fn walk(&self, pid: u32, dir: Ino) -> Option<Result<(), Errno>> {
        timeout(AT_ONCE, self.call(pid, Op::GetAttr { ino: dir })).await.ok().map(|reply| reply.map(drop))
    }

    async fn elsewhere(&self, op: Op) {
        timeout(AT_ONCE, self.other.run(op)).await.expect("the other mount does not wait").expect("a change");
    }

    /// The names whose attributes a listing gives the kernel.
    async fn list(&self) -> usize {
        let handle = Handle::new(READ_WRITE, 0, 0);
        match self.call(THREAD, Op::ReadDir { ino: self.dir, handle, after: 0, max: 1_000, plus: true }).await
        {
            Ok(Outcome::Entries(entries)) => {
                entries.iter().filter(|listed| listed.entry.attr.is_some()).count()
            }
            other => panic!("{other:?}"),
        }
    }

    fn leader_reads(&self) -> u64 {
        self.world.leases.as_ref().expect("a lease server").stats().reads
    }
}

#[tokio::test(start_paused = true)]
async fn names_are_cached_only_for_callers_that_can_be_observed() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        scene.cache(THREAD, scene.dir, "a").await;
        scene.kernel.set_state(THREAD + 1, None);
        for pid in [0, THREAD + 1] {
            let (_, ttl) = scene.lookup(pid, scene.dir, "b").await;
            assert_eq!((ttl.entry, ttl.attr), (Duration::ZERO, Duration::from_secs(1)), "{mode}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_caller_neither_revives_a_name_nor_delays_the_other_mount() {
    for mode in MODES {
        for waking in ["sleeps", "exits", "computes", "asks again"] {
            let scene = Scene::new(mode).await;
            let Scene { kernel, dir, .. } = &scene;
            scene.cache(THREAD, *dir, "a").await;
            kernel.set_state(THREAD, Some(STARVED));
            // Long after the lifetime would have ended, had it begun with the reply.
            sleep(Duration::from_secs(4)).await;
            scene
                .elsewhere(if waking == "sleeps" { unlink(*dir, "a") } else { rename(*dir, "a", *dir, "c") })
                .await;
            assert!(kernel.has_obeyed(&Notice::Attributes(*dir)), "{mode}");
            sleep(Duration::from_secs(4)).await;
            assert!(scene.lookup(THREAD + 1, Ino::ROOT, "dir").await.1.attr.is_zero(), "{mode}");
            assert_eq!(scene.walk(THREAD + 1, *dir).await, None, "{mode}");
            assert_eq!(scene.walk(THREAD + 2, Ino::ROOT).await, Some(Ok(())), "other directories");
            assert!(!kernel.has_expired(*dir, "a"), "{mode}: the caller would undo that");
            match waking {
                "sleeps" => kernel.set_state(THREAD, Some(ASLEEP)),
                "exits" => kernel.set_state(THREAD, None),
                "computes" => kernel.set_state(THREAD, Some(ThreadState { cpu: 9 * STARVED.cpu, ..STARVED })),
                _ => assert_eq!(scene.walk(THREAD, Ino::ROOT).await, Some(Ok(()))),
            }
            assert_eq!(scene.walk(THREAD + 1, *dir).await, Some(Ok(())), "{mode}, {waking}");
            assert!(kernel.has_expired(*dir, "a"), "{mode}, {waking}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_sleeps_because_its_reply_is_not_written_has_not_woken() {
    let scene = Scene::new(Consistency::Strict).await;
    let ctx = Ctx { pid: THREAD, ..scene.mount.ctx(0) };
    scene.mount.shared.serve(Op::Lookup { parent: scene.dir, name: b"a".into() }, ctx).await.expect("lookup");
    scene.elsewhere(unlink(scene.dir, "a")).await;
    assert_eq!(scene.walk(THREAD + 1, scene.dir).await, None);
    scene.mount.shared.replied(ctx);
    assert_eq!(scene.walk(THREAD + 1, scene.dir).await, Some(Ok(())));
    assert!(scene.kernel.has_expired(scene.dir, "a"));
}

#[tokio::test(start_paused = true)]
async fn cleaners_do_not_wait_for_each_others_directory_locks() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let Scene { kernel, dir, .. } = &scene;
        assert_eq!(scene.list().await, 2);
        kernel.is_locked.send_replace(true);
        scene.elsewhere(unlink(*dir, "a")).await;
        assert_eq!(scene.walk(THREAD + 1, *dir).await, None, "{mode}: `a` is still cached");
        // This thread has the lock, and checks its permission.
        kernel.stacks.lock().insert(THREAD + 2, Stack { is_past_walk: true, ..Stack::default() });
        assert_eq!(scene.walk(THREAD + 2, *dir).await, Some(Ok(())), "{mode}");
        kernel.stacks.lock().clear();
        assert_eq!(scene.walk(THREAD + 2, *dir).await, None, "{mode}: its next call waits");
        kernel.is_locked.send_replace(false);
        assert_eq!(scene.walk(THREAD + 2, *dir).await, Some(Ok(())), "{mode}");
        assert!(kernel.has_expired(*dir, "a") && kernel.has_expired(*dir, "b"), "{mode}");
        kernel.is_locked.send_replace(true);
        scene.elsewhere(unlink(*dir, "b")).await;
        assert_eq!(scene.walk(THREAD + 1, *dir).await, Some(Ok(())), "{mode}: no name is left");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_holder_whose_stack_is_hidden_waits_until_the_names_have_run_out() {
    let scene = Scene::new(Consistency::Strict).await;
    scene.cache(THREAD, scene.dir, "a").await;
    scene.kernel.is_locked.send_replace(true);
    scene.elsewhere(unlink(scene.dir, "a")).await;
    let began = tokio::time::Instant::now();
    scene.call(THREAD + 1, Op::GetAttr { ino: scene.dir }).await.expect("it gets no error");
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_next_engine_waits_for_a_late_caller_of_its_predecessor() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        scene.cache(THREAD, scene.dir, "a").await;
        scene.kernel.set_state(THREAD, Some(STARVED));
        connect(&scene.world, &scene.kernel, &scene.table);
        let mount = observing(scene.world.taken_over(scene.mount).await, &scene.kernel);
        let scene = Scene { mount, ..scene };
        assert_eq!(scene.walk(THREAD + 1, scene.dir).await, Some(Ok(())), "{mode}: the leases are in force");
        sleep(Duration::from_secs(20)).await;
        assert_eq!(scene.walk(THREAD + 1, scene.dir).await, None, "{mode}");
        scene.kernel.set_state(THREAD, Some(ASLEEP));
        assert_eq!(scene.walk(THREAD + 1, scene.dir).await, None, "{mode}: the name has just been revived");
        sleep(Duration::from_millis(1_100)).await;
        assert_eq!(scene.walk(THREAD + 1, scene.dir).await, Some(Ok(())), "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_one_engine_has_seen_awake_does_not_delay_the_next() {
    let mut scene = Scene::new(Consistency::Strict).await;
    scene.cache(THREAD, scene.dir, "a").await;
    for state in [ASLEEP, STARVED] {
        scene.kernel.set_state(THREAD, Some(state));
        connect(&scene.world, &scene.kernel, &scene.table);
        let mount = observing(scene.world.taken_over(scene.mount).await, &scene.kernel);
        scene = Scene { mount, ..scene };
        // The wait of a new engine for the leases of its predecessor, which its death cuts short.
        let cut_short =
            tokio::time::timeout(Duration::from_millis(500), scene.mount.shared.outlast_inherited());
        assert!(cut_short.await.is_err());
    }
    sleep(Duration::from_millis(700)).await;
    assert_eq!(scene.walk(THREAD + 1, scene.dir).await, Some(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_stale_dentry_is_dropped_before_a_directory_takes_its_place() {
    let scene = Scene::new(Consistency::Strict).await;
    let Scene { kernel, dir, .. } = &scene;
    scene.elsewhere(rename(Ino::ROOT, "dir", Ino::ROOT, "old")).await;
    scene.elsewhere(make(Ino::ROOT, "dir", NewKind::Directory)).await;
    kernel.stacks.lock().insert(THREAD, Stack { is_revalidation: true, ..Stack::default() });
    for name in ["dir", "old"] {
        let found = scene.call(THREAD, Op::Lookup { parent: Ino::ROOT, name: name.into() }).await;
        assert!(matches!(found, Ok(Outcome::NoEntry { .. })), "{name}: {found:?}");
    }
    // A rename that had the dentry before has moved it, and the kernel has it in the new parent.
    scene.elsewhere(make(Ino::ROOT, "other", NewKind::Directory)).await;
    let other = scene.lookup(THREAD + 1, Ino::ROOT, "other").await.0;
    scene.call(THREAD + 1, rename(Ino::ROOT, "dir", other, "moved")).await.expect("rename");
    kernel.is_locked.send_replace(true);
    assert_ne!(scene.lookup(THREAD + 1, Ino::ROOT, "old").await.0, *dir, "the kernel could not move it back");
}

#[tokio::test(start_paused = true)]
async fn a_dentry_is_moved_only_after_the_lookups_in_its_old_parent() {
    for is_locked in [false, true] {
        let scene = Scene::new(Consistency::Strict).await;
        scene.elsewhere(make(Ino::ROOT, "other", NewKind::Directory)).await;
        let other = scene.lookup(THREAD, Ino::ROOT, "other").await.0;
        scene.elsewhere(rename(Ino::ROOT, "dir", other, "dir")).await;
        // A caller that has got the old name has not woken up yet, and will move the dentry back.
        scene.kernel.is_locked.send_replace(is_locked);
        assert_eq!(scene.lookup(THREAD, other, "dir").await.0 != scene.dir, is_locked);
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_a_late_caller_revives_after_its_lease_has_run_out_is_not_followed() {
    let scene = Scene::new(Consistency::Strict).await;
    scene.cache(THREAD, scene.dir, "a").await;
    scene.kernel.set_state(THREAD, Some(STARVED));
    // Like an engine that is stopped, and serves a request before it notices.
    scene.mount.fall_silent();
    sleep(Duration::from_secs(20)).await;
    scene.elsewhere(unlink(scene.dir, "a")).await;
    scene.kernel.set_state(THREAD, Some(ASLEEP));
    assert_eq!(scene.walk(THREAD + 1, scene.dir).await, Some(Ok(())));
    assert!(scene.kernel.has_expired(scene.dir, "a"));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_another_thread_has_renamed_keeps_its_node_id() {
    let scene = Scene::new(Consistency::Strict).await;
    let file = scene.cache(THREAD, scene.dir, "a").await;
    scene.call(THREAD + 1, rename(scene.dir, "a", scene.dir, "c")).await.expect("rename");
    assert_eq!(scene.lookup(THREAD, scene.dir, "c").await.0, file, "an overlay would fail for good");
}

#[tokio::test(start_paused = true)]
async fn the_next_engine_keeps_a_gate_closed_until_the_names_have_run_out() {
    for is_gated in [false, true] {
        let scene = Scene::new(Consistency::Strict).await;
        scene.cache(THREAD, scene.dir, "a").await;
        scene.kernel.is_locked.send_replace(is_gated);
        scene.elsewhere(unlink(scene.dir, "a")).await;
        connect(&scene.world, &scene.kernel, &scene.table);
        let mount = observing(scene.world.taken_over(scene.mount).await, &scene.kernel);
        let scene = Scene { mount, ..scene };
        assert_eq!(scene.walk(THREAD, scene.dir).await.is_none(), is_gated);
        // The table of this test counts from the start of each engine, so this is the longest wait.
        sleep(Duration::from_millis(1_100)).await;
        assert_eq!(scene.walk(THREAD, scene.dir).await, Some(Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rename_from_a_cached_name_does_not_succeed_beside_another_mounts() {
    for (call, is_alias) in [(Call::Rename, true), (Call::Other, false)] {
        let scene = Scene::new(Consistency::Strict).await;
        let file = scene.cache(THREAD, scene.dir, "a").await;
        scene.kernel.set_call(THREAD + 1, call);
        assert_eq!(scene.walk(THREAD + 1, scene.dir).await, Some(Ok(())));
        scene.kernel.is_locked.send_replace(true);
        scene.elsewhere(rename(scene.dir, "a", scene.dir, "c")).await;
        // With the same node ID under both names, the kernel would report success without a request.
        assert_eq!(scene.lookup(THREAD + 1, scene.dir, "c").await.0 != file, is_alias, "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_dentry_that_a_rename_moves_is_expired_at_its_new_place() {
    let scene = Scene::new(Consistency::Strict).await;
    let Scene { kernel, dir, .. } = &scene;
    scene.cache(THREAD, *dir, "a").await;
    kernel.is_locked.send_replace(true);
    scene.elsewhere(rename(*dir, "b", *dir, "a")).await;
    scene.call(THREAD + 1, rename(*dir, "a", Ino::ROOT, "moved")).await.expect("rename");
    assert_eq!(scene.walk(THREAD + 2, Ino::ROOT).await, None);
    kernel.is_locked.send_replace(false);
    assert_eq!(scene.walk(THREAD + 2, Ino::ROOT).await, Some(Ok(())));
    assert!(kernel.has_expired(Ino::ROOT, "moved"));
}

#[tokio::test(start_paused = true)]
async fn a_cached_hard_link_that_a_rename_moves_is_expired_at_its_new_place() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let Scene { kernel, dir, .. } = &scene;
        let file = scene.other.lookup(*dir, "a").await.expect("lookup").ino;
        scene.other.run(Op::Link { ino: file, parent: *dir, name: b"link".into() }).await.expect("link");
        sleep(Duration::from_secs(6)).await;
        scene.cache(THREAD, *dir, "a").await;
        scene.cache(THREAD, *dir, "link").await;
        // The kernel takes `a` from its cache, so no lookup precedes the rename.
        scene.call(THREAD, rename(*dir, "a", *dir, "moved")).await.expect("rename");
        scene.other.run(rename(*dir, "b", *dir, "moved")).await.expect("rename");
        assert!(kernel.has_expired(*dir, "moved"), "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_is_refused_because_of_a_rename_on_another_mount() {
    for mode in MODES {
        let scene = Scene::new(mode).await;
        let file = scene.cache(THREAD, scene.dir, "a").await;
        scene.elsewhere(rename(scene.dir, "a", scene.dir, "c")).await;
        scene.elsewhere(rename(Ino::ROOT, "dir", Ino::ROOT, "old")).await;
        assert_eq!(scene.call(THREAD, Op::Open { ino: file, flags: READ_WRITE }).await.map(drop), Ok(()));
        scene.call(THREAD, make(scene.dir, "new", NewKind::File)).await.expect("create");
    }
}

#[tokio::test(start_paused = true)]
async fn the_kernel_keeps_no_acl_with_a_name_that_outlives_the_read_lease() {
    let scene = Scene::new(Consistency::Strict).await;
    let file = scene.cache(THREAD, scene.dir, "a").await;
    let get_acl = || scene.call(THREAD, Op::GetXattr { ino: file, name: ACCESS_ACL.into() });
    assert_eq!(get_acl().await, Err(Errno::ENODATA));
    assert!(!scene.kernel.has_obeyed(&Notice::Attributes(file)), "a lease covers it");
    let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    scene.elsewhere(Op::SetAttr { ino: file, set, kill_priv: false }).await;
    scene.kernel.notices.lock().clear();
    assert_eq!(get_acl().await, Err(Errno::ENODATA));
    assert!(scene.kernel.has_obeyed(&Notice::Attributes(file)) && !scene.kernel.has_expired(scene.dir, "a"));
}

#[tokio::test(start_paused = true)]
async fn a_listing_repeats_no_attributes_that_the_kernel_has_just_got() {
    let scene = Scene::new(Consistency::Strict).await;
    assert_eq!([scene.list().await, scene.list().await], [2, 0]);
    sleep(Duration::from_millis(700)).await;
    assert_eq!(scene.list().await, 2);
}

#[tokio::test(start_paused = true)]
async fn the_first_lookups_in_a_directory_of_any_size_share_their_reads() {
    for count in [100, 2_500] {
        let scene = Scene::new(Consistency::Strict).await;
        scene.elsewhere(make(Ino::ROOT, "new", NewKind::Directory)).await;
        let dir = scene.other.lookup(Ino::ROOT, "new").await.expect("lookup").ino;
        for number in 0..count {
            scene.other.run(make(dir, &number.to_string(), NewKind::File)).await.expect("create");
        }
        sleep(Duration::from_secs(6)).await;
        let before = scene.leader_reads();
        // This fetches its first names too.
        scene.cache(THREAD, Ino::ROOT, "new").await;
        for number in 0..count {
            scene.cache(THREAD, dir, &number.to_string()).await;
        }
        let reads = scene.leader_reads() - before;
        assert!(reads <= 20 + count / 25, "{reads} reads for {count} files");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_after_the_mounts_own_changes_stop_reaching_the_leader_at_once() {
    let scene = Scene::new(Consistency::Strict).await;
    let names: Vec<String> = (0..300).map(|number| format!("file-{number}")).collect();
    let before = scene.leader_reads();
    for name in &names {
        // As the kernel does it.
        scene.walk(THREAD, scene.dir).await;
        scene
            .call(THREAD, Op::Lookup { parent: scene.dir, name: name.clone().into() })
            .await
            .expect("lookup");
        scene.call(THREAD, make(scene.dir, name, NewKind::File)).await.expect("create");
    }
    let while_creating = scene.leader_reads() - before;
    assert!(while_creating <= 2 * 300 + 20, "{while_creating} reads: the directory is fetched for each file");
    let mut passes = Vec::new();
    for _ in 0..2 {
        let before = scene.leader_reads();
        for name in &names {
            scene.lookup(THREAD, scene.dir, name).await;
        }
        scene.list().await;
        passes.push(scene.leader_reads() - before);
    }
    assert!((1..=20).contains(&passes[0]) && passes[1] == 0, "{passes:?}");

    let file = scene.cache(THREAD, scene.dir, "file-0").await;
    assert_eq!(scene.mount.write(file, 0, b"data").await, Ok(4));
    let before = scene.leader_reads();
    for _ in 0..100 {
        scene.cache(THREAD, scene.dir, "file-0").await;
    }
    assert!(scene.leader_reads() - before <= 1, "only the changed row is fetched");
}
