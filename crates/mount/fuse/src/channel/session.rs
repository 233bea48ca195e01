//! The threads that serve a FUSE connection, and the steps by which an engine takes over a mount.
//!
//! # Taking over from a dead engine
//!
//! The dead engine may have read requests that it never answered, and their callers are still blocked. The filesystem
//! must see all of these before any new request, to learn which of the dead engine's operations are still pending.
//!
//! 1. The unanswered requests are recovered. Either the kernel is asked to resend them, or they are found in the
//!    request slots (`slots.rs`).
//! 2. A single thread runs them, while the other readers wait (`resent_requests.rs`).
//! 3. After the last one has started, the other readers begin. A separate thread invalidates the kernel cache entries
//!    that the failover may have left stale; it can block on requests, so no reader may do this.
//!
//! No thread reads from the device until all threads have been started. So a failed start consumes no request, and
//! can be retried.
//!
//! # Serving
//!
//! Each reader decodes a request and runs it until it has to wait. One more thread watches for callers that are
//! killed while their request waits (`waiting.rs`). The session ends when the last reader exits.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use fuse_mount::{ConnectionState, NegotiatedInit};
use parking_lot::{Mutex, RwLock};
use request_id::warn_limited;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno as SystemErrno;
use tokio::sync::watch;
use types::Errno;
use vfs::{Op, Outcome};

use super::answer::Reply;
use super::backlog::Reader;
use super::buffer::{Buffer, HEAD};
use super::connection::{Connection, Ticket};
use super::header::Header;
use super::parse::{Asked, Call, request, write};
use super::readers::{ReaderLimits, Readers};
use super::reply;
use super::slots::{Purpose, RequestSlot, RequestSlots};
use super::waiting::{Waiter, look};
use super::wire::{HEADER_LEN, Malformed, opcode};
use crate::answer::NoReply;
use crate::resume::{HeldMount, ResumeError};
use crate::server::Server;
use crate::session::Ended;

/// Starts serving a mount whose device the holder keeps open, and recovers the requests that the previous engine left
/// unanswered. After an error, no request has been read.
pub(crate) fn take_over(
    server: Server,
    kept: &HeldMount,
    limits: ReaderLimits,
) -> Result<watch::Receiver<Option<Ended>>, ResumeError> {
    if kept.requests.is_none() {
        kept.check()?;
    }
    if !kept.agreed.is_known() {
        return Err(ResumeError::Disagrees);
    }
    let failed = |call| move |source: io::Error| ResumeError::System { call, source };
    let device = kept.device.try_clone().map_err(failed("fcntl(2)"))?;
    let slots = match &kept.requests {
        Some(requests) => {
            let requests = requests.try_clone().map_err(failed("fcntl(2)"))?;
            Some(RequestSlots::open(requests, kept.agreed.max_write).map_err(ResumeError::Requests)?)
        }
        None => {
            kept.ask_for_resend()?;
            None
        }
    };
    serve(server, device, kept.agreed, limits, slots).map_err(failed("clone(2)"))
}

/// Spawns the threads that serve a connection until it ends. FUSE_INIT must have been answered. `slots` holds the
/// request slots, if they are used, and the requests that the previous engine left in them. After an error, no
/// request has been read.
fn serve(
    server: Server,
    device: OwnedFd,
    agreed: NegotiatedInit,
    limits: ReaderLimits,
    slots: Option<(Arc<RequestSlots>, Vec<RequestSlot>)>,
) -> io::Result<watch::Receiver<Option<Ended>>> {
    let connection = Arc::new(Connection::new(device, agreed, Arc::new(server)));
    connection.server.attach(Arc::<Connection>::downgrade(&connection));
    let (tell, ended) = watch::channel(None);
    let (slots, mut left) = slots.unzip();
    let (readers, why) = (Readers::new(limits), Mutex::new(None));
    let pool = Arc::new(Pool { connection: Arc::clone(&connection), slots, readers, why, tell });
    let may_read = Arc::new(RwLock::new(false));
    // No thread may read until all threads have been spawned.
    let mut gate = may_read.write();
    for at in 0..limits.min.max(1) {
        let (pool, may_read) = (Arc::clone(&pool), Arc::clone(&may_read));
        let reading = pool.reading_slot()?;
        let left = left.take();
        thread(format!("fuse-{at}"), move || {
            if !*may_read.read() {
                return;
            }
            let connection = &pool.connection;
            if at > 0 {
                connection.server.resent_requests().wait(|| false);
            }
            let resends_ended = ResendsEnded(connection);
            let mut buffer = pool.buffer();
            if let Some(left) = left {
                finish(connection, &mut buffer, left);
                drop(resends_ended);
            }
            pool.read(buffer, reading.as_ref());
        })?;
    }
    if !connection.server.resent_requests().is_over() {
        let connection = Arc::clone(&connection);
        thread("fuse-invalidate".to_string(), move || {
            connection.server.resent_requests().wait(|| false);
            connection.server.resume_background_limit();
            super::invalidate::invalidate_all(&connection, agreed.expires());
        })?;
    }
    thread("fuse-interrupts".to_string(), move || {
        let answer = |waiter: Waiter, told: Result<Outcome, Errno>| {
            connection.server.cancel_if_throttled(waiter.ticket.unique);
            let mode = reply::OpenMode { has_locks: agreed.is_shared(), is_parallel: false };
            let body = told.and_then(|outcome| reply::encode(waiter.shape, outcome, mode));
            connection
                .reply(&waiter.ticket, body.as_ref().map(|body| &body.bytes[..]).map_err(|error| *error));
        };
        let ask = |request, is_killed| connection.server.interrupt(request, is_killed);
        connection.waiting.watch(look, answer, ask, |request| connection.server.hurry(request));
    })?;
    *gate = true;
    Ok(ended)
}

fn thread(name: String, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name).spawn(run).map(drop)
}

/// A guard that ends the resend phase when dropped, so that the other readers start even if the first one panics.
struct ResendsEnded<'a>(&'a Connection);

impl Drop for ResendsEnded<'_> {
    fn drop(&mut self) {
        self.0.server.resends_ended();
    }
}

/// The state that a connection's readers share. It is dropped when the last reader exits, even by a panic, and then
/// reports the end of the session.
struct Pool {
    connection: Arc<Connection>,
    slots: Option<Arc<RequestSlots>>,
    readers: Readers,
    why: Mutex<Option<Ended>>,
    tell: watch::Sender<Option<Ended>>,
}

impl Pool {
    fn buffer(&self) -> Buffer {
        Buffer::new(self.connection.agreed.max_write.max(fuse_mount::TRANSFER_MAX))
    }

    fn reading_slot(&self) -> io::Result<Option<Arc<RequestSlot>>> {
        self.slots.as_ref().map(RequestSlots::reading).transpose()
    }

    /// Reads requests on this thread until the connection ends, or the thread is no longer needed.
    fn read(self: &Arc<Self>, mut buffer: Buffer, reading: Option<&Arc<RequestSlot>>) {
        if let Some(why) = read_on(self, &mut buffer, reading) {
            self.note(why);
            self.readers.stop();
        }
    }

    /// Starts one more reader, and returns whether that worked. Resent requests must be read by a single thread.
    fn add_reader(self: &Arc<Self>) -> bool {
        let start = || {
            let (pool, reading) = (Arc::clone(self), self.reading_slot()?);
            thread("fuse-extra".to_string(), move || pool.read(pool.buffer(), reading.as_ref()))
        };
        self.connection.server.resent_requests().is_over()
            && start().inspect_err(|error| warn_limited!(%error, "cannot start another FUSE thread")).is_ok()
    }

    /// Records why a reader stopped. A failure takes precedence over an unmount, which all readers see.
    fn note(&self, why: Ended) {
        if let Ended::Failed(error) = &why {
            tracing::error!(error, "a FUSE thread failed");
        }
        let mut known = self.why.lock();
        if !matches!(*known, Some(Ended::Failed(_))) {
            *known = Some(why);
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.connection.waiting.stop();
        let why = self.why.get_mut().take();
        let panicked = || Ended::Failed("a FUSE thread panicked".to_string());
        self.tell.send_replace(Some(why.unwrap_or_else(panicked)));
    }
}

/// Runs the requests that the previous engine left in slots, if the kernel still waits for them. The others were
/// already answered, or failed because that engine died while reading them.
fn finish(connection: &Arc<Connection>, buffer: &mut Buffer, left: Vec<RequestSlot>) {
    let found = left.len();
    let mut awaited = 0;
    for slot in left.into_iter().map(Arc::new) {
        buffer.fill(slot.request());
        match Header::parse(buffer.head()) {
            Ok(header) if connection.is_awaited(header.unique) => {
                awaited += 1;
                take(connection, buffer, Some(&slot), None);
            }
            _ => slot.end(),
        }
    }
    tracing::info!(found, awaited, "recovered the previous engine's pending requests");
}

/// Reads and runs requests. Returns `None` if the connection continues without this thread.
fn read_on(pool: &Arc<Pool>, buffer: &mut Buffer, reading: Option<&Arc<RequestSlot>>) -> Option<Ended> {
    let (connection, mut aborted) = (&pool.connection, false);
    let reader = connection.agreed.is_shared().then(|| connection.backlog.add_reader());
    loop {
        if !connection.server.resent_requests().is_over() && !has_more(connection) {
            connection.server.resends_ended();
        }
        reader.iter().for_each(|reader| reader.begin_read());
        let read = match reading {
            Some(slot) => slot.read(connection.device()).map(|request| buffer.fill(request)),
            None => buffer.read(connection.device()),
        };
        match read {
            Ok(()) => {
                pool.readers.begin_request(|| pool.add_reader());
                take(connection, buffer, reading, reader.as_deref());
                if !pool.readers.end_request() {
                    return None;
                }
            }
            // A signal interrupted the read, or the kernel withdrew the request during the read.
            Err(SystemErrno::INTR | SystemErrno::NOENT) => {}
            Err(SystemErrno::AGAIN) => {
                let device = connection.device();
                let waited = rustix::event::poll(&mut [PollFd::new(&device, PollFlags::IN)], None);
                tracing::trace!(?waited, "polled the nonblocking FUSE device");
            }
            Err(SystemErrno::NODEV) => return Some(Ended::Unmounted),
            // A read that races with an ordinary unmount can also return this error once. The next read tells the two
            // cases apart.
            Err(SystemErrno::CONNABORTED) if !aborted => aborted = true,
            Err(SystemErrno::CONNABORTED) => return Some(Ended::Aborted),
            Err(error) => return Some(Ended::Failed(io::Error::from(error).to_string())),
        }
    }
}

/// Whether a request can be read without blocking.
pub(super) fn has_more(connection: &Connection) -> bool {
    // If poll(2) fails, assume that a request is queued. That request then shows whether the kernel is still resending.
    !matches!(ConnectionState::of(connection.device()), Ok(ConnectionState::Idle))
}

/// Decodes and runs the request in `buffer`. `slot` is the request slot that saves it, if any.
fn take(
    connection: &Arc<Connection>,
    buffer: &mut Buffer,
    slot: Option<&Arc<RequestSlot>>,
    reader: Option<&Reader>,
) {
    let mut header = match Header::parse(buffer.head()) {
        Ok(header) => header,
        // Without its request ID, the request cannot be answered.
        Err(error) => {
            let bytes = buffer.received();
            return tracing::error!(bytes, %error, "cannot parse the header of a FUSE request");
        }
    };
    header.resent |= slot.is_some_and(|slot| slot.purpose == Purpose::Left);
    let ticket = Ticket { unique: header.unique, slot: slot.cloned() };
    match call(connection, &header, buffer) {
        Ok(call) => run(connection, &header, ticket, call, reader),
        Err(error) => {
            let (opcode, bytes) = (header.opcode, buffer.received());
            tracing::error!(opcode, bytes, %error, "received a malformed FUSE request");
            connection.reply(&ticket, Err(Errno::EIO));
        }
    }
}

fn call(connection: &Connection, header: &Header, buffer: &mut Buffer) -> Result<Call, Malformed> {
    let body = header.body(buffer.received())?;
    if header.opcode == opcode::WRITE {
        let head: [u8; HEAD] = buffer.head().try_into().map_err(|_| Malformed::Short)?;
        return write(header, &head[HEADER_LEN..], connection.agreed.is_shared(), || buffer.take_data());
    }
    // The sync file does the work. This way, it is tested on kernels that do not need it.
    if header.opcode == opcode::SYNCFS && connection.agreed.has_sync_file() {
        return Ok(Call::Refuse(Errno::ENOSYS));
    }
    let server = &connection.server;
    let (names, plus) = (server.names_fit.ask(), server.plus_fit.ask());
    let asked = Asked { names, plus, tells_groups: connection.agreed.tells_groups() };
    request(header, &buffer.whole()[body], asked)
}

fn run(connection: &Arc<Connection>, header: &Header, ticket: Ticket, call: Call, reader: Option<&Reader>) {
    let server = &connection.server;
    match call {
        Call::Run(op, shape) => {
            let reply = Reply::new(connection, header, ticket, &op, shape);
            reader.iter().for_each(|reader| reader.end_read());
            server.run(header.ctx(), op, reply);
        }
        Call::Refuse(error) => _ = connection.reply(&ticket, Err(error)),
        Call::Done => _ = connection.reply(&ticket, Ok(&[])),
        Call::Forget(all) => {
            all.into_iter()
                .for_each(|(ino, count)| server.run(header.ctx(), Op::Forget { ino, count }, NoReply));
            ticket.ends();
        }
        Call::Interrupt(unique) => {
            connection.waiting.interrupt(unique);
            ticket.ends();
        }
        Call::Ignore => ticket.ends(),
    }
}
