//! Simulated nodes in this process. Each has the product's agent server with one disk in memory, and the product's map client.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use daemon::stats::keep_reporting;
use extents::memory::MemoryStore;
use extents::{Group, Placement};
use identity::{Authority, Credentials, Name, Role};
use random::Random;
use remote::{AgentServer, Map, announce};
use rpc::{Limits, Link};
use store::{DiskId, FragmentStore};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::harness::machines::DEADLINE;

/// The nodes. Dropping them closes their sockets.
pub struct Nodes {
    authority: Authority,
    certs: PathBuf,
    replicas: watch::Sender<Vec<SocketAddr>>,
    disks: Vec<(DiskId, Arc<MemoryStore>)>,
    maps: Vec<Arc<Map>>,
    /// Runs the heartbeats, and all links to the leader.
    agents: Runtime,
    /// The disks' servers and the clients run apart, so that no heartbeat waits for the handshakes or maps of 500 nodes.
    servers: Runtime,
    clients: Runtime,
}

impl Nodes {
    /// No nodes yet. They will use the network of the calling thread.
    pub fn new(authority: Authority, certs: PathBuf, leader: SocketAddr) -> anyhow::Result<Nodes> {
        let runtime = |threads, niceness| {
            let yield_to_others = move || _ = rustix::process::nice(niceness);
            Builder::new_multi_thread()
                .worker_threads(threads)
                .on_thread_start(yield_to_others)
                .enable_all()
                .build()
        };
        // Real clients would apply their maps on their own processors.
        let (agents, servers, clients) = (runtime(2, 0)?, runtime(1, 0)?, runtime(1, 15)?);
        let replicas = watch::Sender::new(vec![leader]);
        Ok(Nodes {
            authority,
            certs,
            replicas,
            disks: Vec::new(),
            maps: Vec::new(),
            agents,
            servers,
            clients,
        })
    }

    pub fn add_agent(&mut self, number: usize) -> anyhow::Result<()> {
        let (who, link) = self.connect(Role::Agent, number)?;
        let mut random = Random::new(number as u64);
        let disk = DiskId((u128::from(random.draw()) << 64 | u128::from(random.draw())).to_be_bytes());
        let memory = Arc::new(MemoryStore::growing(1 << 39, 1 << 40));
        self.disks.push((disk, Arc::clone(&memory)));
        let _entered = self.servers.enter();
        let (listener, at) = daemon::startup::listen((Ipv4Addr::LOCALHOST, 0).into())?;
        let server = AgentServer::new(vec![(disk, memory)], Arc::clone(&who), Limits::default(), |_| ());
        tokio::spawn(rpc::serve(listener, Arc::clone(&who), Limits::default(), server.clone()));
        self.agents.spawn(announce(link, at, Arc::clone(&server), Vec::new()));
        self.agents.spawn(async move { keep_reporting(&server.status().uplink, &who).await });
        Ok(())
    }

    pub fn add_client(&mut self, number: usize) -> anyhow::Result<()> {
        let (who, link) = self.connect(Role::Client, number)?;
        let following = Map::follow(link, Arc::clone(&who), Limits::default());
        let map = self.clients.block_on(async { tokio::time::timeout(DEADLINE, following).await });
        let map = map.context("the leader sends no map")??;
        let uplink = map.uplink();
        self.clients.spawn(async move { keep_reporting(&uplink, &who).await });
        self.maps.push(map);
        Ok(())
    }

    /// The credentials of a new process, and its link to the leader.
    fn connect(&self, role: Role, number: usize) -> anyhow::Result<(Arc<Credentials>, Arc<Link>)> {
        let name = Name { cluster: self.authority.cluster(), role, node: format!("node-{number:03}") };
        let dir = self.certs.join(format!("{role}-{number}"));
        std::fs::create_dir_all(&dir)?;
        self.authority.issue(&name, Duration::from_secs(30 * 24 * 3600))?.save(&dir)?;
        let runtime = &self.agents;
        let _entered = runtime.enter();
        let (who, leader) = (Credentials::load(&dir)?, self.replicas.subscribe());
        let link = Link::among(leader, Role::Metadata, Arc::clone(&who), Limits::default());
        let met = runtime.block_on(tokio::time::timeout(DEADLINE, link.meet()));
        met.with_context(|| format!("{name} cannot connect"))?.map_err(anyhow::Error::msg)?;
        Ok((who, link))
    }

    /// Tells all nodes the addresses of the metadata replicas.
    pub fn set_replicas(&self, replicas: Vec<SocketAddr>) {
        self.replicas.send_replace(replicas);
    }

    /// Whether every client knows this many groups, and an address for all their disks.
    pub fn know(&self, groups: usize) -> bool {
        let mut all = self.maps.iter().map(|map| map.groups());
        all.all(|known| known.len() == groups && known.iter().all(Group::is_reachable))
    }

    /// Changes the free space of every disk by 1 MiB.
    pub fn change_free_space(&self) {
        for (_, disk) in &self.disks {
            assert!(self.agents.block_on(disk.grow()), "the disk has room to grow");
        }
    }

    /// Whether every client knows the exact free space of every disk.
    pub fn know_free_space(&self) -> bool {
        let free = self.disks[0].1.space().free;
        let is_exact = |group: &Group| {
            group.slots.iter().all(|slot| slot.store.as_ref().is_some_and(|store| store.space().free == free))
        };
        self.maps.iter().all(|map| map.groups().iter().all(is_exact))
    }
}
