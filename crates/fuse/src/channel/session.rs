//! The threads that serve a connection.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use fuse_mount::Agreed;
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
    threads: usize,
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
    serve(server, device, kept.agreed, threads, slots).map_err(failed("clone(2)"))
}

/// Serves a connection on `threads` threads of its own, until no more requests come. The handshake is over. `slots`: where requests
/// are kept, and those that were left there. After an error nothing was read.
fn serve(
    server: Server,
    device: OwnedFd,
    agreed: Agreed,
    threads: usize,
    slots: Option<(Arc<RequestSlots>, Vec<RequestSlot>)>,
) -> io::Result<watch::Receiver<Option<Ended>>> {
    let connection = Arc::new(Connection::new(device, agreed, Arc::new(server)));
    let (tell, ended) = watch::channel(None);
    let end = Arc::new(End { connection: Arc::clone(&connection), why: Mutex::new(None), tell });
    let may_read = Arc::new(RwLock::new(false));
    let (slots, mut left) = slots.unzip();
    // No thread reads before all are there.
    let mut gate = may_read.write().unwrap_or_else(PoisonError::into_inner);
    for at in 0..threads.max(1) {
        let (connection, end, may_read) = (Arc::clone(&connection), Arc::clone(&end), Arc::clone(&may_read));
        let reading = slots.as_ref().map(RequestSlots::reading).transpose()?;
        let left = left.take();
        thread(format!("fuse-{at}"), move || {
            if !*may_read.read().unwrap_or_else(PoisonError::into_inner) {
                return;
            }
            if at > 0 {
                connection.server.resent_requests().wait(|| false);
            }
            let resends_ended = ResendsEnded(&connection);
            let mut buffer = Buffer::new(agreed.max_write.max(fuse_mount::TRANSFER_MAX));
            if let Some(left) = left {
                finish(&connection, &mut buffer, left);
                drop(resends_ended);
            }
            end.note(read_on(&connection, &mut buffer, reading.as_ref()));
        })?;
    }
    if !connection.server.resent_requests().is_over() {
        let connection = Arc::clone(&connection);
        thread("fuse-invalidate".to_string(), move || {
            connection.server.resent_requests().wait(|| false);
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

/// Told when the last thread has ended, also if it panicked.
struct End {
    connection: Arc<Connection>,
    why: Mutex<Option<Ended>>,
    tell: watch::Sender<Option<Ended>>,
}

impl End {
    /// A thread ended. All see that the mount is gone; what only one of them saw comes first.
    fn note(&self, why: Ended) {
        if let Ended::Failed(error) = &why {
            tracing::error!(error, "a FUSE thread failed");
        }
        let mut known = self.why.lock().unwrap_or_else(PoisonError::into_inner);
        if !matches!(*known, Some(Ended::Failed(_))) {
            *known = Some(why);
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.connection.waiting.stop();
        let why = self.why.get_mut().unwrap_or_else(PoisonError::into_inner).take();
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

/// Reads and runs requests.
fn read_on(connection: &Arc<Connection>, buffer: &mut Buffer, reading: Option<&Arc<RequestSlot>>) -> Ended {
    let mut aborted = false;
    loop {
        if !connection.server.resent_requests().is_over() && !has_more(connection) {
            connection.server.resends_ended();
        }
        let read = match reading {
            Some(slot) => slot.read(connection.device()).map(|request| buffer.fill(request)),
            None => buffer.read(connection.device()),
        };
        match read {
            Ok(()) => take(connection, buffer, reading),
            // A signal, or a request that was taken back while it was read.
            Err(SystemErrno::INTR | SystemErrno::NOENT) => {}
            Err(SystemErrno::AGAIN) => {
                let device = connection.device();
                let waited = rustix::event::poll(&mut [PollFd::new(&device, PollFlags::IN)], None);
                tracing::trace!(?waited, "polled the nonblocking FUSE device");
            }
            Err(SystemErrno::NODEV) => return Ended::Unmounted,
            // So does a read that met the last request of a mount just as that was taken away: the next one tells.
            Err(SystemErrno::CONNABORTED) if !aborted => aborted = true,
            Err(SystemErrno::CONNABORTED) => return Ended::Aborted,
            Err(error) => return Ended::Failed(io::Error::from(error).to_string()),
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
