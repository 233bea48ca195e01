//! The scope of an exploration: what applications call, how often engines die, and which mistake they make.

/// The number of applications. Each has at most one system call in flight.
pub(crate) const APPS: usize = 2;

/// The maximum number of calls of one application.
pub(crate) const CALLS_MAX: usize = 4;

/// A system call that an application makes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Op {
    /// A write(2) that replaces the file's value.
    Write(u8),
    /// A write(2) with O_APPEND, which adds 1 to the file's value.
    Append,
    /// An ftruncate(2) to length 0. It is modeled only on exclusive mounts.
    Truncate,
    /// An exclusive create (O_EXCL) of the model's single name.
    Create,
    /// An unlink(2) of the model's single name.
    Unlink,
    /// renameat2(2) with RENAME_EXCHANGE of two names.
    Exchange,
    /// A combined read(2), stat(2) and lookup, which returns all visible state.
    Read,
    /// fsync(2).
    Fsync,
}

/// The kind of mount, which decides where metadata commands are run.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Mode {
    /// The metadata service runs each command. It is sent through a command slot, and the request is answered with
    /// the service's reply. The first write must get a write grant, so it takes two steps.
    Shared,
    /// The mount runs each command itself, appends it to the journal, and answers at once. The journal is sent to the
    /// service in batches, through one slot.
    Exclusive,
}

/// A planted bug in the failover protocol, which the model checker must detect.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Mistake {
    /// The new engine does not wait for the old one's death.
    NoWait,
    /// The engine starts reading requests before it asks for the resend.
    ResendAfterRead,
    /// A command is sent before its slot is in the arena.
    SlotAfterSend,
    /// A write is answered before its record is accepted.
    RecordAfterReply,
    /// A command is answered before it is in the journal.
    JournalAfterReply,
    /// Resent requests are not compared with the write records in the arena.
    RecordsNotMatched,
    /// A committed write record is freed while its request can still be resent.
    RecordFreedEarly,
    /// An acknowledged journal entry is freed while its request can still be resent.
    EntryFreedEarly,
    /// A command slot is freed while its request can still be resent.
    SlotFreedEarly,
    /// A busy slot is sent again with a new sequence number.
    NewSequence,
    /// The journal is replayed over the service's rows before the result of the batch in flight is known.
    RowsBeforeBatch,
    /// Write records are compared with the service's rows, instead of the rows after replaying the journal.
    RecordsAgainstService,
    /// A batch's slot is freed before the acknowledged journal position is stored.
    SlotBeforeMark,
    /// Without RESEND: a request is copied to its request slot after it was read.
    CopyAfterRead,
    /// Without RESEND: a request in a slot is run although the kernel no longer waits for it.
    AnsweredRunAgain,
}

/// The parameters of one run of the model checker.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The kind of mount.
    pub mode: Mode,
    /// Whether the kernel has FUSE_NOTIFY_RESEND (Linux 6.9). If not, requests are read into request slots.
    pub resend: bool,
    /// The calls of each application, in order; at most four each.
    pub scripts: [&'static [Op]; APPS],
    /// The maximum number of engine deaths.
    pub deaths: u8,
    /// The bug to plant in the engines, if any.
    pub mistake: Option<Mistake>,
}

impl Scope {
    pub(crate) fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.mode == Mode::Exclusive
    }
}
