//! The threads that serve a connection.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use fuse_mount::NegotiatedInit;
use parking_lot::{Mutex, RwLock};
use request_id::warn_limited;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno as SystemErrno;
use tokio::sync::watch;
use types::Errno;
use vfs::{Op, Outcome};

use super::answer::Reply;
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

/// Serves a mount whose device another process keeps, and asks for what its last reader left unanswered. After an error
/// nothing was read.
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

/// Serves a connection on threads of its own, until no more requests come. The handshake is over. `slots`: where requests
/// are kept, and those that were left there. After an error nothing was read.
fn serve(
    server: Server,
    device: OwnedFd,
    agreed: NegotiatedInit,
    limits: ReaderLimits,
    slots: Option<(Arc<RequestSlots>, Vec<RequestSlot>)>,
) -> io::Result<watch::Receiver<Option<Ended>>> {
    let connection = Arc::new(Connection::new(device, agreed, Arc::new(server)));
    let (tell, ended) = watch::channel(None);
    let (slots, mut left) = slots.unzip();
    let (readers, why) = (Readers::new(limits), Mutex::new(None));
    let pool = Arc::new(Pool { connection: Arc::clone(&connection), slots, readers, why, tell });
    let may_read = Arc::new(RwLock::new(false));
    // No thread reads before all are there.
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
            let body = told.and_then(|outcome| reply::encode(waiter.shape, outcome, agreed.is_shared()));
            connection
                .reply(&waiter.ticket, body.as_ref().map(|body| &body.bytes[..]).map_err(|error| *error));
        };
        let ask = |request, is_killed| connection.server.interrupt(request, is_killed);
        connection.waiting.watch(look, answer, ask);
    })?;
    *gate = true;
    Ok(ended)
}

fn thread(name: String, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name).spawn(run).map(drop)
}

/// Whatever ends the thread that reads first, the others do not wait for it.
struct ResendsEnded<'a>(&'a Connection);

impl Drop for ResendsEnded<'_> {
    fn drop(&mut self) {
        self.0.server.resends_ended();
    }
}

/// What the readers of a connection share. Its drop reports the end of the last one, also after a panic.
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

    /// A thread ended. All see that the mount is gone; what only one of them saw comes first.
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

/// Runs what an earlier engine has left and the kernel waits for. Anything else was answered, or has ended with an error when that
/// engine died in the middle of reading it.
fn finish(connection: &Arc<Connection>, buffer: &mut Buffer, left: Vec<RequestSlot>) {
    let found = left.len();
    let mut awaited = 0;
    for slot in left.into_iter().map(Arc::new) {
        buffer.fill(slot.request());
        match Header::parse(buffer.head()) {
            Ok(header) if connection.is_awaited(header.unique) => {
                awaited += 1;
                take(connection, buffer, Some(&slot));
            }
            _ => slot.end(),
        }
    }
    tracing::info!(found, awaited, "recovered the previous engine's pending requests");
}

/// Reads and runs requests. Returns `None` if the connection continues without this thread.
fn read_on(pool: &Arc<Pool>, buffer: &mut Buffer, reading: Option<&Arc<RequestSlot>>) -> Option<Ended> {
    let (connection, mut aborted) = (&pool.connection, false);
    loop {
        if !connection.server.resent_requests().is_over() && !has_more(connection) {
            connection.server.resends_ended();
        }
        let read = match reading {
            Some(slot) => slot.read(connection.device()).map(|request| buffer.fill(request)),
            None => buffer.read(connection.device()),
        };
        match read {
            Ok(()) => {
                pool.readers.begin_request(|| pool.add_reader());
                take(connection, buffer, reading);
                if !pool.readers.end_request() {
                    return None;
                }
            }
            // A signal, or a request that was taken back while it was read.
            Err(SystemErrno::INTR | SystemErrno::NOENT) => {}
            Err(SystemErrno::AGAIN) => {
                let device = connection.device();
                let waited = rustix::event::poll(&mut [PollFd::new(&device, PollFlags::IN)], None);
                tracing::trace!(?waited, "polled the nonblocking FUSE device");
            }
            Err(SystemErrno::NODEV) => return Some(Ended::Unmounted),
            // So does a read that met the last request of a mount just as that was taken away: the next one tells.
            Err(SystemErrno::CONNABORTED) if !aborted => aborted = true,
            Err(SystemErrno::CONNABORTED) => return Some(Ended::Aborted),
            Err(error) => return Some(Ended::Failed(io::Error::from(error).to_string())),
        }
    }
}

/// Whether a read would not wait.
fn has_more(connection: &Connection) -> bool {
    let device = connection.device();
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    let found = rustix::event::poll(&mut [PollFd::new(&device, PollFlags::IN)], Some(&at_once));
    // One that failed says nothing: the next request will.
    !matches!(found, Ok(0))
}

/// Runs the request in the buffer. `slot`: where it is kept.
fn take(connection: &Arc<Connection>, buffer: &mut Buffer, slot: Option<&Arc<RequestSlot>>) {
    let mut header = match Header::parse(buffer.head()) {
        Ok(header) => header,
        // Without a number it cannot be answered.
        Err(error) => {
            let bytes = buffer.received();
            return tracing::error!(bytes, %error, "cannot parse the header of a FUSE request");
        }
    };
    header.resent |= slot.is_some_and(|slot| slot.purpose == Purpose::Left);
    let ticket = Ticket { unique: header.unique, slot: slot.cloned() };
    match call(connection, &header, buffer) {
        Ok(call) => run(connection, &header, ticket, call),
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
        return write(header, &head[HEADER_LEN..], || buffer.take_data());
    }
    let server = &connection.server;
    let (names, plus) = (server.names_fit.ask(), server.plus_fit.ask());
    let asked = Asked { names, plus, tells_groups: connection.agreed.tells_groups() };
    request(header, &buffer.whole()[body], asked)
}

fn run(connection: &Arc<Connection>, header: &Header, ticket: Ticket, call: Call) {
    let server = &connection.server;
    match call {
        Call::Run(op, shape) => {
            let reply = Reply::new(connection, header, ticket, &op, shape);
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
