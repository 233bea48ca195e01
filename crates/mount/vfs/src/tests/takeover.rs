//! Tests of failover: an engine dies in the middle of an operation, and another continues.

use random::Random;
use std::collections::BTreeMap;
use std::future::Future;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use test_support::settings::histories;

use futures_util::future::{Either, select};
use namespace::{Attr, NewKind, SetAttr, SetTime};
use types::{Ino, Nanos};

use super::bench::{Bench, KILL_PRIV};
use crate::{Ctx, Handle, Op, Outcome, RenameFlags, StaleKernelState, WriteFlags};

async fn turns(count: u64) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}

/// The result of `work`, or `None` if it does not finish within `count` yields.
async fn within<T>(count: u64, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(turns(count))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

/// The inode of each name, and the content of each inode.
#[derive(Clone, PartialEq, Debug, Default)]
struct Model {
    names: BTreeMap<String, Ino>,
    bytes: BTreeMap<Ino, Vec<u8>>,
}

/// Reads the actual state of the mount.
async fn seen(bench: &Bench) -> Model {
    let mut model = Model::default();
    for n in 0..NAMES {
        let name = name(n);
        let Some(attr) = bench.lookup(Ino::ROOT, &name).await else { continue };
        let handle = bench.open(attr.ino).await;
        let bytes = bench.read(attr.ino, handle, 0, 1 << 20).await.expect("read");
        assert_eq!(bytes.len() as u64, bench.attr(attr.ino).await.size);
        bench.release(attr.ino, handle).await;
        model.names.insert(name, attr.ino);
        model.bytes.insert(attr.ino, bytes);
    }
    model
}

const NAMES: u64 = 6;

fn name(n: u64) -> String {
    format!("name-{n}")
}

/// Chooses a random operation, and returns it with the expected state afterwards. `None` if it would fail.
fn choose(random: &mut Random, model: &Model) -> Option<(Op, Model)> {
    let (one, other) = (name(random.below(NAMES)), name(random.below(NAMES)));
    let (mut after, ino) = (model.clone(), model.names.get(&one).copied());
    // A handle contains no engine state, so it can be made up here.
    let handle = Handle::new(super::bench::READ_WRITE, 0, 1);
    let op = match random.below(12) {
        0..=1 if ino.is_none() => {
            // The inode number is not known until the file has been created.
            after.names.insert(one.clone(), Ino(0));
            let (parent, name, kind) = (Ino::ROOT, one.into_bytes(), NewKind::File);
            Op::Create { parent, name, kind, mode: 0o644, umask: 0, open: None }
        }
        2 => {
            after.bytes.remove(&ino?);
            after.names.remove(&one);
            Op::Unlink { parent: Ino::ROOT, name: one.into_bytes() }
        }
        3 if one != other => {
            let ino = after.names.remove(&one)?;
            if let Some(replaced) = after.names.insert(other.clone(), ino) {
                after.bytes.remove(&replaced);
            }
            let (name, new_name) = (one.into_bytes(), other.into_bytes());
            let (parent, new_parent) = (Ino::ROOT, Ino::ROOT);
            Op::Rename { parent, name, new_parent, new_name, flags: RenameFlags::default() }
        }
        4 => {
            let (ino, size) = (ino?, random.below(20_000));
            after.bytes.get_mut(&ino)?.resize(size as usize, 0);
            let set = SetAttr { size: Some(size), ..SetAttr::default() };
            Op::SetAttr { ino, set, kill_priv: false }
        }
        5..=6 => Op::Fsync { ino: ino?, handle, data_only: false },
        _ => {
            let (ino, offset) = (ino?, random.below(12_000));
            let data = vec![random.below(255) as u8 + 1; 1 + random.below(9000) as usize];
            let bytes = after.bytes.get_mut(&ino)?;
            bytes.resize(bytes.len().max(offset as usize + data.len()), 0);
            bytes[offset as usize..][..data.len()].copy_from_slice(&data);
            Op::Write { ino, handle, offset, data, flags: WriteFlags::default() }
        }
    };
    Some((op, after))
}

impl Model {
    /// Whether `seen` matches this model, except for an inode number that the model does not know yet.
    fn is(&self, seen: &Model) -> bool {
        self.names.keys().eq(seen.names.keys())
            && self.names.iter().all(|(name, ino)| {
                let found = seen.names[name];
                let bytes = self.bytes.get(ino).cloned().unwrap_or_default();
                (ino.0 == 0 || *ino == found) && bytes == seen.bytes[&found]
            })
    }
}

/// Counts the situations in which engines died, to prove that the test reached them.
#[derive(Default, Debug)]
pub(super) struct Counts {
    pub(super) deaths: usize,
    records: usize,
    unacked: usize,
    in_flight: usize,
    half_done: usize,
}

/// Runs random operations on a mount whose engine dies repeatedly, and checks the state after each. `jump`
/// may change the clocks before an operation.
pub(super) async fn die_again_and_again(
    seed: u64,
    mut bench: Bench,
    mut jump: impl FnMut(&Bench),
    counts: &mut Counts,
) {
    let mut random = Random::new(seed);
    bench.service.slow.store(true, Ordering::Relaxed);
    let mut model = Model::default();
    for step in 0..60 {
        let Some((op, after)) = choose(&mut random, &model) else { continue };
        jump(&bench);
        let patience = if random.below(6) == 0 { random.below(12) } else { u64::MAX };
        let ctx = bench.ctx(0);
        let told = within(patience, bench.vfs.handle(op.clone(), ctx)).await;
        // The kernel resends a request whose reply it did not get.
        let has_reply = told.is_some() && random.below(2) == 0;
        if has_reply {
            bench.vfs.answered(ctx.unique);
        }
        if random.below(4) == 0 {
            // Let the engine also die in the middle of a background flush.
            bench.clock.advance(Duration::from_secs(2));
            let patience = random.below(12);
            within(patience, bench.vfs.run_flusher(std::future::pending())).await;
        }
        let dies = told.is_none() || random.below(6) == 0;
        if dies {
            // Yield once more, because a batch is in flight for only one turn of the sender, and few deaths
            // would hit that by chance.
            if step % 2 == 0 {
                turns(1).await;
            }
            let recovery;
            (bench, recovery) = bench.taken_over().await;
            assert_eq!(recovery.damaged, []);
            let journal = &recovery.journal;
            counts.deaths += 1;
            counts.records += recovery.records;
            counts.unacked += journal.entries.iter().filter(|entry| entry.jseq > journal.acked).count();
            counts.in_flight += journal.busy.len();
        }
        let mut now = seen(&bench).await;
        // An operation without a reply must have taken effect either completely or not at all.
        counts.half_done += usize::from(told.is_none() && after.is(&now));
        assert!(
            after.is(&now) || (told.is_none() && model.is(&now)),
            "seed {seed} step {step}: {op:?}, dies: {dies}"
        );
        let mut outcomes = vec![told];
        if dies {
            if !has_reply {
                let again = Ctx { resent: true, ..ctx };
                outcomes.push(Some(bench.vfs.handle(op.clone(), again).await));
                now = seen(&bench).await;
                assert!(after.is(&now), "seed {seed} step {step}: {op:?} was run once more or not at all");
            }
            bench.vfs.resends_ended(&[]);
        }
        bench.vfs.answered(ctx.unique);
        for outcome in outcomes.into_iter().flatten() {
            let outcome = outcome.unwrap_or_else(|errno| panic!("seed {seed} {step} {op:?}: {errno}"));
            if let Outcome::Entry { attr, .. } = &outcome {
                assert!(now.names.values().any(|ino| *ino == attr.ino), "seed {seed} step {step}");
            }
        }
        model = now;
    }
    bench.vfs.flush_everything().await.expect("flush");
    assert_eq!(bench.arena.record_count(), 0);
    bench.power_cut().await;
    assert!(model.is(&seen(&bench).await), "seed {seed}: not all of it is at the service");
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn whatever_an_engine_was_doing_nothing_answered_is_lost() {
    let mut counts = Counts::default();
    for seed in histories(0..100) {
        die_again_and_again(seed, Bench::new().await, |_| (), &mut counts).await;
    }
    let Counts { deaths, records, unacked, in_flight, half_done } = counts;
    assert!(deaths > 400 && records > 300 && unacked > 300, "{deaths}, {records}, {unacked}");
    assert!(in_flight > 100 && half_done > 5, "{in_flight} in flight, {half_done} half done");
}

/// Buffered writes keep their metadata across a failover: whether they clear set-id bits, and whether the
/// mtime was set afterwards.
#[tokio::test]
async fn times_and_set_id_bits_are_those_that_were_promised() {
    for dies in [false, true] {
        let mut bench = Bench::new().await;
        let ((ino, handle), (other, set_id)) = (bench.create("times").await, bench.create("set-id").await);
        bench.set(other, SetAttr { mode: Some(0o4755), ..SetAttr::default() }).await.expect("chmod");
        bench.write(ino, handle, 0, b"before").await.expect("write");
        let data = b"by any uid".to_vec();
        let op = Op::Write { ino: other, handle: set_id, offset: 0, data, flags: KILL_PRIV };
        assert_eq!(bench.run_as(op, 1000).await, Ok(Outcome::Written(10)));
        let mtime = Nanos::from_parts(1_000_000, 5);
        let set = SetAttr { mtime: Some(SetTime::To(mtime)), ..SetAttr::default() };
        assert_eq!(bench.set(ino, set).await.expect("utimens").mtime, mtime);
        if dies {
            let recovery;
            (bench, recovery) = bench.taken_over().await;
            assert_eq!(recovery.records, 2, "nothing was flushed");
        }
        assert_eq!(bench.attr(ino).await.mtime, mtime);
        assert_eq!(bench.attr(other).await.mode & 0o7777, 0o755);
        bench.vfs.flush_everything().await.expect("flush");
        assert_eq!(bench.attr(ino).await.mtime, mtime, "dies: {dies}");
        assert_eq!(bench.attr(other).await.mode & 0o7777, 0o755, "dies: {dies}");
        bench.write(ino, handle, 0, b"after").await.expect("write");
        bench.vfs.flush_everything().await.expect("flush");
        assert!(bench.attr(ino).await.mtime > mtime);
    }
}

/// The first bytes of the arena's chunks (docs/FORMATS/arena.md).
fn chunks(bench: &Bench) -> (std::fs::File, Vec<u8>) {
    let fd = bench.arena.as_fd().try_clone_to_owned().expect("another descriptor");
    let (file, mut bytes) = (std::fs::File::from(fd), vec![0; 100_000]);
    file.read_exact_at(&mut bytes, CHUNKS_AT).expect("chunks");
    (file, bytes)
}

const CHUNKS_AT: u64 = 0x100_0000;

/// The engine dies right after the command is journaled, before it frees the first buffered write.
#[tokio::test]
async fn records_that_are_not_needed_are_not_taken_again() {
    for unlinks in [false, true] {
        let mut bench = Bench::new().await;
        let (ino, handle) = bench.create("file").await;
        bench.write(ino, handle, 0, &[1; 20_000]).await.expect("write");
        bench.fsync(ino, handle).await.expect("fsync");
        bench.write(ino, handle, 5000, &[2; 20_000]).await.expect("write");
        let commits = bench.service.calls("Commit");
        let (arena, before) = chunks(&bench);
        if unlinks {
            bench.release(ino, handle).await;
            bench.unlink(Ino::ROOT, "file").await.expect("unlink");
            bench.forget(ino, 1).await;
        } else {
            bench.fsync(ino, handle).await.expect("fsync");
        }
        assert_eq!(bench.arena.record_count(), 0);
        arena.write_all_at(&before, CHUNKS_AT).expect("as it was");
        let (again, recovery) = bench.taken_over().await;
        bench = again;
        assert!(recovery.records > 0, "nothing to be told apart");
        assert_eq!(bench.arena.record_count(), 0, "unlinks: {unlinks}");
        bench.vfs.flush_everything().await.expect("flush");
        assert_eq!(bench.service.calls("Commit"), commits + u64::from(!unlinks));
        if !unlinks {
            let bytes = bench.read(ino, handle, 0, 30_000).await.expect("read");
            assert!(bytes == [vec![1; 5000], vec![2; 20_000]].concat());
        }
    }
}

/// Only the kernel knows which files were open before an engine died.
#[tokio::test]
async fn a_file_that_was_open_before_keeps_its_data_without_a_name() {
    for dies_first in [true, false] {
        let mut bench = Bench::new().await;
        let (ino, handle) = bench.create("file").await;
        bench.write(ino, handle, 0, b"kept").await.expect("write");
        if dies_first {
            bench = bench.taken_over().await.0;
        }
        bench.unlink(Ino::ROOT, "file").await.expect("unlink");
        if !dies_first {
            bench = bench.taken_over().await.0;
        }
        bench.vfs.flush_everything().await.expect("flush");
        assert_eq!(bench.read(ino, handle, 0, 9).await.expect("read"), b"kept", "dies first: {dies_first}");
        // Another program opens and closes a second handle, which must not release the file while the first
        // is open.
        let other = bench.open(ino).await;
        bench.release(ino, other).await;
        assert_eq!(bench.read(ino, handle, 0, 9).await.expect("read"), b"kept");
        bench.release(ino, handle).await;
        assert_eq!(bench.service.calls("Unpin"), 0, "it may be open elsewhere");
        bench.forget(ino, 1).await;
        bench.vfs.volume.session.sync().await.expect("sync");
        assert_eq!(bench.service.calls("Unpin"), 1, "dies first: {dies_first}");
        assert!(bench.run(Op::GetAttr { ino }).await.is_err(), "nothing is left of it");
    }
}

/// The engine created the file, but its reply was lost.
#[tokio::test]
async fn a_tmpfile_is_made_once_and_kept_for_its_caller() {
    for is_asked_again in [true, false] {
        let mut bench = Bench::new().await;
        let open = super::bench::READ_WRITE;
        let op = Op::CreateNameless { parent: Ino::ROOT, mode: 0o600, umask: 0, open };
        let ctx = bench.ctx(0);
        let made = bench.vfs.handle(op.clone(), ctx).await;
        let Ok(Outcome::Created { attr: Attr { ino, .. }, .. }) = made else { panic!("{made:?}") };
        bench = bench.taken_over().await.0;
        assert_eq!(bench.vfs.stale_kernel_state().inodes, [], "its caller may not have run yet");
        if is_asked_again {
            let again = bench.vfs.handle(op, Ctx { resent: true, ..ctx }).await;
            let Ok(Outcome::Created { attr, handle, .. }) = again else { panic!("{again:?}") };
            assert_eq!((attr.ino, attr.nlink), (ino, 0));
            bench.write(ino, handle, 0, b"kept").await.expect("write");
            bench.release(ino, handle).await;
            bench.forget(ino, 1).await;
        } else {
            bench.forget(ino, u64::MAX).await;
        }
        assert!(bench.run(Op::GetAttr { ino }).await.is_err(), "nothing is left of it");
    }
}

#[tokio::test]
async fn a_file_that_was_open_before_gets_a_name_and_keeps_it() {
    let mut bench = Bench::new().await;
    let (ino, handle) = bench.nameless().await;
    bench.write(ino, handle, 0, b"kept").await.expect("write");
    bench = bench.taken_over().await.0;
    bench.link(ino, "file").await.expect("link");
    bench.release(ino, handle).await;
    bench.forget(ino, 2).await;
    bench.vfs.flush_everything().await.expect("flush");
    assert_eq!(bench.lookup(Ino::ROOT, "file").await.map(|attr| attr.size), Some(4));
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn what_the_kernel_may_have_wrong_is_told_once() {
    let bench = Bench::new().await;
    let (ino, _) = bench.create("open").await;
    bench.unlink(Ino::ROOT, "open").await.expect("unlink");
    let name = b"new".to_vec();
    let (parent, kind) = (Ino::ROOT, NewKind::Fifo);
    let op = Op::Create { parent, name: name.clone(), kind, mode: 0o600, umask: 0, open: None };
    // The reply is never reported as sent.
    bench.vfs.handle(op, bench.ctx(0)).await.expect("create");
    let (bench, _) = bench.taken_over().await;
    let StaleKernelState { inodes, names } = bench.vfs.stale_kernel_state();
    assert_eq!(inodes, [ino]);
    assert!(names.contains(&(parent, name)), "{names:?}");
    assert_eq!(bench.vfs.stale_kernel_state(), StaleKernelState::default());
}
