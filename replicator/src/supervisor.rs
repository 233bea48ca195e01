//! Reports to the metadata leader, and starts and stops links and workers to match its answer.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use extents::Placement;
use identity::ForeignTrust;
use message_kinds::REPLICATOR;
use one_way::Site;
use rpc::RetryPolicy;
use sites::protocol::{Assignment, CheckIn, Task};
use status::replication::{SiteIdentity, SiteSpec};
use types::Feature;

use crate::peer::Peer;
use crate::port::{Port, Routes};
use crate::worker::Worker;
use crate::{Spawned, wire};

/// The time between two check-ins, and after one that has failed.
const INTERVAL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(5);

pub(crate) struct Supervisor {
    site: Site,
    placement: Arc<dyn Placement>,
    port: Arc<Port>,
    listener: TcpListener,
    /// The server, with the sites that it accepts.
    server: Option<(Vec<SiteIdentity>, Spawned)>,
    peers: BTreeMap<String, (Arc<Peer>, Spawned)>,
    /// By the ID of the record.
    workers: BTreeMap<u64, (Arc<Worker>, Spawned)>,
}

impl Supervisor {
    pub(crate) fn new(
        site: Site,
        placement: Arc<dyn Placement>,
        port: Arc<Port>,
        listener: TcpListener,
    ) -> Supervisor {
        Supervisor {
            site,
            placement,
            port,
            listener,
            server: None,
            peers: BTreeMap::new(),
            workers: BTreeMap::new(),
        }
    }

    /// Never returns.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(error) = self.check_in().await {
                tracing::warn!(error = format!("{error:#}"), "cannot update the settings; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    pub(crate) async fn check_in(&mut self) -> anyhow::Result<()> {
        let report = CheckIn {
            address: self.listener.local_addr()?.to_string(),
            links: self.peers.iter().map(|(name, (peer, _))| (name.clone(), peer.report())).collect(),
            progress: self.workers.iter().map(|(id, (worker, _))| (*id, worker.progress())).collect(),
        };
        let call = wire::message(REPLICATOR, serde_json::to_vec(&report)?);
        let answer = self.port.metadata.call(call, RetryPolicy::UntilAnswered).await;
        let answer = answer.context("cannot check in with the metadata leader")?;
        let Assignment { standby_for, sites, tasks, feature_level } = serde_json::from_slice(&answer.head)?;
        self.connect(&sites)?;
        self.assign(&tasks);
        let peers = self.peers.values().map(|(peer, _)| Arc::clone(peer)).collect();
        let route = |Task { record, .. }| {
            let worker = self.workers.get(&record.id).map(|(worker, _)| Arc::clone(worker));
            (record.spec.name.clone(), (record, worker))
        };
        self.port.routes.send_replace(Routes {
            standby_for,
            runs_backups: Feature::VolumeBackups.is_in(feature_level),
            peers,
            replications: tasks.into_iter().map(route).collect(),
        });
        self.accept(sites.into_iter().map(|site| site.identity).collect())
    }

    /// Replaces the server when trust changes, which ends the connections of a CA that is no longer trusted.
    fn accept(&mut self, sites: Vec<SiteIdentity>) -> anyhow::Result<()> {
        if self.server.as_ref().is_none_or(|(trusted, _)| *trusted != sites) {
            let trust = ForeignTrust::new(sites.iter().map(|site| (site.cluster, site.ca_bundle.as_str())))?;
            let listener = tokio::net::TcpListener::from_std(self.listener.try_clone()?)?;
            let server =
                rpc::serve(listener, self.port.who.for_sites(trust), wire::limits(), self.port.clone());
            self.server = Some((sites, Spawned::new(server)));
        }
        Ok(())
    }

    fn connect(&mut self, sites: &[SiteSpec]) -> anyhow::Result<()> {
        self.peers.retain(|name, (peer, _)| {
            sites.iter().any(|site| site.name == *name && site.identity == peer.identity)
        });
        for site in sites {
            if !self.peers.contains_key(&site.name) {
                let peer = Peer::new(site, &self.port.who)?;
                self.peers.insert(site.name.clone(), (Arc::clone(&peer), Spawned::new(peer.keep_contact())));
            }
            self.peers[&site.name].0.set_limit(site.bandwidth_limit);
        }
        Ok(())
    }

    fn assign(&mut self, tasks: &[Task]) {
        let mut before = std::mem::take(&mut self.workers);
        let mut ended = Vec::new();
        for task in tasks.iter().filter(|task| !task.record.spec.paused) {
            let Some((peer, _)) = self.peers.get(&task.record.spec.site) else { continue };
            let running = match before.remove(&task.record.id) {
                Some(running) if running.0.fits(peer) => running,
                outdated => {
                    ended.extend(outdated);
                    let worker =
                        Worker::new(self.site.clone(), Arc::clone(&self.placement), Arc::clone(peer), task);
                    (Arc::clone(&worker), Spawned::new(worker.run()))
                }
            };
            running.0.update(task);
            self.workers.insert(task.record.id, running);
        }
        for (worker, rounds) in ended.into_iter().chain(before.into_values()) {
            drop(rounds);
            tokio::spawn(async move { worker.close().await });
        }
    }
}
