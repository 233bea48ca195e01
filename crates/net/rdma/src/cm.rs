//! The RDMA connection manager: IDs, which are like sockets, and the channel that delivers their events.

use std::ffi::{c_int, c_uint};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, ptr, slice};

use rustix::net::SocketAddrAny;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::sys::{self, Api, ConnParam, check, created};
use crate::{Error, addresses};

/// How often the device resends a packet before it gives up; 7 is the most.
const RETRIES: u8 = 7;

/// The same for a peer without a receive buffer, which credits prevent. 7 would mean forever.
const NOT_READY_RETRIES: u8 = 6;

/// A non-blocking event channel.
pub struct Channel {
    api: &'static Api,
    raw: *mut sys::EventChannel,
}

// SAFETY: the channel is only a file descriptor, and librdmacm is thread-safe.
unsafe impl Send for Channel {}
// SAFETY: as for `Send`.
unsafe impl Sync for Channel {}

/// An event of an ID.
pub struct Event {
    pub kind: c_uint,
    /// The private data of a connection request or a rejection. InfiniBand pads it with zeros.
    pub data: Vec<u8>,
    /// The new ID of a connection request.
    pub request: Option<Id>,
    name: String,
    status: c_int,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.trim_start_matches("RDMA_CM_EVENT_").replace('_', " ").to_lowercase();
        match self.status {
            0 => write!(f, "{name}"),
            ..0 => write!(f, "{name}: {}", io::Error::from_raw_os_error(self.status.saturating_neg())),
            status => write!(f, "{name} (status {status})"),
        }
    }
}

impl Channel {
    pub fn open() -> Result<Arc<Channel>, Error> {
        let api = Api::load()?;
        // SAFETY: the function has no preconditions.
        let raw = created("open an RDMA device", unsafe { (api.rdma_create_event_channel)() });
        let hint =
            "check that this process may use /dev/infiniband, and that the device's provider is installed";
        let channel = Channel { api, raw: raw.map_err(|why| Error::NoDevice(format!("{why}; {hint}")))? };
        sys::set_nonblocking(channel.as_raw_fd())?;
        Ok(Arc::new(channel))
    }

    /// Registers the channel with tokio.
    pub fn watch(self: Arc<Channel>) -> io::Result<AsyncFd<Arc<Channel>>> {
        // SAFETY: a channel has the same open descriptor until it is dropped.
        Ok(unsafe { AsyncFd::register_with_interest(self, Interest::READABLE) }?)
    }

    /// Takes the next event, or fails with `WouldBlock`.
    pub fn event(self: &Arc<Channel>) -> io::Result<Event> {
        let mut raw = ptr::null_mut();
        // SAFETY: the channel is open, and `raw` is a valid place for the result.
        check("read an RDMA event", unsafe { (self.api.rdma_get_cm_event)(self.raw, &raw mut raw) })?;
        // SAFETY: the event and its private data are valid until they are acknowledged, which is the last step. The
        // receiver of a connection request owns its new ID.
        unsafe {
            let sys::CmEvent { id, event: kind, status, ref conn, .. } = *raw;
            let is_request = kind == sys::RDMA_CM_EVENT_CONNECT_REQUEST;
            let has_data =
                (is_request || kind == sys::RDMA_CM_EVENT_REJECTED) && !conn.private_data.is_null();
            let data = match has_data {
                true => slice::from_raw_parts(conn.private_data, conn.private_data_len.into()).to_vec(),
                false => Vec::new(),
            };
            let request = is_request.then(|| Id { raw: id, channel: self.clone() });
            let name = sys::text((self.api.rdma_event_str)(kind));
            (self.api.rdma_ack_cm_event)(raw);
            Ok(Event { kind, data, request, name, status })
        }
    }
}

impl AsRawFd for Channel {
    fn as_raw_fd(&self) -> RawFd {
        // SAFETY: the channel is open.
        unsafe { (*self.raw).fd }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        // SAFETY: each ID keeps its channel, so none is left.
        unsafe { (self.api.rdma_destroy_event_channel)(self.raw) }
    }
}

/// One end of a connection, or a listener. Dropping it disconnects.
pub struct Id {
    raw: *mut sys::CmId,
    channel: Arc<Channel>,
}

// SAFETY: an ID is not bound to a thread.
unsafe impl Send for Id {}

impl Id {
    pub fn new(channel: &Arc<Channel>) -> io::Result<Id> {
        let mut raw = ptr::null_mut();
        // SAFETY: the channel is open, and `raw` is a valid place for the result.
        check("create an RDMA endpoint", unsafe {
            (channel.api.rdma_create_id)(channel.raw, &raw mut raw, ptr::null_mut(), sys::RDMA_PS_TCP)
        })?;
        Ok(Id { raw, channel: channel.clone() })
    }

    pub fn api(&self) -> &'static Api {
        self.channel.api
    }

    /// The ID, which is valid as long as `self`.
    pub fn raw(&self) -> *mut sys::CmId {
        self.raw
    }

    /// The device, once the ID has an address. It stays open as long as the ID exists.
    pub fn device(&self) -> io::Result<*mut sys::Context> {
        // SAFETY: the ID is valid.
        let device = unsafe { (*self.raw).verbs };
        if device.is_null() { Err(io::Error::other("the address has no RDMA device")) } else { Ok(device) }
    }

    /// Binds to an address of an RDMA device, and returns it with the chosen port.
    pub fn bind(&self, at: SocketAddr) -> io::Result<SocketAddr> {
        let at = SocketAddrAny::from(at);
        // SAFETY: the ID is valid, and `at` is a socket address.
        check("bind", unsafe { (self.api().rdma_bind_addr)(self.raw, at.as_ptr().cast()) })?;
        self.device()?;
        // SAFETY: the ID is valid, and binding has stored its address.
        let bound = unsafe { addresses::from_c((&raw const (*self.raw).source).cast()) };
        bound.ok_or_else(|| io::Error::other("the bound address is not an IP address"))
    }

    pub fn listen(&self) -> io::Result<()> {
        // SAFETY: the ID is valid.
        check("listen", unsafe { (self.api().rdma_listen)(self.raw, 4) })
    }

    /// Starts to look for the device that reaches `to`.
    pub fn resolve_address(&self, to: SocketAddr, timeout: Duration) -> io::Result<()> {
        let (to, ms) = (SocketAddrAny::from(to), timeout.as_millis() as c_int);
        // SAFETY: the ID is valid, `to` is a socket address, and the source may be null.
        check("resolve the address", unsafe {
            (self.api().rdma_resolve_addr)(self.raw, ptr::null(), to.as_ptr().cast(), ms)
        })
    }

    /// Starts to look for a path to the resolved address.
    pub fn resolve_route(&self, timeout: Duration) -> io::Result<()> {
        // SAFETY: the ID is valid.
        check("resolve the route", unsafe {
            (self.api().rdma_resolve_route)(self.raw, timeout.as_millis() as c_int)
        })
    }

    pub fn connect(&self, data: &[u8]) -> io::Result<()> {
        // SAFETY: the ID is valid, and `data` outlives the call, which copies it.
        check("connect", unsafe { (self.api().rdma_connect)(self.raw, &mut parameters(data)) })
    }

    pub fn accept(&self) -> io::Result<()> {
        // SAFETY: the ID is valid, and there is no private data.
        check("accept", unsafe { (self.api().rdma_accept)(self.raw, &mut parameters(&[])) })
    }

    /// Rejects a connection request. If that fails, the peer learns it when the ID is dropped.
    pub fn reject(&self, reason: u8) {
        // SAFETY: the ID is valid, and the private data is one byte.
        unsafe { (self.api().rdma_reject)(self.raw, &raw const reason, 1) };
    }

    /// Stops the queue pair and notifies the peer. It does nothing without a connection.
    pub fn disconnect(&self) {
        if self.device().is_ok() {
            // SAFETY: the ID is valid and has a device.
            unsafe { (self.api().rdma_disconnect)(self.raw) };
        }
    }
}

impl Drop for Id {
    fn drop(&mut self) {
        // SAFETY: the ID is valid, and `QueuePair` has destroyed its queue pair. All its events are acknowledged.
        unsafe { (self.api().rdma_destroy_id)(self.raw) };
    }
}

/// The parameters of a connection that allows no remote reads or atomic operations.
fn parameters(data: &[u8]) -> ConnParam {
    ConnParam {
        private_data: if data.is_empty() { ptr::null() } else { data.as_ptr() },
        private_data_len: data.len() as u8,
        responder_resources: 0,
        initiator_depth: 0,
        flow_control: 0,
        retry_count: RETRIES,
        rnr_retry_count: NOT_READY_RETRIES,
        srq: 0,
        qp_num: 0,
    }
}
