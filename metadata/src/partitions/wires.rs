//! The main leader's connections to the leaders of the other partitions, each among the servers of its own partition.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use identity::Credentials;
use meta_client::WireFuture;
use namespace::PARTITIONS_MAX;
use remote::{PartitionCall, PartitionLinks};
use rpc::{BoxFuture, CallError};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::table::Table;
use crate::Replica;

pub(super) struct Wires {
    who: Arc<Credentials>,
    /// An address at which this process reaches itself.
    own: SocketAddr,
    runtime: Handle,
    addresses: [watch::Sender<Vec<String>>; PARTITIONS_MAX as usize],
    /// Made on first use, because each keeps resolving its names.
    links: [OnceLock<Arc<PartitionLinks>>; PARTITIONS_MAX as usize],
}

impl Wires {
    /// Requires a tokio runtime, which runs the calls.
    pub(super) fn new(who: Arc<Credentials>, own: SocketAddr) -> Wires {
        Wires {
            who,
            own,
            runtime: Handle::current(),
            addresses: Default::default(),
            links: Default::default(),
        }
    }

    /// Takes in the members of partition 0 and the table. A member that has no address is this process.
    pub(super) fn update(&self, main: &Replica, table: &Table) {
        let members = main.replicas().0.nodes.into_values();
        let first_set: Vec<String> =
            members.map(|address| if address.is_empty() { self.own.to_string() } else { address }).collect();
        for (partition, known) in (0..).zip(&self.addresses) {
            let now = table.servers_of(partition, &first_set);
            known.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        }
    }

    /// See [`PartitionLinks::ask`].
    pub(super) fn ask(&self, call: PartitionCall) -> WireFuture {
        self.links(call.partition).ask(call)
    }

    /// See [`PartitionLinks::ask_within`].
    pub(super) fn ask_within(
        &self,
        call: PartitionCall,
        timeout: Duration,
    ) -> BoxFuture<Result<Vec<u8>, CallError>> {
        self.links(call.partition).ask_within(call, timeout)
    }

    fn links(&self, partition: u8) -> &PartitionLinks {
        self.links[usize::from(partition)].get_or_init(|| {
            let _entered = self.runtime.enter();
            let places = remote::changing_places(self.addresses[usize::from(partition)].subscribe());
            PartitionLinks::new(places, Arc::clone(&self.who))
        })
    }
}
