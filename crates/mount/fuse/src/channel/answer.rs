//! The reply to one request, sent when its outcome is known.

use std::sync::Arc;

use types::{Errno, Ino};
use vfs::{Abandonment, Op, Outcome};

use super::connection::{Connection, Ticket};
use super::header::Header;
use super::reply::{Shape, Told, encode};
use super::waiting::{Mode, Waiter};
use crate::answer::{Answer, NoReply, forget};
use crate::prefault;
use crate::server::internal;

/// What becomes of an operation whose caller was killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Manner {
    /// It is finished first.
    Finish,
    /// It has no effect but those that its outcome shows.
    Look,
    /// It reads file data, and stops waiting for it.
    Read { fills_pages: bool },
    /// It opens the inode.
    Open(Ino),
    /// It opens the directory.
    OpenDir(Ino),
    /// It may return a write-back error, which is returned only once.
    Sync,
    /// It knows itself whether it has begun to change something.
    Change,
    /// It waits for a lock.
    Lock,
}

impl From<&Op> for Manner {
    fn from(op: &Op) -> Manner {
        match op {
            Op::Lookup { .. }
            | Op::GetAttr { .. }
            | Op::ReadLink { .. }
            | Op::ReadDir { .. }
            | Op::StatFs { .. }
            | Op::GetXattr { .. }
            | Op::ListXattr { .. }
            | Op::GetLock { .. }
            | Op::Seek { .. } => Manner::Look,
            Op::Read { flags, .. } => Manner::Read { fills_pages: flags.fills_pages },
            Op::SetLock { waits: true, .. } => Manner::Lock,
            Op::Open { ino, flags } if !flags.truncate => Manner::Open(*ino),
            Op::OpenDir { ino } => Manner::OpenDir(*ino),
            Op::Fsync { .. } | Op::FsyncDir { .. } | Op::SyncFs => Manner::Sync,
            Op::Open { .. } => Manner::Finish,
            op if op.is_non_idempotent() => Manner::Change,
            _ => Manner::Finish,
        }
    }
}

/// The reply to one request. If it is dropped unanswered the request stays the kernel's, which gives it to the next reader
/// of the connection that asks for it, or ends it with the connection.
pub(super) struct Reply {
    connection: Arc<Connection>,
    ticket: Ticket,
    request: u64,
    pid: u32,
    shape: Shape,
    manner: Manner,
    waits: bool,
    abandonment: Option<Arc<Abandonment>>,
}

impl Reply {
    pub(super) fn new(
        connection: &Arc<Connection>,
        header: &Header,
        ticket: Ticket,
        op: &Op,
        shape: Shape,
    ) -> Reply {
        Reply {
            connection: Arc::clone(connection),
            ticket,
            request: header.request(),
            pid: header.pid,
            shape,
            manner: Manner::from(op),
            waits: false,
            abandonment: None,
        }
    }

    /// Whether it was not answered by an interruption.
    fn is_ours(&self) -> bool {
        !self.waits || self.connection.waiting.end(self.request)
    }

    /// What takes back that the kernel has one more reference or open file, if it was not told of an outcome.
    fn undoing(&self, outcome: &Outcome) -> [Option<Op>; 2] {
        match (self.manner, outcome) {
            (_, Outcome::Entry { nodeid, .. }) => [Some(Op::UndoLookup { ino: *nodeid }), None],
            (_, Outcome::Created { nodeid, handle, .. }) => {
                let (ino, handle) = (*nodeid, *handle);
                [Some(Op::Release { ino, handle }), Some(Op::UndoLookup { ino })]
            }
            (Manner::Open(ino), Outcome::Opened { handle, .. } | Outcome::Passthrough { handle, .. }) => {
                [Some(Op::Release { ino, handle: *handle }), None]
            }
            (Manner::OpenDir(ino), Outcome::Opened { handle, .. }) => {
                [Some(Op::ReleaseDir { ino, handle: *handle }), None]
            }
            _ => [None, None],
        }
    }

    fn undo(&self, undoing: [Option<Op>; 2]) {
        let server = &self.connection.server;
        undoing.into_iter().flatten().for_each(|op| server.run(internal(), op, NoReply));
    }

    /// Lets the next listing ask for as many names as fit. An error if not even one did: an empty answer would be the end.
    fn learn(&self, listed: &Told) -> Result<(), Errno> {
        let server = &self.connection.server;
        let (got, told) = (listed.entries.len() as u32, listed.told as u32);
        match self.shape {
            Shape::Listing { asked, .. } => server.names_fit.learn(asked, got, told),
            Shape::ListingPlus { asked, .. } => server.plus_fit.learn(asked, got, told),
            _ => {}
        }
        if got > 0 && told == 0 { Err(Errno::EIO) } else { Ok(()) }
    }
}

impl Answer for Reply {
    fn waits(&mut self) {
        self.ticket.leaves_its_reader();
        if self.waits || self.manner == Manner::Finish {
            return;
        }
        self.waits = true;
        let mode = match self.manner {
            Manner::Sync => Mode::IfKilled,
            Manner::Change => Mode::Ask,
            Manner::Lock => Mode::Tell,
            Manner::Read { fills_pages: true } => Mode::FillsPages,
            _ => Mode::Answer,
        };
        self.abandonment = matches!(self.manner, Manner::Read { .. }).then(Arc::default);
        let (ticket, abandonment) = (self.ticket.clone(), self.abandonment());
        let waiter = Waiter { ticket, pid: self.pid, mode, shape: self.shape, abandonment };
        self.connection.waiting.begin(self.request, waiter);
    }

    fn abandonment(&self) -> Option<Arc<Abandonment>> {
        self.abandonment.clone()
    }

    fn succeed(self, outcome: Outcome) -> Result<u64, Errno> {
        if !self.is_ours() {
            self.undo(self.undoing(&outcome));
            if let Outcome::Entries(entries) = outcome {
                forget(&self.connection.server, &entries);
            }
            return Err(Errno::EINTR);
        }
        let undoing = self.undoing(&outcome);
        let body = encode(self.shape, outcome, self.connection.agreed.is_shared());
        let told = match &body {
            Ok(body) => body.listed.as_ref().map_or(Ok(()), |listed| self.learn(listed)),
            Err(error) => Err(*error),
        };
        let Ok(mut body) = body else {
            self.connection.reply(&self.ticket, told.map(|()| &[][..]));
            return told.map(|()| 0);
        };
        if let Some(chunks) = &mut body.chunks {
            chunks.allocated_mut().for_each(prefault::touch_pages);
            process::simulate_work(chunks.len());
            self.connection.reply_chunks(&self.ticket, chunks);
            return Ok(body.moved);
        }
        prefault::touch_pages(&mut body.bytes);
        let entries = body.listed.map(|mut listed| {
            // Before the reply, or it would make the next listing's attributes doubtful.
            forget(&self.connection.server, &listed.entries[listed.told..]);
            listed.entries.truncate(listed.told);
            listed.entries
        });
        let is_heard = self.connection.reply(&self.ticket, told.map(|()| &body.bytes[..]));
        if !is_heard {
            self.undo(undoing);
            entries.iter().for_each(|entries| forget(&self.connection.server, entries));
        }
        told.map(|()| body.moved)
    }

    fn fail(self, error: Errno) {
        if self.is_ours() {
            self.connection.reply(&self.ticket, Err(error));
        }
    }
}
