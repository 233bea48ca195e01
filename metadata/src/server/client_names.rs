//! The names of client nodes, kept in records for the next leader.
//!
//! Sessions have only a hash of their node's name, and a leader learns the name from the node's calls. Without these records it
//! could not name a node that failed before its election, which is when the name is needed most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use identity::{Name, Role};
use meta_client::{CallError, MetaService};
use namespace::{Answer, Command, Envelope, PlacementAnswer, PlacementChange, PlacementQuery, Query, Reply};
use parking_lot::Mutex;
use placement::Driver;
use remote::{Nodes, node_number};
use types::Feature;

/// What the key of a record begins with. The node's name follows.
const PREFIX: &str = "client/";

/// How often new clients are looked for.
const PERIOD: Duration = Duration::from_secs(1);

/// The record of a node is deleted when the node has been silent for this long.
const KEPT: Duration = Duration::from_secs(3600);

/// The recorded names, by node number.
pub(super) struct ClientNames {
    /// Any name of this cluster.
    own: Name,
    recorded: Mutex<BTreeMap<u64, String>>,
}

impl ClientNames {
    pub(super) fn new(own: Name) -> Arc<ClientNames> {
        Arc::new(ClientNames { own, recorded: Mutex::default() })
    }

    pub(super) fn name_of(&self, node: u64) -> Option<String> {
        self.recorded.lock().get(&node).cloned()
    }

    /// Reads the records, and keeps them current until it is dropped.
    pub(super) async fn keep(
        &self,
        service: &dyn MetaService,
        driver: &Driver,
        nodes: &Nodes,
        clock: &dyn Clock,
    ) {
        while self.load(service).await.is_err() {
            clock.sleep(PERIOD).await;
        }
        loop {
            if driver.has(Feature::NodeRecords) {
                let live = nodes.clients_below(u32::MAX);
                if let Err(error) = self.update(service, live, |node| nodes.silent(node) >= KEPT).await {
                    tracing::debug!(%error, "cannot record the names of clients; retrying");
                }
            }
            clock.sleep(PERIOD).await;
        }
    }

    async fn load(&self, service: &dyn MetaService) -> Result<(), CallError> {
        if let Answer::Placement(PlacementAnswer::Records(records)) =
            service.read(Query::Placement(PlacementQuery::Records)).await?
        {
            let names = records.iter().filter_map(|(key, _)| str::from_utf8(key).ok()?.strip_prefix(PREFIX));
            self.recorded.lock().extend(names.map(|name| (self.number_of(name), name.to_owned())));
        }
        Ok(())
    }

    async fn update(
        &self,
        service: &dyn MetaService,
        live: Vec<String>,
        is_gone: impl Fn(u64) -> bool,
    ) -> Result<(), CallError> {
        let (new, gone): (Vec<String>, Vec<String>) = {
            let recorded = self.recorded.lock();
            let known: BTreeSet<&String> = recorded.values().collect();
            let gone = recorded.iter().filter(|(node, _)| is_gone(**node)).map(|(_, name)| name.clone());
            (live.into_iter().filter(|name| !known.contains(name)).collect(), gone.collect())
        };
        for name in new {
            if put(service, &name, Some(b"{}".to_vec())).await? {
                self.recorded.lock().insert(self.number_of(&name), name);
            }
        }
        for name in gone {
            if put(service, &name, None).await? {
                self.recorded.lock().remove(&self.number_of(&name));
            }
        }
        Ok(())
    }

    /// The number of the client on this node. A replicator there has another.
    pub(super) fn number_of(&self, node: &str) -> u64 {
        node_number(&Name { cluster: self.own.cluster, role: Role::Client, node: node.to_owned() })
    }
}

/// Writes or deletes a node's record. Returns whether that succeeded.
async fn put(service: &dyn MetaService, name: &str, value: Option<Vec<u8>>) -> Result<bool, CallError> {
    let change = PlacementChange::PutRecord { key: format!("{PREFIX}{name}").into_bytes(), value };
    let reply = service.call(Envelope { slot: None, command: Command::Placement(change) }).await?;
    Ok(!matches!(reply, Reply::Failed(_)))
}
