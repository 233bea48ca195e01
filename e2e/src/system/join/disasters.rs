//! The manual's last resorts in a cluster that uses tokens: a lost quorum, a stolen CA, and a rebuild from the bucket.

use std::net::TcpListener;
use std::path::Path;

use anyhow::ensure;

use super::{INIT, JOIN, Site, items};
use crate::harness::machines::TEST_DIR;
use crate::harness::s3::S3;
use crate::system::{Run, Tally};

/// Three replicas, an agent and a client.
const MEMBERS: usize = 5;

const ALL_ROLES: &str = "--role metadata,agent,operator";

const READ: &str = "seq 100000 | cmp /mnt/shared/file";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("disasters")?;
    tally.test("join", "last-resorts", || {
        let mut cluster = Cluster::new(&dir)?;
        cluster.lose_quorum()?;
        cluster.replace_stolen_ca()?;
        cluster.rebuild()
    });
    Ok(())
}

/// Three machines with a replica each. The second also runs the agent and the client.
struct Cluster {
    site: Site,
    agent_flags: String,
    replica_flags: String,
    _bucket: S3,
}

impl Cluster {
    /// Starts the cluster, and writes the file that [`READ`] verifies to a mirrored volume.
    fn new(dir: &Path) -> anyhow::Result<Cluster> {
        let site = Site::new(dir, 3)?;
        let listener = site.on(1).in_network(|| Ok(TcpListener::bind("10.0.0.1:9000")?))?;
        let bucket = S3::serve(&dir.join("s3"), listener, false)?;
        let (store, key) = bucket.flags()?;
        let on_machines = |flags: String| flags.replace(&*dir.to_string_lossy(), TEST_DIR);
        let agent_flags = on_machines(store.join(" "));
        let replica_flags = format!("{agent_flags} {}", on_machines(key));
        let mut cluster = Cluster { site, agent_flags, replica_flags, _bucket: bucket };
        cluster.start_all()?;
        cluster.on_leader("policy set shared --tier mirror")?;
        cluster.site.on(2).run("seq 100000 > /mnt/shared/file; sync /mnt/shared/file")?;
        Ok(cluster)
    }

    fn lose_quorum(&mut self) -> anyhow::Result<()> {
        let ca = self.site.settled(MEMBERS)?;
        self.recover_first_replica()?;
        self.start_replicas()?;
        let stopped = self.site.stop(2, "client");
        ensure!(
            stopped.is_err_and(|error| format!("{error:#}").contains("the session was fenced")),
            "the mount has survived the recovery"
        );
        self.site.start(2, "client", "")?;
        self.site.on(2).run(READ)?;
        ensure!(self.site.settled(MEMBERS)? == ca, "the recovery has changed the CA");
        Ok(())
    }

    fn replace_stolen_ca(&mut self) -> anyhow::Result<()> {
        let stolen = self.site.settled(MEMBERS)?;
        self.stop_data_path()?;
        self.recover_first_replica()?;
        self.site.on(1).run("rm -r /var/lib/metadata/membership")?;
        self.start_all()?;
        self.site.on(2).run(READ)?;
        ensure!(self.site.settled(MEMBERS)? != stolen, "the stolen CA is still trusted");
        Ok(())
    }

    fn rebuild(&mut self) -> anyhow::Result<()> {
        let leader = self.site.leader_of_three()?;
        self.site.until_on(leader, "status", "had a recovery point", |status| {
            let bucket = &status["bucket"];
            bucket["recovery_point_age_seconds"] == 0 && items(&bucket["syncing"]).count() == 0
        })?;
        self.stop_data_path()?;
        for node in 1..=3 {
            self.site.stop(node, "metadata")?;
            self.site.on(node).run("rm -rf /var/lib/{metadata,agent,client}")?;
        }
        self.site.admin(&format!("rebuild {}", self.replica_flags))?;
        self.start_all()?;
        self.site.on(2).run(READ)?;
        self.on_leader("fsck")
    }

    fn recover_first_replica(&mut self) -> anyhow::Result<()> {
        (1..=3).rev().try_for_each(|node| self.site.stop(node, "metadata"))?;
        self.site.admin("metadata recover --give-up-others")?;
        (2..=3).try_for_each(|node| self.site.on(node).run("rm -r /var/lib/metadata").map(drop))
    }

    fn start_replicas(&mut self) -> anyhow::Result<()> {
        let flags = format!("{} --rpo-seconds 4", self.replica_flags);
        self.site.start(1, "metadata", &format!("{INIT} {flags}"))?;
        self.site.token(ALL_ROLES)?;
        (2..=3).try_for_each(|node| self.site.start(node, "metadata", &format!("{JOIN} {flags}")))?;
        self.site.leader_of_three().map(drop)
    }

    fn start_all(&mut self) -> anyhow::Result<()> {
        self.start_replicas()?;
        self.site.start(2, "agent", &format!("{JOIN} {}", self.agent_flags))?;
        self.site.start(2, "client", JOIN)
    }

    fn stop_data_path(&mut self) -> anyhow::Result<()> {
        ["client", "agent"].into_iter().try_for_each(|role| self.site.stop(2, role))
    }

    fn on_leader(&self, words: &str) -> anyhow::Result<()> {
        self.site.admin_on(self.site.leader_of_three()?, words).map(drop)
    }
}
