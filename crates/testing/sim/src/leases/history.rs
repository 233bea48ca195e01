//! The calls of a world, and the check that each one saw every change that had completed before it began.
//!
//! The volume is a set of registers. A call may see the value of a change unless another change of that register began after the
//! first had ended, and had ended or been seen before the call began. A mount that is fenced
//! may lose unsynced changes. A sync that succeeds makes the writes before it binding, so a loss that goes unreported shows as a
//! stale result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{bail, ensure};
use tokio::time::Instant;
use types::Ino;

/// A register. Each begins with the value 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    /// The inode that has this name in a directory.
    Name(Ino, &'static str),
    /// The permission bits that differ from those of a new inode.
    Mode(Ino),
    /// The number that was written to this cell of a file.
    Cell(Ino, u64),
    /// 1 if the file's size includes this cell.
    Reaches(Ino, u64),
    /// 1 if the record with this number was appended to a file.
    Record(Ino, u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Value {
    Is(u64),
    /// Anything but 0.
    Present,
    /// The inode that had this name during the call.
    MovedFrom(Key),
}

/// Identifies a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct CallId(usize);

struct Call {
    name: &'static str,
    mount: u64,
    /// Its mount may lose what it has acknowledged.
    writes_back: bool,
    /// Positions in the order of all beginnings and ends. A call with an unknown effect has no end.
    begin: u64,
    end: u64,
    began_at: Instant,
    ended_at: Option<Instant>,
}

/// The call of a register's first value.
const INITIAL: CallId = CallId(0);

pub(super) struct History {
    position: u64,
    calls: Vec<Call>,
    counts: BTreeMap<&'static str, u64>,
    changes: BTreeMap<Key, Vec<(CallId, Value)>>,
    /// In the order of their ends.
    results: Vec<(CallId, Key, Value)>,
    /// How many records calls have found in files by their sizes.
    lengths: Vec<(CallId, Ino, u64)>,
    /// The syncs that have succeeded, each with the position from which its descriptor has to report losses.
    syncs: Vec<(CallId, Ino, u64)>,
    /// The calls whose results may be stale.
    excused: BTreeSet<CallId>,
}

/// A time in which a mount may have lost unsynced changes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    pub(super) mount: u64,
    /// Calls that end from then on may miss the changes.
    pub(super) from: Instant,
    /// Changes that begin later are safe.
    pub(super) until: Option<Instant>,
}

/// Which changes may be lost.
struct Fates<'a> {
    losses: &'a [Loss],
    /// The writes that an fsync has made durable.
    synced: BTreeSet<CallId>,
}

impl Loss {
    /// Whether a `later` call may miss a change.
    fn separates(&self, change: &Call, later: &Call) -> bool {
        self.mount == change.mount
            && self.until.is_none_or(|until| change.began_at <= until)
            && later.ended_at.is_none_or(|end| self.from <= end)
    }
}

impl History {
    pub(super) fn new() -> History {
        let began_at = Instant::now();
        let initial = Call {
            name: "format",
            mount: u64::MAX,
            writes_back: false,
            begin: 0,
            end: 0,
            began_at,
            ended_at: Some(began_at),
        };
        let (counts, changes, results, lengths, syncs, excused) = Default::default();
        History { position: 0, calls: vec![initial], counts, changes, results, lengths, syncs, excused }
    }

    pub(super) fn begin(&mut self, name: &'static str, mount: u64, writes_back: bool) -> CallId {
        self.position += 1;
        *self.counts.entry(name).or_default() += 1;
        let (begin, began_at) = (self.position, Instant::now());
        self.calls.push(Call { name, mount, writes_back, begin, end: u64::MAX, began_at, ended_at: None });
        CallId(self.calls.len() - 1)
    }

    /// Ends a call. Unless it `is_certain`, its changes may take effect at any later time, or never.
    pub(super) fn end(&mut self, call: CallId, is_certain: bool) {
        self.position += 1;
        self.calls[call.0].ended_at = Some(Instant::now());
        if is_certain {
            self.calls[call.0].end = self.position;
        }
    }

    /// Notes a change that a call is about to attempt.
    pub(super) fn change(&mut self, call: CallId, key: Key, value: Value) {
        self.changes.entry(key).or_default().push((call, value));
    }

    /// Takes back the change of a call that was refused.
    pub(super) fn withdraw(&mut self, call: CallId, key: Key) {
        self.changes.entry(key).or_default().retain(|(other, _)| *other != call);
    }

    /// Ignores the results of a call.
    pub(super) fn excuse(&mut self, call: CallId) {
        self.excused.insert(call);
    }

    pub(super) fn is_excused(&self, call: CallId) -> bool {
        self.excused.contains(&call)
    }

    pub(super) fn result(&mut self, call: CallId, key: Key, value: Value) {
        if !self.is_excused(call) {
            self.results.push((call, key, value));
        }
    }

    pub(super) fn length(&mut self, call: CallId, ino: Ino, records: u64) {
        if !self.is_excused(call) {
            self.lengths.push((call, ino, records));
        }
    }

    /// The current position in the order of all beginnings and ends.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Notes a successful sync. Its descriptor was opened, or has last reported an error, at the position `since`.
    pub(super) fn sync(&mut self, call: CallId, ino: Ino, since: u64) {
        self.syncs.push((call, ino, since));
    }

    /// The writes that a sync on their mount has covered. It does not cover a loss that its descriptor need not report.
    fn synced(&self, losses: &[Loss]) -> BTreeSet<CallId> {
        let mut synced = BTreeSet::new();
        for (sync, ino, since) in self.syncs.iter().copied() {
            let sync = &self.calls[sync.0];
            let cells = self.changes.range(Key::Cell(ino, 0)..=Key::Cell(ino, u64::MAX));
            let records = self.changes.range(Key::Record(ino, 0)..=Key::Record(ino, u64::MAX));
            let writes = cells.chain(records).flat_map(|(_, changes)| changes).map(|(write, _)| *write);
            synced.extend(writes.filter(|write| {
                let write = &self.calls[write.0];
                let is_covered =
                    write.begin > since || !losses.iter().any(|loss| loss.separates(write, sync));
                write.mount == sync.mount && write.end < sync.begin && is_covered
            }));
        }
        synced
    }

    /// Each call with its mount and its time so far.
    pub(super) fn spans(&self) -> impl Iterator<Item = (CallId, u64, Range<Instant>)> {
        let span = |call: &Call| call.began_at..call.ended_at.unwrap_or_else(Instant::now);
        self.calls.iter().enumerate().map(move |(number, call)| (CallId(number), call.mount, span(call)))
    }

    /// The numbers of the records whose append to a file has begun, each with its call.
    pub(super) fn records(&self, ino: Ino) -> impl Iterator<Item = (u64, CallId)> {
        let all = self.changes.range(Key::Record(ino, 0)..=Key::Record(ino, u64::MAX));
        all.filter_map(|(key, changes)| match key {
            Key::Record(_, number) => Some((*number, changes.first()?.0)),
            _ => None,
        })
    }

    /// How often each call was made.
    pub(super) fn calls(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    pub(super) fn unfinished(&self) -> String {
        let calls = (0..self.calls.len()).filter(|call| self.calls[*call].ended_at.is_none());
        calls.map(|call| self.describe(CallId(call))).collect::<Vec<_>>().join("; ")
    }

    pub(super) fn describe(&self, call: CallId) -> String {
        let Call { name, mount, began_at, ended_at, .. } = &self.calls[call.0];
        let time = |at: &Instant| format!("{:.3}", (*at - self.calls[0].began_at).as_secs_f64());
        let end = ended_at.as_ref().map(time).unwrap_or_default();
        format!("{name} on node {mount} at {}..{end} s", time(began_at))
    }

    pub(super) fn check(&self, losses: &[Loss]) -> anyhow::Result<()> {
        let fates = &Fates { losses, synced: self.synced(losses) };
        // For each register: calls that have seen a change, each with the calls that may have made it, in their order.
        let mut witnesses = BTreeMap::<Key, Vec<(CallId, Vec<CallId>)>>::new();
        for (call, key, value) in self.results.iter().copied() {
            let witnesses = witnesses.entry(key).or_default();
            // A kernel learns of its own changes only from the reply, when a direct read may have shown them already.
            let is_own = |source: &CallId| {
                let (source, call) = (&self.calls[source.0], &self.calls[call.0]);
                source.mount == call.mount && source.end > call.begin
            };
            // The size of a stalled file shows writes that a fence can still undo.
            let is_undone = |(witness, sources): &&(CallId, Vec<CallId>)| {
                matches!(key, Key::Reaches(..))
                    && self.calls[witness.0].name == "stat"
                    && sources.iter().any(|source| self.may_be_lost(*source, call, fates))
            };
            let seen = witnesses
                .iter()
                .filter(|witnessed| !is_undone(witnessed))
                .filter(|(witness, sources)| self.binds(*witness, call, fates) && !sources.iter().any(is_own))
                .map(|(witness, sources)| (*witness, self.calls[sources[0].0].begin));
            let (newer, horizon) =
                seen.fold(self.horizon(call, key, fates), |a, b| if b.1 > a.1 { b } else { a });
            let sources = self.visible(call, key, horizon);
            let sources = sources.filter(|change| self.may_give(*change, value, fates, &mut BTreeSet::new()));
            let mut sources: Vec<CallId> = sources.map(|(source, _)| source).collect();
            sources.sort_unstable();
            match sources.first() {
                Some(first) if self.calls[first.0].begin > horizon => witnesses.push((call, sources)),
                Some(_) => {}
                None => bail!(
                    "stale result: {} found {value:?} in {key:?}, after {}; expected one of {:?}",
                    self.describe(call),
                    self.describe(newer),
                    self.visible(call, key, horizon).map(|(_, value)| value).collect::<Vec<_>>(),
                ),
            }
        }
        for (call, ino, found) in self.lengths.iter().copied() {
            let least =
                self.records(ino).filter(|(_, append)| self.binds(*append, call, fates)).count() as u64;
            ensure!(
                found >= least,
                "stale size: {} found {found} of {least} records in {ino}",
                self.describe(call)
            );
        }
        Ok(())
    }

    /// Whether a `later` call must respect what an `earlier` one has done or seen.
    fn binds(&self, earlier: CallId, later: CallId, fates: &Fates<'_>) -> bool {
        self.calls[earlier.0].end < self.calls[later.0].begin && !self.may_be_lost(earlier, later, fates)
    }

    /// Whether a fence between two calls may have undone the `earlier` one.
    fn may_be_lost(&self, earlier: CallId, later: CallId, fates: &Fates<'_>) -> bool {
        let (first, second) = (&self.calls[earlier.0], &self.calls[later.0]);
        first.writes_back
            && fates.losses.iter().any(|loss| loss.separates(first, second))
            && !fates.synced.contains(&earlier)
    }

    fn changes_of(&self, key: Key) -> impl Iterator<Item = (CallId, Value)> {
        std::iter::once((INITIAL, Value::Is(0))).chain(self.changes.get(&key).into_iter().flatten().copied())
    }

    /// The last change to begin of those that a call must respect, and its beginning.
    fn horizon(&self, call: CallId, key: Key, fates: &Fates<'_>) -> (CallId, u64) {
        let binding =
            self.changes_of(key).map(|(change, _)| change).filter(|change| self.binds(*change, call, fates));
        let last = binding.max().unwrap_or(INITIAL);
        (last, self.calls[last.0].begin)
    }

    /// The changes of other calls that a call may see.
    fn visible(&self, call: CallId, key: Key, horizon: u64) -> impl Iterator<Item = (CallId, Value)> {
        self.changes_of(key).filter(move |(change, _)| {
            let Call { begin, end, .. } = self.calls[change.0];
            *change != call && begin < self.calls[call.0].end && end >= horizon
        })
    }

    /// Whether a change may have stored the `wanted` value. `tried` has the renames that were followed already.
    fn may_give(
        &self,
        change: (CallId, Value),
        wanted: Value,
        fates: &Fates<'_>,
        tried: &mut BTreeSet<CallId>,
    ) -> bool {
        match (change.1, wanted) {
            (Value::Is(stored), Value::Is(wanted)) => stored == wanted,
            (stored, Value::Present) => stored != Value::Is(0),
            (_, Value::Is(0) | Value::MovedFrom(_)) => false,
            (Value::Present, _) => true,
            (Value::MovedFrom(from), _) => {
                tried.insert(change.0)
                    && self
                        .visible(change.0, from, self.horizon(change.0, from, fates).1)
                        .any(|source| self.may_give(source, wanted, fates, tried))
            }
        }
    }
}
