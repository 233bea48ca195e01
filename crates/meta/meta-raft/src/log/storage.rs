//! Implements openraft's log storage interface for one group: append, truncate, purge and vote.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use planted_bugs::Bug;
use tokio::sync::{mpsc, oneshot};

use super::recover::{Contents, Logged, SPAN_BYTES, SPAN_ENTRIES};
use super::writer::{Done, Job, LogShared};
use crate::raft_types::{EntryT, LogIdT, Types, VoteT, payload_of};
use crate::record::{Position, Record};

/// The log of one group.
#[derive(Clone)]
pub(crate) struct GroupLog {
    pub(crate) shared: Arc<LogShared>,
    pub(crate) queue: mpsc::Sender<Job>,
}

impl GroupLog {
    async fn send(&self, records: Vec<Record>, done: Done) -> io::Result<()> {
        let sent = self.queue.send(Job { records, done }).await;
        sent.map_err(|_| io::Error::other("the log has stopped"))
    }

    /// Queues records and waits until they are durable.
    async fn write(&self, records: Vec<Record>) -> io::Result<()> {
        let (done, durable) = oneshot::channel();
        self.send(records, Done::Waiter(done)).await?;
        durable.await.map_err(|_| io::Error::other("the log has stopped"))?
    }

    /// Rewrites the purge mark and the vote at the end of the log, so that the space before the oldest entry can be
    /// freed. Not durable on return.
    pub(crate) async fn tidy(&self) -> io::Result<()> {
        let records = {
            let contents = self.shared.contents();
            let first = contents.entries.front().map_or(u64::MAX, |logged| logged.lsn);
            if contents.needed_from() == first {
                // Rewriting the marks would free no space. Doing it repeatedly while Raft cannot purge would fill the
                // log.
                return Ok(());
            }
            marks(&contents)
        };
        self.send(records, Done::Free).await
    }

    /// Returns the records that must precede an append that starts at index `first`.
    ///
    /// A leader may send the entries that follow a snapshot before the log has been purged up to that snapshot, which
    /// would leave a gap. In that case, this waits until the snapshot is installed, purges the log, and returns the
    /// marks.
    async fn after_snapshot(&self, first: u64) -> Vec<Record> {
        if first <= self.shared.contents().next() {
            return Vec::new();
        }
        let mut installed = self.shared.installed.subscribe();
        let is_before = |installed: &Option<Position>| installed.is_some_and(|at| at.index + 1 >= first);
        // Cannot fail: `self` keeps the channel's sender alive.
        let upto = installed.wait_for(is_before).await.ok().and_then(|upto| *upto);
        let mut contents = self.shared.contents();
        if let Some(upto) = upto {
            contents.purge(upto);
            contents.purge_lsn = None;
        }
        marks(&contents)
    }

    fn range(&self, range: impl RangeBounds<u64>, max: usize, max_bytes: u64) -> Vec<EntryT> {
        let from = match range.start_bound() {
            Bound::Included(at) => *at,
            Bound::Excluded(at) => at + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(at) => at + 1,
            Bound::Excluded(at) => *at,
            Bound::Unbounded => u64::MAX,
        };
        self.shared.contents().range(from, to, max, max_bytes).cloned().collect()
    }
}

/// The records that must survive when earlier log space is freed: the purge mark and the vote.
fn marks(contents: &Contents) -> Vec<Record> {
    let last = contents.last().map_or(0, |last| last.index);
    let purge = contents.purged.map(|upto| Record::Purge { upto, last });
    purge.into_iter().chain(contents.vote.map(Record::Vote)).collect()
}

impl RaftLogReader<Types> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<EntryT>, io::Error> {
        Ok(self.range(range, usize::MAX, u64::MAX))
    }

    async fn read_vote(&mut self) -> Result<Option<VoteT>, io::Error> {
        Ok(self.shared.contents().vote.map(Into::into))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<EntryT>, io::Error> {
        Ok(self.range(start..end, SPAN_ENTRIES, SPAN_BYTES))
    }
}

impl RaftLogStorage<Types> for GroupLog {
    type LogReader = GroupLog;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let contents = self.shared.contents();
        Ok(LogState {
            last_purged_log_id: contents.purged.map(Into::into),
            last_log_id: contents.last().map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> GroupLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteT) -> Result<(), io::Error> {
        let ballot = vote.into();
        // `vote_lsn` stays at the older vote until this one is durable.
        self.shared.contents().vote = Some(ballot);
        if planted_bugs::is(Bug::VoteNotDurable) {
            return self.send(vec![Record::Vote(ballot)], Done::Nothing).await;
        }
        self.write(vec![Record::Vote(ballot)]).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryT> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut entries = entries.into_iter().peekable();
        let mut records = Vec::new();
        if let Some(first) = entries.peek() {
            records = self.after_snapshot(first.log_id.index).await;
        }
        {
            let mut contents = self.shared.contents();
            for entry in entries {
                let expected = contents.next();
                assert!(entry.log_id.index == expected, "openraft appends behind the last entry");
                let payload = payload_of(&entry);
                let record = Record::Entry { position: entry.log_id.into(), payload };
                contents.entries.push_back(Logged { entry, lsn: u64::MAX, bytes: record.bytes() });
                records.push(record);
            }
        }
        self.shared.appended.notify_waiters();
        if planted_bugs::is(Bug::EntryNotDurable) {
            callback.io_completed(Ok(()));
            return self.send(records, Done::Nothing).await;
        }
        self.send(records, Done::Flushed(callback)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdT>) -> Result<(), io::Error> {
        let keep = last_log_id.map(Position::from);
        {
            let mut contents = self.shared.contents();
            contents.truncate(keep);
            contents.truncations += 1;
        }
        let mut record = keep;
        if planted_bugs::is(Bug::TruncateTooMuch) {
            record = keep.map(|keep| Position { index: keep.index.saturating_sub(1), ..keep });
        }
        self.write(vec![Record::Truncate(record)]).await?;
        // Records are written in order, so all entries that the truncation keeps are durable too.
        self.shared.durable.send_replace(keep);
        Ok(())
    }

    /// Not durable on return. The entries stay on disk until the purge mark is durable.
    async fn purge(&mut self, log_id: LogIdT) -> Result<(), io::Error> {
        let upto = Position::from(log_id);
        self.shared.purges.fetch_add(1, Ordering::Relaxed);
        let records = {
            let mut contents = self.shared.contents();
            contents.purge(upto);
            contents.purge_lsn = None;
            marks(&contents)
        };
        self.send(records, Done::Free).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::{GroupLog, LogShared};
    use crate::log::{Contents, Recovered};
    use crate::record::{Ballot, Payload, Position, Record};
    use crate::runtime::Executor;

    #[test]
    fn marks_are_written_anew_only_if_they_hold_the_log_back() {
        let vote = Record::Vote(Ballot { term: 1, node: 1, committed: true });
        let entry = Record::Entry { position: Position { term: 1, index: 0 }, payload: Payload::Blank };
        for (records, is_written) in [([&vote, &entry], true), ([&entry, &vote], false)] {
            let records = records.iter().zip(1..).map(|(record, lsn)| {
                let (kind, body) = record.encode(0);
                Recovered { lsn, kind, body }
            });
            let contents = Contents::read(0, records).unwrap();
            let (queue, mut jobs) = mpsc::channel(1);
            let log = GroupLog { shared: LogShared::new(0, contents, 0, 0), queue };
            Executor::new(0).run(log.tidy()).unwrap();
            assert_eq!(jobs.try_recv().is_ok(), is_written);
        }
    }
    #[test]
    fn a_mark_may_name_entries_that_are_void_behind_it() {
        let at = |index| Position { term: 1, index };
        let read = |records: &[Record]| {
            let records = records.iter().zip(1..).map(|(record, lsn)| {
                let (kind, body) = record.encode(0);
                Recovered { lsn, kind, body }
            });
            Contents::read(0, records).map(|contents| contents.next())
        };
        let mark = Record::Purge { upto: at(16), last: 18 };
        assert!(read(std::slice::from_ref(&mark)).is_err(), "17 and 18 are lost");
        assert!(read(&[mark.clone(), Record::Truncate(Some(at(17)))]).is_err(), "17 is lost");
        assert_eq!(read(&[mark, Record::Truncate(Some(at(16)))]).unwrap(), 17);
    }
}
