//! Programs that lock bytes of one inode in bursts, so that their mounts take its lock lease from each other.
//!
//! Two owners may believe that they have conflicting locks only if one of them was fenced. That one must get an error from its next
//! request. A request may be refused only while another owner may have the lock.

use std::time::Duration;

use anyhow::{bail, ensure};
use namespace::{Lock, LockKind, LockOwner, LockRange};
use tokio::time::{Instant, sleep};
use types::{Errno, Ino};
use vfs::{Handle, Op, Outcome};

use super::engine::Mount;
use super::{Dice, World};

/// No other application has this process ID, which a lost lock would keep from making changes.
const PID: u32 = (1 << 23) + 100;

/// The number of bytes that the programs compete for.
const BYTES: u64 = 2;

/// One lock of one owner, from its request to the end of its unlock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    mount: u64,
    range: LockRange,
    asked: Instant,
    /// Set from its grant until the unlock begins.
    granted: Option<Instant>,
    ended: Option<Instant>,
    /// Another owner has asked for a conflicting lock after this grant, and has got it.
    is_taken: bool,
}

struct Locker<'a> {
    world: &'a World,
    mount: &'a Mount,
    dice: Dice,
    owner: LockOwner,
}

/// Runs the programs of a mount until the world ends.
pub(super) async fn keep_locking(world: &World, mount: &Mount) -> anyhow::Result<()> {
    let locker = |id| {
        let (dice, owner) = (Dice::new(mount.node.dice.draw()), LockOwner { kind: LockKind::Record, id });
        Locker { world, mount, dice, owner }.run()
    };
    tokio::try_join!(biased; locker(1), locker(2)).map(drop)
}

impl Locker<'_> {
    async fn run(self) -> anyhow::Result<()> {
        loop {
            sleep(self.dice.millis(6_000)).await;
            if self.world.is_ending() {
                return Ok(());
            }
            // The root needs no lookup, and its attributes do not matter here.
            let Ok(Outcome::Opened { handle, .. }) = self.request(Op::OpenDir { ino: Ino::ROOT }).await
            else {
                bail!("{} cannot open the root", self.mount);
            };
            for _ in (0..4 + self.dice.below(12)).take_while(|_| !self.world.is_ending()) {
                if !self.hold_once(handle).await? {
                    break;
                }
            }
            let _ = self.request(Op::ReleaseDir { ino: Ino::ROOT, handle }).await;
        }
    }

    async fn request(&self, op: Op) -> Result<Outcome, Errno> {
        self.mount.kernel.request(PID, op).await
    }

    /// Locks a byte, and unlocks it a while later. Returns `false` if the descriptor has become unusable.
    async fn hold_once(&self, handle: Handle) -> anyhow::Result<bool> {
        let (ino, owner, byte) = (Ino::ROOT, self.owner, self.dice.below(BYTES));
        let range = LockRange { start: byte, last: byte, exclusive: self.dice.percent(70) };
        let lock = || {
            self.request(Op::SetLock {
                ino,
                lock: Lock { owner, handle: handle.0, pid: PID, range },
                waits: false,
            })
        };
        let (mount, asked) = (self.mount.number, Instant::now());
        let at = {
            let mut holds = self.world.holds.lock();
            holds.push(Hold { mount, range, asked, granted: None, ended: None, is_taken: false });
            holds.len() - 1
        };
        let mut result = lock().await;
        if result == Err(Errno::EAGAIN) {
            self.check_refusal(at)?;
            return Ok(true);
        }
        if result.is_ok() {
            self.check_grant(at)?;
            self.dice.delay(40, 2_000).await;
            let is_taken = self.world.holds.lock()[at].is_taken;
            // Locking a range again changes nothing.
            result = lock().await;
            ensure!(
                result.is_err() || !is_taken,
                "{} has kept {range:?} although another owner took it",
                self.mount
            );
        }
        if let Err(errno) = result {
            let was_fenced = self.world.fences().iter().any(|fence| fence.mount == mount);
            ensure!(errno == Errno::EIO && was_fenced, "a lock on {} failed with {errno:?}", self.mount);
            self.world.saw("lost locks");
        }
        self.world.holds.lock()[at].granted = None;
        let unlocked = self.request(Op::Unlock { ino, owner, start: 0, last: LockRange::LAST }).await;
        ensure!(unlocked.is_ok(), "an unlock on {} failed with {unlocked:?}", self.mount);
        self.world.holds.lock()[at].ended = Some(Instant::now());
        Ok(result.is_ok())
    }

    fn check_grant(&self, at: usize) -> anyhow::Result<()> {
        let (fences, mut holds) = (self.world.fences(), self.world.holds.lock());
        let own = holds[at];
        let may_be_lost = |hold: &Hold| {
            fences
                .iter()
                .any(|fence| fence.mount == hold.mount && fence.until.is_none_or(|until| hold.asked <= until))
        };
        for other in
            holds.iter_mut().filter(|other| other.granted.is_some() && other.range.excludes(&own.range))
        {
            let since = self.time(other.asked);
            ensure!(
                may_be_lost(other) || may_be_lost(&own),
                "two owners have {:?}: one on {}, and one on node {} since {since:?}",
                own.range,
                self.mount,
                other.mount,
            );
            other.is_taken |= other.granted.is_some_and(|granted| granted < own.asked);
        }
        holds[at].granted = Some(Instant::now());
        Ok(())
    }

    fn check_refusal(&self, at: usize) -> anyhow::Result<()> {
        let mut holds = self.world.holds.lock();
        let own = holds[at];
        // A request that was refused has had no lock.
        holds[at].ended = Some(self.world.began);
        let is_reason = |other: &Hold| {
            other.range.excludes(&own.range) && other.ended.is_none_or(|ended| own.asked <= ended)
        };
        ensure!(
            holds.iter().any(is_reason),
            "{} was refused a free lock at {:?}",
            self.mount,
            self.time(own.asked)
        );
        self.world.saw("refused locks");
        Ok(())
    }

    fn time(&self, at: Instant) -> Duration {
        at - self.world.began
    }
}
