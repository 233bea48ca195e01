//! Chooses the commands of each log entry, so that volumes take turns.
//!
//! # Which commands may pass each other
//!
//! A command is checked against the rows when it is applied, so any order of concurrent commands is valid. Order matters only to a
//! caller that sends a command before it has the reply to an earlier one. It may have given up on that one, and rely on the later
//! command to come after it: a node registers again to end the sessions that it may have opened, for example.
//!
//! Therefore only the routine commands of one volume's sessions and its garbage collection are reordered, and only relative to
//! those of other volumes. Every other command is a *barrier*, which passes no command and is passed by none. These include all
//! that concern nodes, disks, snapshots, clones, or the start and end of a session or a volume.
//!
//! # The size of an entry
//!
//! A command waits while the entries in flight and its own are applied. While volumes compete, each therefore adds only one turn
//! to an entry. Entries still grow with the number of volumes, so that many volumes need no more flushes.

use std::collections::BTreeMap;
use std::time::Duration;

use budget::{Contention, FairQueue};
use namespace::{Command, Envelope};
use tokio::sync::mpsc;
use types::VolumeId;

use super::{CALLS, Call};

/// The maximum number of commands in one log entry.
const COMMANDS: usize = 512;

/// No more commands are added to a log entry once it has reached this size.
const BYTES: usize = 256 * 1024;

/// The cost of a turn. Each command costs its [work](Command::work), also within a mount's batch.
pub(super) const TURN: u32 = 64;

/// This many bytes cost as much as a command.
const BYTES_PER_COMMAND: usize = 4096;

/// The commands that wait for the log.
pub(super) struct Turns {
    arrivals: mpsc::Receiver<Call>,
    queue: FairQueue<Call>,
    /// A barrier that waits for `queue` to empty. Later commands stay in `arrivals`.
    barrier: Option<Call>,
    /// A command that could not join the previous entry, because of its size or its tenure.
    held: Option<Call>,
    contention: Contention,
}

impl Turns {
    pub(super) fn new(arrivals: mpsc::Receiver<Call>) -> Turns {
        let (queue, contention) = (FairQueue::new(TURN), Contention::new());
        Turns { arrivals, queue, barrier: None, held: None, contention }
    }

    /// Waits for a command. Returns `false` once all are taken and all senders are gone.
    pub(super) async fn wait(&mut self) -> bool {
        if self.queue.is_empty() && self.barrier.is_none() && self.held.is_none() {
            let Some(call) = self.arrivals.recv().await else { return false };
            self.add(call);
        }
        true
    }

    /// Takes the commands of the next entry, which are of one tenure. There is at least one after [`Turns::wait`].
    pub(super) fn take_entry(&mut self, bytes_max: usize, now: Duration) -> Vec<Call> {
        let (mut calls, mut bytes, mut spent) = (Vec::<Call>::new(), 0, BTreeMap::new());
        while calls.len() < COMMANDS && bytes < BYTES {
            let Some(call) = self.held.take().or_else(|| self.next(&mut spent, now)) else { break };
            if calls
                .first()
                .is_some_and(|first| bytes + call.bytes > bytes_max || call.tenure != first.tenure)
            {
                self.held = Some(call);
                break;
            }
            bytes += call.bytes;
            calls.push(call);
        }
        debug_assert!(bytes <= bytes_max, "the commands of an entry fit in one log record");
        calls
    }

    /// The next command for an entry. `spent` is the cost that each volume has in it.
    fn next(&mut self, spent: &mut BTreeMap<VolumeId, u64>, now: Duration) -> Option<Call> {
        while self.barrier.is_none()
            && self.queue.len() < CALLS
            && let Ok(call) = self.arrivals.try_recv()
        {
            self.add(call);
        }
        if self.queue.is_empty() {
            return self.barrier.take();
        }
        // Small entries would only delay those who wait behind a barrier.
        let is_limited = self.barrier.is_none() && self.contention.is_contended(now);
        let has_turn = |volume: VolumeId, _| {
            !is_limited || spent.get(&volume).is_none_or(|cost| *cost < u64::from(TURN))
        };
        let (volume, cost) = self.queue.next_turn(has_turn)?;
        *spent.entry(volume).or_default() += cost;
        self.queue.pop_of(volume).inspect(|call| self.contention.count_wait(volume, call.queued, now))
    }

    fn add(&mut self, call: Call) {
        let Some(volume) = routine_volume(&call.envelope) else {
            self.barrier = Some(call);
            return;
        };
        // No application waits for the others.
        if call.envelope.slot.is_some() {
            self.contention.note(volume, call.queued);
        }
        self.queue.push(volume, cost_of(&call) as u64, call);
    }
}

/// About how long a command takes to log and apply, in units of a simple one.
pub(super) fn cost_of(call: &Call) -> usize {
    call.envelope.command.work() + call.bytes / BYTES_PER_COMMAND
}

/// The volume in whose turn a command goes, or `None` for a barrier.
fn routine_volume(envelope: &Envelope) -> Option<VolumeId> {
    match &envelope.command {
        Command::Settle { volume, .. }
        | Command::Reclaim { volume, .. }
        | Command::RecordLeases { volume, .. }
        | Command::RecordScope { volume, .. } => Some(*volume),
        _ => envelope.slot.map(|slot| slot.volume),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use namespace::{Command, Commit, Content, Envelope, Segment, SlotRef};
    use tokio::sync::{mpsc, oneshot};
    use types::{Dseq, Epoch, ExtentId, Grant, Ino, SessionId, VolumeId};

    use super::{CALLS, Call, Turns};

    fn entries(volumes: &[u32]) -> Vec<Vec<usize>> {
        entries_of_commits(volumes, 1)
    }

    /// Queues a commit of so many segments for each volume, where 0 stands for a barrier. Returns the entries, with the positions
    /// of their commands.
    fn entries_of_commits(volumes: &[u32], segments: usize) -> Vec<Vec<usize>> {
        let (sender, arrivals) = mpsc::channel(CALLS);
        for (position, volume) in volumes.iter().enumerate() {
            let slot = SlotRef {
                volume: VolumeId(*volume),
                session: SessionId(1),
                epoch: Epoch(1),
                slot: 0,
                seq: 1,
            };
            let extent = ExtentId { volume: slot.volume, session: slot.session, counter: 1 };
            let segments = vec![Segment { start: 0, len: 1, extent, offset: 0 }; segments];
            let command = Command::Commit(Commit {
                ino: Ino(position as u64),
                grant: Grant(1),
                applied: Dseq(1),
                content: Content::Segments { extents: Vec::new(), segments },
                size: 1,
                mtime: None,
                kill_priv: false,
            });
            let (envelope, reply) =
                (Envelope { slot: (*volume != 0).then_some(slot), command }, oneshot::channel().0);
            assert!(
                sender
                    .try_send(Call { tenure: None, envelope, bytes: 100, queued: Duration::ZERO, reply })
                    .is_ok()
            );
        }
        let position = |call: Call| match call.envelope.command {
            Command::Commit(commit) => commit.ino.0 as usize,
            _ => unreachable!("no other command was queued"),
        };
        let mut turns = Turns::new(arrivals);
        let entries = std::iter::repeat_with(|| turns.take_entry(1 << 20, Duration::ZERO));
        entries
            .take_while(|entry| !entry.is_empty())
            .map(|entry| entry.into_iter().map(position).collect())
            .collect()
    }

    #[test]
    fn a_volume_fills_entries_while_it_is_alone_and_takes_turns_otherwise() {
        let mut volumes = vec![1; 1000];
        assert_eq!(entries(&volumes).iter().map(Vec::len).collect::<Vec<_>>(), [512, 488]);
        volumes.push(2);
        let shared = entries(&volumes);
        assert_eq!((shared[0].len(), shared[0].last(), shared[1].len()), (65, Some(&1000), 64));
    }

    #[test]
    fn a_commit_of_many_segments_is_a_whole_turn() {
        let volumes = [1, 1, 1, 2];
        assert_eq!(entries_of_commits(&volumes, 2).len(), 1);
        assert_eq!(entries_of_commits(&volumes, 256), [vec![0, 3], vec![1], vec![2]]);
    }

    #[test]
    fn nothing_passes_a_barrier_or_a_command_of_its_own_volume() {
        for period in [7, 50, 300] {
            let volume = |at: u32| if at.is_multiple_of(period) { 0 } else { 1 + at * at % 11 % 3 };
            let volumes: Vec<u32> = (0..1000).map(volume).collect();
            let order = entries(&volumes).concat();
            assert!(order.len() == volumes.len() && !order.is_sorted(), "period {period}");
            for (at, later) in order.iter().enumerate() {
                for passed in order[at..].iter().filter(|other| *other < later) {
                    let (one, other) = (volumes[*later], volumes[*passed]);
                    assert!(
                        one != other && one != 0 && other != 0,
                        "period {period}: {later} passed {passed}"
                    );
                }
            }
        }
    }
}
