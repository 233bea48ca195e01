//! Where the partitions other than 0 are, and the calls to their servers.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use identity::Credentials;
use parking_lot::Mutex;
use remote::{Channel, PartitionCall, Replicas, ServerCall};
use rpc::{BoxFuture, CallError, Limits};

use super::volumes::{self, Cache};
use super::{PATIENCE, Source, Unread};
use crate::Replica;
use crate::running::Running;

/// The timeout of a first call to one server, which may wait for its replica.
const TIMEOUT: Duration = PATIENCE.saturating_add(Duration::from_secs(1));

/// Sends a call to an address, once.
pub(super) type Transport =
    Box<dyn Fn(&str, PartitionCall, Duration) -> BoxFuture<Result<Vec<u8>, CallError>> + Send + Sync>;

/// What a replica of partition 0 knows about the others.
#[derive(Default)]
pub(crate) struct Sources {
    network: OnceLock<Network>,
    places: Mutex<BTreeMap<u8, Place>>,
    is_spread: AtomicBool,
    pub(super) cache: Cache,
}

struct Network {
    transport: Transport,
    /// The address of this process.
    own: String,
    /// All partitions count as remote.
    is_forced: bool,
}

#[derive(Clone, Default)]
struct Place {
    set: u8,
    /// Empty while it lives on the servers of partition 0.
    addresses: Vec<String>,
    /// The server that has answered last. After a failure of all, one that has at least refused.
    preferred: Option<String>,
    /// None of the servers could be reached at the last attempt.
    is_silent: bool,
}

impl Sources {
    /// Connects to the other servers on demand, and keeps the cache of their volumes until `main` is dropped. `own` is the address
    /// of this process. With `is_forced`, even local replicas are read over the network.
    pub(crate) fn start(&self, main: &Arc<Replica>, who: &Arc<Credentials>, own: &str, is_forced: bool) {
        let links = Replicas::new(Arc::clone(who), Limits::default());
        self.connect(
            Box::new(move |address, call, timeout| links.fetch(address, call, timeout)),
            own,
            is_forced,
        );
        tokio::spawn(volumes::keep_cache(Arc::downgrade(main)));
    }

    pub(super) fn connect(&self, transport: Transport, own: &str, is_forced: bool) {
        let is_forced = is_forced && !own.is_empty();
        self.network.get_or_init(|| Network { transport, own: own.to_owned(), is_forced });
    }

    /// Notes the set of a partition. `addresses` are the servers of that set and of its target, or none if the partition stays on
    /// set 0.
    pub(crate) fn place(&self, partition: u8, set: u8, addresses: Vec<String>) {
        self.is_spread.fetch_or(!addresses.is_empty(), Ordering::Relaxed);
        let mut places = self.places.lock();
        let place = places.entry(partition).or_default();
        (place.set, place.addresses) = (set, addresses);
    }

    /// Notes that the cluster has only set 0.
    pub(crate) fn end_spread(&self) {
        self.is_spread.store(false, Ordering::Relaxed);
    }

    /// Whether any partition has been remote since the cluster last had only set 0. So it does not change with each move.
    pub(crate) fn is_spread(&self) -> bool {
        self.is_forced() || self.is_spread.load(Ordering::Relaxed)
    }

    fn is_forced(&self) -> bool {
        self.network.get().is_some_and(|network| network.is_forced)
    }

    /// The set that a partition lives on.
    pub(crate) fn set_of(&self, partition: u8) -> u8 {
        self.places.lock().get(&partition).map_or(0, |place| place.set)
    }

    pub(super) fn is_remote(&self, partition: u8) -> bool {
        self.is_forced()
            || self.places.lock().get(&partition).is_some_and(|place| !place.addresses.is_empty())
    }

    /// Whether a read would only wait for its timeouts.
    pub(super) fn is_silent(&self, partition: u8) -> bool {
        self.places.lock().get(&partition).is_some_and(|place| place.is_silent)
    }
}

impl Running {
    /// One of the other partitions. Call it on partition 0.
    pub(crate) fn source(&self, partition: u8) -> Source {
        let sources = Arc::clone(&self.sources);
        let is_remote = sources.is_remote(partition);
        let local = self.siblings.filled(partition).filter(|_| !is_remote);
        let mut addresses =
            sources.places.lock().get(&partition).map(|place| place.addresses.clone()).unwrap_or_default();
        if let Some(network) = sources.network.get().filter(|_| addresses.is_empty()) {
            let members = self.partition.replicas().1.into_iter().map(|member| member.address);
            addresses.extend(
                members.map(|address| if address.is_empty() { network.own.clone() } else { address }),
            );
            addresses.retain(|address| !address.is_empty());
        }
        let generation = namespace::generation(&self.partition.view()).map_or(0, |epoch| u64::from(epoch.0));
        Source { is_remote, local, servers: Servers { sources, partition, generation, addresses } }
    }
}

/// The servers of one partition.
#[derive(Clone)]
pub(super) struct Servers {
    pub(super) sources: Arc<Sources>,
    pub(super) partition: u8,
    generation: u64,
    pub(super) addresses: Vec<String>,
}

impl Servers {
    pub(super) fn send(
        &self,
        address: &str,
        call: ServerCall,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<Result<Vec<u8>, CallError>> {
        let channel = Channel::Server { call, generation: self.generation };
        match self.sources.network.get() {
            Some(network) => (network.transport)(
                address,
                PartitionCall { partition: self.partition, channel, body },
                timeout,
            ),
            None => Box::pin(std::future::ready(Err(CallError::NotSent))),
        }
    }

    /// Tries the servers in turn. Returns the first answer, with its address.
    pub(super) async fn ask_any(&self, call: ServerCall, body: &[u8]) -> Result<(String, Vec<u8>), Unread> {
        let preferred =
            self.sources.places.lock().get(&self.partition).and_then(|place| place.preferred.clone());
        let mut addresses = self.addresses.clone();
        addresses.sort_by_key(|address| Some(address) != preferred.as_ref());
        let (mut unread, mut heard) = (self.unread("this server has no working replica of it"), None);
        for address in addresses {
            match self.send(&address, call, body.to_vec(), TIMEOUT).await {
                Ok(answer) => {
                    self.note(Some(address.clone()));
                    return Ok((address, answer));
                }
                Err(error @ CallError::Refused(_)) => {
                    (unread, heard) = (self.failed(&address, &error), Some(address))
                }
                // A refusal says more.
                Err(error) if heard.is_none() => unread = self.failed(&address, &error),
                Err(_) => {}
            }
        }
        self.note(heard);
        Err(unread)
    }

    fn note(&self, heard: Option<String>) {
        let mut places = self.sources.places.lock();
        let place = places.entry(self.partition).or_default();
        (place.is_silent, place.preferred) = (heard.is_none(), heard);
    }

    pub(super) fn failed(&self, address: &str, error: &CallError) -> Unread {
        match error {
            CallError::Refused(refused) => {
                self.unread(format_args!("{address} refuses, because {}", refused.why))
            }
            _ => self.unread(format_args!("{address} does not answer")),
        }
    }

    pub(super) fn unread(&self, why: impl Display) -> Unread {
        Unread { partition: self.partition, why: why.to_string() }
    }
}
