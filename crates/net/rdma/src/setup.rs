//! Setting up a connection: the server's offer and listener, and the client's attempts.
//!
//! Calls that wait for a device run on tokio's blocking threads.

use std::ffi::c_uint;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::cm::{Channel, Event, Id};
use crate::memory::{Reservation, Window};
use crate::queue_pair::QueuePair;
use crate::stream::{Connection, Stream};
use crate::{Error, addresses, sys};

/// The most addresses in an offer.
pub const ADDRESSES_MAX: usize = 8;

/// The device file of the connection manager.
const MANAGER: &str = "/dev/infiniband/rdma_cm";

/// The timeout for resolving an address, and a route.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of an attempt at one address. The connection manager's own is over a minute.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// The private data of a rejection.
const REJECT_OTHER: u8 = 0;
const REJECT_NO_MEMORY: u8 = 1;

/// What a client needs to connect to a [`Listener`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// A random value that the connection request must contain.
    pub ticket: [u8; 16],
    /// Where the listener waits, best first.
    pub addresses: Vec<SocketAddr>,
}

/// Waits for one connection, on an unused port of each RDMA address. It locks memory only for the holder of its offer.
pub struct Listener {
    events: AsyncFd<Arc<Channel>>,
    ids: Vec<Id>,
    reservation: Reservation,
    offer: Offer,
}

/// Checks that this process has the libraries, a device with an IP address, and room for the buffers.
pub async fn probe(window: Window) -> Result<(), Error> {
    check_manager()?;
    Reservation::new(window)?;
    blocking(|| bind(&Channel::open()?, None).map(drop)).await
}

/// The quick check for machines without RDMA, which therefore never load the libraries.
fn check_manager() -> Result<(), Error> {
    match Path::new(MANAGER).exists() {
        true => Ok(()),
        false => Err(Error::NoDevice(format!("{MANAGER} does not exist"))),
    }
}

/// Binds to the addresses that have an RDMA device.
fn bind(channel: &Arc<Channel>, first: Option<IpAddr>) -> Result<Vec<(Id, SocketAddr)>, Error> {
    let mut candidates = addresses::of_this_machine()?;
    candidates.sort_by_key(|ip| Some(*ip) != first);
    let mut bound = Vec::new();
    for ip in candidates {
        let id = Id::new(channel)?;
        if let Ok(at) = id.bind((ip, 0).into()) {
            bound.push((id, at));
        }
        if bound.len() == ADDRESSES_MAX {
            break;
        }
    }
    if bound.is_empty() {
        return Err(Error::NoDevice("no network interface with an IP address has an RDMA device".into()));
    }
    Ok(bound)
}

impl Listener {
    /// Starts to listen. The offer begins with `preferred`, if that address has an RDMA device.
    pub async fn new(window: Window, preferred: Option<IpAddr>) -> Result<Listener, Error> {
        check_manager()?;
        let reservation = Reservation::new(window)?;
        let mut ticket = [0; 16];
        getrandom::fill(&mut ticket)
            .map_err(|why| Error::Failed(format!("cannot create a ticket: {why}")))?;
        blocking(move || {
            let channel = Channel::open()?;
            let (ids, addresses): (Vec<_>, _) = bind(&channel, preferred)?.into_iter().unzip();
            ids.iter().try_for_each(Id::listen)?;
            Ok(Listener { events: channel.watch()?, ids, reservation, offer: Offer { ticket, addresses } })
        })
        .await
    }

    /// What the client needs.
    pub fn offer(&self) -> &Offer {
        &self.offer
    }

    /// Waits for the holder of the offer, without a timeout. Other requests are rejected.
    pub async fn accept(self) -> Result<Stream, Error> {
        let Listener { events, ids, reservation, offer } = self;
        let id = loop {
            let mut event = next_event(&events).await?;
            match event.request.take() {
                Some(id) if event.data.starts_with(&offer.ticket) => break id,
                Some(id) => id.reject(REJECT_OTHER),
                None => return Err(Error::Failed(format!("cannot listen: {event}"))),
            }
        };
        let stream = blocking(move || {
            drop(ids);
            let pair = QueuePair::new(id, reservation, |id, why| {
                id.reject(if matches!(why, Error::NoMemory(_)) { REJECT_NO_MEMORY } else { REJECT_OTHER });
            })?;
            let connection = Connection::new(pair, events)?;
            connection.flow.queues().id().accept()?;
            Ok(Stream::new(connection))
        });
        established(stream.await?).await
    }
}

/// Connects to the first address of the offer that works. Each one takes at most 3 s.
pub async fn connect(offer: &Offer, window: Window) -> Result<Stream, Error> {
    let mut failures = Vec::new();
    for &address in offer.addresses.iter().take(ADDRESSES_MAX) {
        match tokio::time::timeout(ATTEMPT_TIMEOUT, connect_to(address, offer.ticket, window)).await {
            Ok(Err(Error::Failed(why))) => failures.push(format!("{}: {why}", address.ip())),
            Ok(result) => return result,
            Err(_) => failures.push(format!("{}: no response", address.ip())),
        }
    }
    Err(Error::Failed(format!("cannot connect to {}", failures.join("; "))))
}

async fn connect_to(address: SocketAddr, ticket: [u8; 16], window: Window) -> Result<Stream, Error> {
    let reservation = Reservation::new(window)?;
    let channel = blocking(Channel::open).await?;
    let (id, events) = (Id::new(&channel)?, channel.watch()?);
    id.resolve_address(address, RESOLVE_TIMEOUT)?;
    expect(&events, sys::RDMA_CM_EVENT_ADDR_RESOLVED).await?;
    id.resolve_route(RESOLVE_TIMEOUT)?;
    expect(&events, sys::RDMA_CM_EVENT_ROUTE_RESOLVED).await?;
    let stream = blocking(move || {
        let connection = Connection::new(QueuePair::new(id, reservation, |_, _| {})?, events)?;
        connection.flow.queues().id().connect(&ticket)?;
        Ok(Stream::new(connection))
    });
    established(stream.await?).await
}

async fn established(mut stream: Stream) -> Result<Stream, Error> {
    expect(&stream.connection().events, sys::RDMA_CM_EVENT_ESTABLISHED).await?;
    Ok(stream)
}

async fn next_event(events: &AsyncFd<Arc<Channel>>) -> io::Result<Event> {
    events.async_io(Interest::READABLE, Channel::event).await
}

async fn expect(events: &AsyncFd<Arc<Channel>>, kind: c_uint) -> Result<(), Error> {
    let event = next_event(events).await?;
    match event.kind {
        found if found == kind => Ok(()),
        sys::RDMA_CM_EVENT_REJECTED if event.data.first() == Some(&REJECT_NO_MEMORY) => {
            Err(Error::PeerHasNoMemory)
        }
        _ => Err(Error::Failed(event.to_string())),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|why| Error::Failed(why.to_string()))?
}
