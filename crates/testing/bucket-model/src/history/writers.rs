//! Other installations that use the prefix: rebuilds, copies, takeovers and restores.
//!
//! An installation that has lost the prefix is promised its blobs for one grace period. So each episode chooses the installation
//! that continues, and ends the others, well within that time. The one that continues must have lost nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bucket::Recovery;
use clock::Clock;
use namespace::{Answer, Command, MemoryRows, Query};
use placement::Ownership;
use random::Random;
use status::admin::{AdminCall, AdminRequest};
use status::bucket::BucketState;
use tokio::time::Instant;
use types::{Epoch, Nanos};
use uuid::Uuid;

use super::checks::PATIENCE;
use super::{Disk, Start, World, new_disk};
use crate::cluster::{SETTINGS, key};
use crate::metadata::Service;
use crate::objects::LATE_MAX;
use crate::verdict;

/// An episode goes back to a state of the metadata only if it is younger than this. The rest of the grace period is for late requests.
const RETURN_WITHIN: Duration = Duration::from_secs(SETTINGS.grace.as_secs() * 3 / 4);

const SECOND: Duration = Duration::from_secs(1);

impl World {
    /// Starts another installation with the same bucket.
    async fn start_other(&mut self, start: Start) -> anyhow::Result<World> {
        World::start(start, Random::new(self.random.draw()), self.objects.clone(), self.files.clone()).await
    }

    /// Stops another installation for good. Its requests may still arrive.
    fn end(&mut self, other: World) {
        self.objects.count("compactions", other.service.elect().state.lock().compactions);
        self.ended.extend(other.ended);
        self.ended.push((other.states, other.lost));
    }

    /// Leaves a refused installation running until the next episode.
    fn keep_loser(&mut self, mut loser: World) {
        self.ended.append(&mut loser.ended);
        self.ended.push((loser.states.clone(), loser.lost.clone()));
        self.objects.count("losers that run on", 1);
        self.loser = Some(Box::new(loser));
    }

    /// The loser writes and restarts now and then, while the owner has its outages and changes of the leader.
    pub(super) async fn tempt_loser(&mut self) -> anyhow::Result<()> {
        let Some(loser) = &mut self.loser else { return Ok(()) };
        ensure!(
            loser.leader.driver.offload().ownership != Ownership::Owned,
            "the loser has taken the prefix back"
        );
        match self.random.below(10) {
            0 => loser.change_leader().await,
            1 | 2 => loser.work(1).await,
            _ => Ok(()),
        }
    }

    /// Stops this installation for good, and continues as another one.
    fn become_other(&mut self, other: World) {
        let mut old = std::mem::replace(self, other);
        self.loser = old.loser.take();
        self.end(old);
    }

    fn duplicate_disk(&self) -> Disk {
        (self.disk.0, Arc::new(self.disk.1.duplicate()))
    }

    /// A recovery point from before a rebuild names a disk that was lost. Uploads of its data wait until it is given up.
    async fn give_up_lost_disks(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let Answer::Disks(disks) = self.service.ask(&Query::Disks)? else { bail!("no disks") };
            let Some(lost) = disks.iter().find(|row| !row.retired && row.disk != self.disk.0.0) else {
                return Ok(());
            };
            let request =
                AdminRequest::FailDisk { disk: Uuid::from_bytes(lost.disk), accept_data_loss: true };
            let answer = self.leader.driver.admin(AdminCall { by: "model".into(), request }).await;
            ensure!(began.elapsed() < PATIENCE, "a lost disk cannot be given up: {answer:?}");
            self.pass(SETTINGS.rpo).await?;
        }
    }

    /// The service of restored rows.
    fn restored(&self, mut rows: MemoryRows, epoch: Option<Epoch>) -> anyhow::Result<Service> {
        if epoch.is_some() {
            let skipped = namespace::skip_used_numbers(&rows, self.service.clock.now())?;
            rows.commit(&skipped.context("the clock is wrong")?);
        }
        let (service, epoch) = (Service::new(rows, self.service.clock), epoch.unwrap_or(Epoch(0)));
        service.run(None, Command::Restored { epoch, sessions: Vec::new(), keep_until: Nanos(0) })?;
        Ok(service)
    }

    /// Rebuilds from the newest root on a new disk, as the command does. `None` if there is no root yet.
    async fn rebuild(&mut self) -> anyhow::Result<Option<Start>> {
        let Some(point) = verdict::points(&self.objects.frozen()).await?.into_iter().next() else {
            return Ok(None);
        };
        let rows = verdict::rebuild(&point).await?;
        let live = verdict::live_extents(&rows)?;
        let lost = live.iter().filter(|row| row.blob.is_none()).map(|row| row.id).collect();
        let service = self.restored(rows, Some(Epoch(point.latest_generation().await?)))?;
        let place = self.random.draw();
        Ok(Some(Start { service, disk: new_disk(place), place, lost }))
    }

    /// Gives the prefix to a rebuild, and repeats the requests that fail.
    async fn hand_over(&self, to: &Start) -> anyhow::Result<()> {
        let (generation, began) = (namespace::generation(&to.service.state.lock().rows)?.0, Instant::now());
        loop {
            let taken = async {
                let (points, _) = Recovery::find(Arc::new(self.objects.clone()), &key()).await?;
                points[0].take_over(generation).await
            };
            match taken.await {
                Err(_) if began.elapsed() < PATIENCE => self.service.clock.sleep(SECOND / 4).await,
                taken => return taken.context("take the prefix over"),
            }
        }
    }

    /// Loses the disk and the metadata, and rebuilds. Requests of the old cluster may still arrive.
    pub(super) async fn lose_everything(&mut self) -> anyhow::Result<()> {
        let Some(start) = self.rebuild().await? else { return Ok(()) };
        self.service.elect();
        self.hand_over(&start).await?;
        let rebuilt = self.start_other(start).await?;
        self.become_other(rebuilt);
        self.objects.count("rebuilds", 1);
        Ok(())
    }

    /// Both installations work in turns.
    async fn work_beside(&mut self, other: &mut World, steps: u64) -> anyhow::Result<()> {
        for _ in 0..steps {
            if self.random.percent(50) { self.work(1).await? } else { other.work(1).await? }
        }
        Ok(())
    }

    /// Ends the faults, and has both installations write until one is refused.
    async fn await_refusal(&mut self, other: &mut World) -> anyhow::Result<()> {
        self.calm();
        let began = Instant::now();
        while self.state() != BucketState::Refused && other.state() != BucketState::Refused {
            ensure!(began.elapsed() < 10 * SETTINGS.rpo, "two installations use the prefix");
            self.check_names()?;
            self.work(1).await?;
            other.work(1).await?;
        }
        Ok(())
    }

    /// As [`World::await_current`]. If this installation turns out to have lost the same turn as the loser, one of them must take
    /// the prefix without an order, and the history continues as that one.
    pub(super) async fn await_winner(&mut self) -> anyhow::Result<()> {
        let refusal = async {
            while self.state() != BucketState::Refused {
                self.service.clock.sleep(SECOND / 10).await;
            }
        };
        tokio::select! {
            biased;
            current = self.await_current() => return current,
            () = refusal, if self.loser.is_some() => {}
        }
        let points = verdict::points(&self.objects.frozen()).await?;
        let latest = points.first().context("there is no root")?.latest_generation().await?;
        let own = verdict::look_up(&self.rows(), namespace::bucket_counters())?.generation;
        ensure!(latest == own, "the loser has taken the prefix from a running owner");

        let (mut other, began) = (*self.loser.take().context("there is no loser")?, Instant::now());
        let owns = |world: &World| world.leader.driver.offload().ownership == Ownership::Owned;
        while owns(self) == owns(&other) {
            ensure!(began.elapsed() < PATIENCE, "both installations have lost, and neither continues");
            self.pass(SECOND).await?;
        }
        if owns(&other) {
            std::mem::swap(self, &mut other);
        }
        self.objects.count("turns that both have lost", 1);
        self.keep_loser(other);
        self.await_current().await
    }

    /// Waits until this installation owns the prefix, and orders a takeover whenever it is refused.
    async fn insist(&mut self) -> anyhow::Result<()> {
        self.calm();
        // A late request of the other installation may take the prefix away again.
        for _ in 0..2 * SETTINGS.rpo.as_secs() + LATE_MAX / 1_000 {
            if self.state() == BucketState::Refused && self.leader.sync.take_over().is_ok() {
                self.objects.count("ordered takeovers", 1);
            }
            self.work(1).await?;
            self.pass(SECOND / 2).await?;
        }
        Ok(())
    }

    /// Starts a copy of the data directory, or a clone of the machine, at once or later.
    pub(super) async fn start_copy(&mut self, variant: u64) -> anyhow::Result<()> {
        let faults = self.objects.0.lock().fault_percent;
        let is_settled = variant == 0 || self.random.percent(50);
        if is_settled {
            self.await_current().await?;
            self.pass(SETTINGS.rpo * 2).await?;
            self.objects.0.lock().fault_percent = faults;
        }
        let place = if variant % 2 == 1 { self.place } else { self.random.draw() };
        let (service, disk, lost) = (self.service.duplicate(), self.duplicate_disk(), self.lost.clone());
        if variant == 2 && self.random.percent(50) {
            // The directory was moved. It needs no order, although it is in another place.
            self.service.elect();
            let moved = self.start_other(Start { service, disk, place, lost }).await?;
            self.become_other(moved);
            return Ok(());
        }
        let (copied, head_start, beside) =
            (Instant::now(), self.random.pick(&[0, 0, 6]), self.random.below(12));
        self.work(head_start).await?;
        let mut copy = self.start_other(Start { service, disk, place, lost }).await?;
        let started = Instant::now();
        self.objects.count("copies", 1);
        self.work_beside(&mut copy, beside).await?;
        self.await_refusal(&mut copy).await?;

        let is_refused = self.state() == BucketState::Refused;
        let can_tell = place != self.place && is_settled && faults == Some(0);
        ensure!(
            !(is_refused && can_tell),
            "a copy in another place has taken the prefix from the running original"
        );
        if variant < 2 && is_refused != (copy.state() == BucketState::Refused) {
            // The winner needs no order.
            if is_refused {
                std::mem::swap(self, &mut copy);
            }
            self.keep_loser(copy);
            return self.check().await;
        }
        let keeps_copy = match self.random.percent(30) {
            _ if is_refused && started.elapsed() > RETURN_WITHIN => true,
            true if !is_refused => copied.elapsed() < RETURN_WITHIN,
            keeps_copy => keeps_copy,
        };
        if keeps_copy {
            self.become_other(copy)
        } else {
            self.end(copy)
        }
        self.check().await?;
        self.insist().await
    }

    /// Rebuilds beside the running installation, which must yield. It may then take the prefix back.
    pub(super) async fn rebuild_beside(&mut self, variant: u64) -> anyhow::Result<()> {
        // The command reads a recent root, and takes the prefix within seconds.
        self.objects.0.lock().away_until = Instant::now();
        let Some(start) = self.rebuild().await? else { return Ok(()) };
        let began = Instant::now();
        self.hand_over(&start).await?;
        let (mut rebuilt, beside) = (self.start_other(start).await?, self.random.below(20));
        self.objects.count("takeovers", 1);
        self.work_beside(&mut rebuilt, beside).await?;
        self.await_refusal(&mut rebuilt).await?;
        if rebuilt.state() == BucketState::Refused {
            // A turn that was under way has overwritten the takeover, so the rebuild is the one that must yield.
            ensure!(self.state() != BucketState::Refused, "both installations are refused");
            self.objects.count("takeovers that lost a race", 1);
            self.keep_loser(rebuilt);
            return self.check().await;
        }
        if variant == 3 {
            let original = std::mem::replace(self, rebuilt);
            self.keep_loser(original);
            return self.check().await;
        }
        if began.elapsed() > RETURN_WITHIN {
            self.become_other(rebuilt);
            return self.check().await;
        }
        self.objects.count("undone takeovers", 1);
        if variant == 1 {
            // The rebuilt installation is left running, and must yield in its turn.
            rebuilt.await_current().await?;
            if began.elapsed() > RETURN_WITHIN {
                self.become_other(rebuilt);
                return Ok(());
            }
            self.insist().await?;
            rebuilt.work(4).await?;
            rebuilt.fill(0).await?;
            self.pass(2 * SETTINGS.rpo).await?;
            ensure!(rebuilt.state() == BucketState::Refused, "the rebuild has kept the prefix");
            self.keep_loser(rebuilt);
            return self.check().await;
        }
        self.end(rebuilt);
        self.check().await?;
        self.insist().await
    }

    /// Restores a backup of the metadata. Often the wrong one is restored and started first, which leaves the disk as it was, so
    /// that both restores get the same generation.
    pub(super) async fn restore_backups(&mut self, variant: u64) -> anyhow::Result<()> {
        let mut backups = Vec::new();
        for _ in 0..2 {
            backups.push((self.rows(), self.lost.clone()));
            let steps = self.random.below(7);
            self.work(steps).await?;
        }
        if self.random.percent(50) {
            backups.reverse();
        }
        if variant == 3
            && let Some(point) = verdict::points(&self.objects.frozen()).await?.into_iter().next()
            && point.root().cut >> 32
                == verdict::look_up(&self.rows(), namespace::bucket_counters())?.cut() >> 32
        {
            // The recovery point serves as the backup.
            backups[1] = (verdict::rebuild(&point.with_disks()).await?, self.lost.clone());
        }
        let alive: BTreeSet<_> = verdict::live_extents(&self.rows())?.iter().map(|row| row.id).collect();
        let (disk, is_twice) = (self.disk.clone(), variant < 2 || self.random.percent(30));
        if variant == 0 {
            self.calm();
        }
        self.service.elect();
        let first_place = self.place;
        let (scratch, is_elsewhere) = (self.duplicate_disk(), variant > 0 && self.random.percent(30));
        for ((rows, mut lost), disk) in backups.into_iter().zip([scratch, disk]).skip(usize::from(!is_twice))
        {
            // The disk has dropped what was deleted since the backup.
            let live = verdict::live_extents(&rows)?;
            lost.extend(
                live.iter().filter(|row| row.blob.is_none() && !alive.contains(&row.id)).map(|row| row.id),
            );
            let place = if is_elsewhere { self.random.draw() } else { self.place };
            let start = Start { service: self.restored(rows, None)?, disk, place, lost };
            let restored = self.start_other(start).await?;
            self.become_other(restored);
            self.give_up_lost_disks().await?;
            let steps = self.random.below(12) + if variant == 0 { 12 } else { 0 };
            self.work(steps).await?;
        }
        self.objects.count("restores", 1 + u64::from(is_twice));
        // A second restore may be refused if the first ran in another place, or if its PUTs arrive late. An order must then help.
        if self.place != first_place || is_twice && variant > 0 {
            self.insist().await?;
        }
        self.check().await
    }
}
