//! A metadata service in memory, for tests: the real state machine, without a log.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use namespace::{Answer, ChangeLog, Command, Cred, Entry, Envelope, MemoryRows, Query, Reply, RowsError};
use types::{Nanos, VolumeId};

use crate::{CallError, MetaFuture, MetaService};

/// What goes wrong with one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// It is applied, and the reply is lost.
    LoseReply,
    /// It is lost before it is applied.
    LoseCall,
    /// It is refused before it is logged.
    ReadOnly,
    /// It is applied, and the service stops.
    StopAfter,
}

/// Applies commands one by one, each at a time of its own, a microsecond after the last. It forgets with the process.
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
    /// Reads whose answer will be lost.
    lost_reads: u32,
    stopped: bool,
    /// Why changes are refused that were not promised.
    read_only: Option<String>,
}

impl MemoryService {
    /// A service without volumes.
    pub fn new() -> MemoryService {
        MemoryService::default()
    }

    /// Runs a command of no session, and answers its reply.
    pub fn run(&self, command: Command) -> Reply {
        self.state().call(Envelope { slot: None, command }).expect("the service runs")
    }

    /// A new volume of so many bytes.
    pub fn create_volume(&self, name: &str, limit: u64) -> VolumeId {
        let (name, cred) = (name.as_bytes().to_vec(), Cred { uid: 0, gid: 0 });
        match self.run(Command::CreateVolume { name, limit, hash_key: [1; 16], mode: 0o755, cred }) {
            Reply::Volume(volume) => volume,
            other => panic!("no volume was made: {other:?}"),
        }
    }

    /// How many queries it has got.
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// The next calls meet these, one each.
    pub fn fail_next(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state().faults.extend(faults);
    }

    /// The answers to the next `count` reads are lost.
    pub fn lose_reads(&self, count: u32) {
        self.state().lost_reads = count;
    }

    /// Starts again after it has stopped, with all that it had applied.
    pub fn start(&self) {
        let mut state = self.state();
        state.stopped = false;
        state.changes.forget();
    }

    /// Refuses changes that were not promised, or takes them again.
    pub fn refuse(&self, why: Option<String>) {
        self.state().read_only = why;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        Box::pin(std::future::ready(self.state().call(envelope)))
    }

    fn read_only(&self) -> Option<String> {
        self.state().read_only.clone()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let mut state = self.state();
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
