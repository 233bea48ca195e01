//! Replicas catch up under steady syncs, with as few transfers of all rows as possible.

use std::time::Duration;

use anyhow::ensure;

use super::STAGE;
use super::client::Client;
use super::cluster::{Cluster, POLL, SMALL, Shape};
use super::load::{Load, Syncs};
use super::rows::Synthetic;
use crate::harness::loopback::Daemon;
use crate::harness::wait::pausing;
use crate::system::{Run, Tally};

/// A sync of this size puts its data into the log, because it does not consist of whole blocks.
const SYNC_BYTES: u64 = (64 << 10) + 1;
const SYNC_INTERVAL: Duration = Duration::from_millis(10);

/// The gate shrinks the log.
const SHORT_LOG: &str = "raft_log_bytes=16777216,segment_bytes=1048576";

/// A replica is current if it applies within this time what the leader has applied.
const CURRENT_WITHIN: Duration = Duration::from_secs(1);

/// A replica that needs more transfers than this would never catch up.
const TRANSFERS_MAX: usize = 3;

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let map_rows = run.size(100_000, 1_500_000, 8_000_000);
    let data = Synthetic { map_rows, ..Synthetic::default() };
    let mut shape = Shape { replicas: 3, tuning: run.size(SHORT_LOG, "", ""), ..Shape::with(data) };
    shape.patience *= run.count(1, 10);
    let cluster = Cluster::start(run.scratch("replicas")?, shape)?;
    let client = Client::mount(&cluster, SMALL, &[])?;
    let load = Syncs::new(&client.mount.join("log"), SYNC_BYTES as usize, SYNC_INTERVAL)?.spawn();
    let log_bytes = cluster.replicas[0].counter("holdfast_raft_log_size_bytes")?;
    println!("{STAGE}: {map_rows} rows, and a log of {log_bytes} bytes");
    let mut rig = Rig { load, client, cluster, log_bytes };
    tally.test(STAGE, "a replica that missed a whole log catches up without a transfer", || rig.returns());
    tally.test(STAGE, "a blank replica joins with one transfer", || rig.joins());
    rig.load.stop()?;
    rig.client.unmount()
}

struct Rig {
    load: Load,
    client: Client,
    cluster: Cluster,
    log_bytes: u64,
}

impl Rig {
    fn returns(&mut self) -> anyhow::Result<()> {
        let away = self.stop_follower()?;
        let missed = self.wait_for_log(self.log_bytes + self.log_bytes / 8);
        let transfers = self.restart(away)?;
        println!("{STAGE}: transfers for a replica that missed {} bytes: {transfers}", missed?);
        ensure!(transfers == 0, "it has received all rows {transfers} times");
        Ok(())
    }

    fn joins(&mut self) -> anyhow::Result<()> {
        let blank = self.stop_follower()?;
        std::fs::remove_dir_all(self.cluster.data(blank))?;
        let before = transfers(&self.cluster.replicas[blank]);
        self.restart(blank)?;
        self.wait_for_log(self.log_bytes / 2)?;
        let transfers = self.wait_until_current(blank, before)?;
        println!("{STAGE}: transfers for a blank replica: {transfers}");
        ensure!(transfers == 1, "it has received all rows {transfers} times");
        self.cluster.wait_until_current()
    }

    /// Stops the last follower, which is the one that an earlier test may have left behind.
    fn stop_follower(&mut self) -> anyhow::Result<usize> {
        let follower = if self.cluster.leader()? == 2 { 1 } else { 2 };
        self.cluster.replicas[follower].stop()?;
        Ok(follower)
    }

    /// Returns the transfers that the replica needs until it is current.
    fn restart(&mut self, replica: usize) -> anyhow::Result<usize> {
        let before = transfers(&self.cluster.replicas[replica]);
        self.cluster.replicas[replica].restart()?;
        self.wait_until_current(replica, before)
    }

    /// Waits until the load has put at least so many bytes into the log, and returns how many.
    fn wait_for_log(&mut self, bytes: u64) -> anyhow::Result<u64> {
        let logged = || anyhow::Ok(self.client.daemon.counter("holdfast_client_intents_total")? * SYNC_BYTES);
        let before = logged()?;
        POLL.until_some(self.cluster.patience, "filled the log", || {
            self.load.syncs()?;
            Ok(Some(logged()? - before).filter(|logged| *logged >= bytes))
        })
    }

    /// Waits until a replica keeps up with the running load. Returns its transfers beyond the first `before`.
    fn wait_until_current(&mut self, replica: usize, before: usize) -> anyhow::Result<usize> {
        let applied =
            |index: usize| self.cluster.replicas[index].counter("holdfast_raft_applied_entries_total");
        let (mut goal, mut syncs) = (applied(self.cluster.leader()?)?, self.load.syncs()?);
        pausing(CURRENT_WITHIN).until_some(self.cluster.patience, "caught up under the load", || {
            let is_current =
                applied(replica).is_ok_and(|applied| applied >= goal) && self.load.syncs()? > syncs;
            let received = transfers(&self.cluster.replicas[replica]) - before;
            ensure!(
                is_current || received < TRANSFERS_MAX,
                "it is still behind after {received} transfers of all rows"
            );
            (goal, syncs) = (applied(self.cluster.leader()?)?, self.load.syncs()?);
            Ok(is_current.then_some(received))
        })
    }
}

/// How often a replica has received all rows, in all its starts.
pub(super) fn transfers(replica: &Daemon) -> usize {
    replica.log().matches("received a snapshot from another replica").count()
}
