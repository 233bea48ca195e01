//! A metadata service in memory, for tests: the real state machine, without a log.

use std::collections::VecDeque;

use namespace::{Answer, ChangeLog, Command, Cred, Entry, Envelope, MemoryRows, Query, Reply, RowsError};
use parking_lot::Mutex;
use types::{Nanos, VolumeId};

use crate::{CallError, MetaFuture, MetaService};

/// A fault to inject into one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The command is applied, and the reply is lost.
    LoseReply,
    /// The command is lost before it is applied.
    LoseCall,
    /// The command is refused as read-only before it is logged.
    ReadOnly,
    /// The command is applied, and then the service stops.
    StopAfter,
}

/// A metadata service that keeps its rows only in memory. It applies commands one at a time, with timestamps
/// one microsecond apart.
#[derive(Debug, Default)]
pub struct MemoryService {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    rows: MemoryRows,
    changes: ChangeLog,
    now: i64,
    faults: VecDeque<Fault>,
    reads: u64,
    /// How many of the next reads will lose their answer.
    lost_reads: u32,
    stopped: bool,
    /// If set, the service is read-only for this reason. Promised commands are still applied.
    read_only: Option<String>,
}

impl MemoryService {
    /// A service without volumes.
    pub fn new() -> MemoryService {
        MemoryService::default()
    }

    /// Runs a command outside any session, and returns its reply.
    pub fn run(&self, command: Command) -> Reply {
        self.state.lock().call(Envelope { slot: None, command }).expect("the service runs")
    }

    /// Creates a volume with a size limit in bytes.
    pub fn create_volume(&self, name: &str, limit: u64) -> VolumeId {
        let (name, cred) = (name.as_bytes().to_vec(), Cred { uid: 0, gid: 0 });
        match self.run(Command::CreateVolume { name, limit, hash_key: [1; 16], mode: 0o755, cred }) {
            Reply::Volume(volume) => volume,
            other => panic!("no volume was made: {other:?}"),
        }
    }

    /// Changes the rows without a command, as corruption would.
    pub fn damage(&self, change: impl FnOnce(&mut MemoryRows)) {
        change(&mut self.state.lock().rows);
    }

    /// How many queries the service has received.
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// Injects these faults into the next calls, one per call.
    pub fn fail_next(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state.lock().faults.extend(faults);
    }

    /// The answers to the next `count` reads are lost.
    pub fn lose_reads(&self, count: u32) {
        self.state.lock().lost_reads = count;
    }

    /// Restarts a stopped service. All applied commands are kept.
    pub fn start(&self) {
        let mut state = self.state.lock();
        state.stopped = false;
        state.changes.forget();
    }

    /// Makes the service read-only for the reason `why`, or writable again with `None`.
    pub fn refuse(&self, why: Option<String>) {
        self.state.lock().read_only = why;
    }
}

impl State {
    fn apply(&mut self, envelope: Envelope) -> Result<Reply, CallError> {
        self.now += 1000;
        let entry = Entry { time: Nanos(self.now), commands: vec![envelope] };
        let (batch, mut replies) = namespace::apply(&self.rows, &entry).map_err(stopped)?;
        self.rows.commit(&batch);
        self.changes.note(ChangeLog::volumes_in(&batch));
        Ok(replies.pop().expect("one command has one reply"))
    }

    fn call(&mut self, envelope: Envelope) -> Result<Reply, CallError> {
        if self.stopped {
            return Err(CallError::Stopped("stopped".into()));
        }
        match self.faults.pop_front() {
            None => self.apply(envelope),
            Some(Fault::LoseReply) => {
                self.apply(envelope)?;
                Err(CallError::Lost("the reply".into()))
            }
            Some(Fault::LoseCall) => Err(CallError::Lost("the call".into())),
            Some(Fault::ReadOnly) => Err(CallError::ReadOnly("full".into())),
            Some(Fault::StopAfter) => {
                self.apply(envelope)?;
                self.stopped = true;
                Err(CallError::Stopped("stopped".into()))
            }
        }
    }
}

fn stopped(error: RowsError) -> CallError {
    CallError::Stopped(error.to_string())
}

impl MetaService for MemoryService {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        match self.read_only().filter(|_| !envelope.command.is_essential()) {
            Some(why) => Box::pin(std::future::ready(Err(CallError::ReadOnly(why)))),
            None => self.call_promised(envelope),
        }
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        Box::pin(std::future::ready(self.state.lock().call(envelope)))
    }

    fn read_only(&self) -> Option<String> {
        self.state.lock().read_only.clone()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let mut state = self.state.lock();
        state.reads += 1;
        let answer = match (state.stopped, state.lost_reads) {
            (true, _) => Err(CallError::Stopped("stopped".into())),
            (false, 0) => state.changes.query(&state.rows, &query).map_err(stopped),
            (false, lost) => {
                state.lost_reads = lost - 1;
                Err(CallError::Lost("the answer".into()))
            }
        };
        Box::pin(std::future::ready(answer))
    }
}
