//! The reply to one request, sent when its outcome is known.

use std::sync::Arc;

use types::{Errno, Ino};
use vfs::{Abandonment, Op, Outcome};

use super::connection::{Connection, Ticket};
use super::header::Header;
use super::reply::{OpenMode, Shape, Told, encode};
use super::waiting::{Mode, Waiter};
use crate::answer::{Answer, NoReply, forget};
use crate::prefault;
use crate::server::internal;

/// The class of an operation, which decides how it is handled if its caller is killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OpClass {
    /// The operation must run to completion before it is answered.
    Finish,
    /// A query that can be answered early. Its only side effects are visible in its outcome, and can be undone.
    Look,
    /// A read of file data, which is cancelled when it is answered early.
    Read { fills_pages: bool },
    /// An open of this file, which is undone by a release.
    Open(Ino),
    /// An open of this directory, which is undone by a release.
    OpenDir(Ino),
    /// A sync. Its reply may carry a write-back error that is reported only once, and so must not be lost.
    Sync,
    /// A modification. Only the filesystem knows whether it has started to take effect.
    Change,
    /// A blocking request for a file lock.
    Lock,
}

impl From<&Op> for OpClass {
    fn from(op: &Op) -> OpClass {
        match op {
            Op::Lookup { .. }
            | Op::GetAttr { .. }
            | Op::ReadLink { .. }
            | Op::ReadDir { .. }
            | Op::StatFs { .. }
            | Op::GetXattr { .. }
            | Op::ListXattr { .. }
            | Op::GetLock { .. }
            | Op::Seek { .. } => OpClass::Look,
            Op::Read { flags, .. } => OpClass::Read { fills_pages: flags.fills_pages },
            Op::Warm { .. } => OpClass::Read { fills_pages: false },
            Op::SetLock { waits: true, .. } => OpClass::Lock,
            // It may wait for the lock lease of a dead node.
            Op::SetLock { waits: false, .. } => OpClass::Change,
            Op::Open { ino, flags } if !flags.truncate => OpClass::Open(*ino),
            Op::OpenDir { ino } => OpClass::OpenDir(*ino),
            Op::Fsync { .. } | Op::FsyncDir { .. } | Op::SyncFs | Op::SyncAccepted => OpClass::Sync,
            Op::Open { .. } => OpClass::Finish,
            Op::Write { flags, .. } if flags.write_back => OpClass::Finish,
            op if op.is_non_idempotent() => OpClass::Change,
            _ => OpClass::Finish,
        }
    }
}

/// Whether `op` opens a file whose writes should share commits. The kernel would otherwise hold the inode's lock until
/// each of them is durable.
///
/// `O_DSYNC` without `O_DIRECT` needs the page cache, and `O_DIRECT` alone holds the lock only briefly.
fn wants_parallel_writes(op: &Op) -> bool {
    match op {
        Op::Open { flags, .. }
        | Op::Create { open: Some(flags), .. }
        | Op::CreateNameless { open: flags, .. } => flags.write && flags.direct && flags.sync,
        _ => false,
    }
}

/// The pending reply to one request. If it is dropped unsent, the request stays pending in the kernel, until the next
/// engine asks for a resend or the connection ends.
pub(super) struct Reply {
    connection: Arc<Connection>,
    ticket: Ticket,
    request: u64,
    pid: u32,
    shape: Shape,
    open_mode: OpenMode,
    op_class: OpClass,
    waits: bool,
    abandonment: Option<Arc<Abandonment>>,
    _counted: Option<super::backlog::Counted>,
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
            open_mode: OpenMode {
                has_locks: connection.agreed.is_shared(),
                is_parallel: wants_parallel_writes(op) && connection.agreed.writes_in_parallel(),
            },
            op_class: if connection.server.persists(op) { OpClass::Change } else { OpClass::from(op) },
            waits: false,
            abandonment: None,
            _counted: connection.agreed.is_shared().then(|| connection.backlog.count(op)).flatten(),
        }
    }

    /// Claims the right to reply. Returns `false` if the request was already answered because of an interrupt.
    fn claim_reply(&self) -> bool {
        !self.waits || self.connection.waiting.end(self.request)
    }

    /// The operations that release the lookup reference or open file in `outcome`, for when the kernel never receives
    /// it.
    fn undoing(&self, outcome: &Outcome) -> [Option<Op>; 2] {
        match (self.op_class, outcome) {
            (_, Outcome::Entry { nodeid, .. }) => [Some(Op::UndoLookup { ino: *nodeid }), None],
            (_, Outcome::Created { nodeid, handle, .. }) => {
                let (ino, handle) = (*nodeid, *handle);
                [Some(Op::Release { ino, handle }), Some(Op::UndoLookup { ino })]
            }
            (OpClass::Open(ino), Outcome::Opened { handle, .. } | Outcome::Passthrough { handle, .. }) => {
                [Some(Op::Release { ino, handle: *handle }), None]
            }
            (OpClass::OpenDir(ino), Outcome::Opened { handle, .. }) => {
                [Some(Op::ReleaseDir { ino, handle: *handle }), None]
            }
            _ => [None, None],
        }
    }

    fn undo(&self, undoing: [Option<Op>; 2]) {
        let server = &self.connection.server;
        undoing.into_iter().flatten().for_each(|op| server.run(internal(), op, NoReply));
    }

    /// Updates the estimate of how many entries fit in a listing. Fails if not even one entry fitted, because the
    /// kernel would take an empty reply for the end of the directory.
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
        if self.waits || self.op_class == OpClass::Finish {
            return;
        }
        self.waits = true;
        let mode = match self.op_class {
            OpClass::Sync => Mode::IfKilled,
            OpClass::Change => Mode::Ask,
            OpClass::Lock => Mode::Tell,
            OpClass::Read { fills_pages: true } => Mode::FillsPages,
            _ => Mode::Answer,
        };
        self.abandonment = matches!(mode, Mode::Answer | Mode::FillsPages).then(Arc::default);
        let (ticket, abandonment) = (self.ticket.clone(), self.abandonment());
        let waiter = Waiter { ticket, pid: self.pid, mode, shape: self.shape, abandonment };
        self.connection.waiting.begin(self.request, waiter);
    }

    fn abandonment(&self) -> Option<Arc<Abandonment>> {
        self.abandonment.clone()
    }

    fn succeed(self, outcome: Outcome) -> Result<u64, Errno> {
        if !self.claim_reply() {
            self.undo(self.undoing(&outcome));
            if let Outcome::Entries(entries) = outcome {
                forget(&self.connection.server, &entries);
            }
            return Err(Errno::EINTR);
        }
        let undoing = self.undoing(&outcome);
        let body = encode(self.shape, outcome, self.open_mode);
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
            // Release the unsent entries before replying. Doing it later would cast doubt on the attributes in the
            // next listing.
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
        if self.claim_reply() {
            self.connection.reply(&self.ticket, Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use vfs::{Handle, WriteFlags};

    use super::{Ino, Op, OpClass};

    #[test]
    fn dirty_pages_are_written_even_if_their_caller_is_gone() {
        let class = |write_back| {
            let flags = WriteFlags { write_back, ..WriteFlags::default() };
            OpClass::from(&Op::Write { ino: Ino(2), handle: Handle(1), offset: 0, data: vec![1], flags })
        };
        assert_eq!((class(true), class(false)), (OpClass::Finish, OpClass::Change));
    }
}
