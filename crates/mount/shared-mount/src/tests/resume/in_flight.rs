//! Requests whose commands are on their way at the time of a fence.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use arena::{Arena, Entry};
use namespace::{Command, Expected, FenceRecord, Journaled, Reply};
use tokio::time::sleep;
use types::{Consistency, Errno, Ino, Nanos};
use vfs::{Loss, Op, Outcome, WriteFlags};

use super::{APPEND, DONE, Node, World, overwrite, pattern, write};
use crate::tests::round_trips::Link;

impl Node {
    pub(super) async fn linked(consistency: Consistency) -> (Node, Arc<Link>) {
        let world = World::at_newest_level();
        let other = world.mount_as(Consistency::Uncached).await;
        let (mount, link) = world.linked_mount(consistency).await;
        (Node::of(world, mount, other), link)
    }

    /// Fences the mount while the command of a request, or its reply, is on its way. No file may lose a change.
    async fn run_through_fence(&mut self, link: &Link, op: Op, is_applied: bool) -> Result<Outcome, Errno> {
        let held = link.hold_commands(is_applied).await;
        let (front, ctx) = (Arc::clone(&self.front), self.mount.ctx(0));
        let waiting = tokio::spawn(async move { front.serve(op, ctx).await });
        sleep(Duration::from_millis(100)).await;
        assert!(!waiting.is_finished());
        self.end_session(false).await;
        drop(held);
        assert_eq!(self.resume().await, 0);
        waiting.await.expect("no panic")
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_for_a_journal_batch_takes_effect_once() {
    for is_applied in [false, true] {
        let (mut node, link) = Node::linked(Consistency::Cached).await;
        let (file, data) = (node.file("file", b"-").await, pattern(100_000, 1));
        // The mount gets the write lease.
        assert_eq!(node.run(overwrite(file, &data)).await, Ok(Outcome::Written(100_000)));
        assert_eq!(node.run(Op::SyncFs).await, DONE);
        let append = write(file, &data, WriteFlags { sync: true, ..APPEND });
        assert_eq!(node.run_through_fence(&link, append, is_applied).await, Ok(Outcome::Written(100_000)));
        assert!(node.other.read(file.0, 0, 1 << 20).await == Ok(data.repeat(2)), "applied: {is_applied}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fence_loses_no_logged_write_of_the_mode_strict_and_repeats_none() {
    for is_applied in [false, true] {
        let (mut node, link) = Node::linked(Consistency::Strict).await;
        let file = node.file("file", b"-").await;
        let data = [&b"-"[..], &node.world.begin_series(&node.mount, file.0).await, b"once"].concat();
        let append = write(file, b"once", APPEND);
        assert_eq!(node.run_through_fence(&link, append, is_applied).await, Ok(Outcome::Written(4)));
        assert!(node.other.read(file.0, 0, 1 << 20).await == Ok(data), "applied: {is_applied}");
        assert_eq!((node.run(super::fsync(file)).await, node.run(Op::SyncFs).await), (DONE, DONE));
        node.world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_second_attempt_is_lost_runs_again() {
    let mount = World::at_newest_level().mount().await;
    let (arena, _) = Arena::recover(mount.arena.try_clone().expect("a descriptor")).expect("its arena");
    let command =
        Command::Write { ino: Ino(5), at: Some(0), len: 1, head: vec![1], extent: None, kill_priv: false };
    let command =
        namespace::encode_journaled(&Journaled { time: Nanos(1), expected: Expected::Reply, command });
    let refusal = namespace::encode_reply(&Reply::Failed(Errno::EAGAIN));
    let attempt = Entry { unique: 8, command: &command, reply: &[], reply_room: 64 };
    let first = arena.journal().append(attempt).expect("room");
    arena.journal().set_reply(first, &refusal).and_then(|()| arena.journal().ack(first)).expect("memory");
    arena.journal().append(attempt).expect("room");
    let loss = Loss::of_arena(mount.arena.as_fd(), FenceRecord::default()).expect("its arena");
    assert_eq!((loss.replies(), loss.files()), (Vec::new(), 0));
}
