//! Garbage collection in the background: deleted files and volumes, and spent sessions, are reclaimed in steps. The same steps
//! flatten clones, which takes space, so `flattening` decides when they may.

mod flattening;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meta_raft::{LsmRows, Space};
use namespace::{Answer, ChangeMark, Changed, Command, Envelope, Query, Reply, SnapshotChange};
use parking_lot::Mutex;
use types::VolumeId;

use self::flattening::Flattenings;
use crate::changed::ChangedVolumes;
use crate::running::Leading;
use crate::space::Watch;

/// Rows that one command may reclaim.
const STEPS: u32 = 1000;

/// How often to look whether a volume has something to reclaim.
const LOOK: Duration = Duration::from_millis(250);

/// Between two commands while there is more: others have their turn, and a million rows take less than a minute.
const BETWEEN: Duration = Duration::from_millis(20);

/// How often the clones that wait to be flattened are checked for other work. A look can precede the command that has caused it.
const WAITING_LOOK: Duration = Duration::from_secs(2);

/// Volumes that are searched for work before other tasks have their turn.
const SEARCHED_AT_ONCE: usize = 256;

/// Stands for all volumes: none has this number.
const EVERY: VolumeId = VolumeId(0);

/// Volumes in which something was deleted since they were last reclaimed.
#[derive(Clone, Default)]
pub(crate) struct Deleted(Arc<Mutex<BTreeSet<VolumeId>>>);

impl Deleted {
    /// Notes what a command may leave to reclaim. Returns whether no later command is sure to do so: then it is to be
    /// noted again when it has been applied, for the look that it needs could have been before.
    pub(crate) fn note(&self, envelope: &Envelope) -> bool {
        let volume = match (&envelope.command, envelope.slot) {
            (Command::RegisterNode { .. }, _) => EVERY,
            // The command does not name the plan's volumes. The search visits only those that have changed.
            (Command::Snapshot(SnapshotChange::BackupPlan(_)), _) => {
                self.add(EVERY);
                return true;
            }
            (Command::Snapshot(change), _) => {
                change.reclaims().iter().for_each(|volume| self.add(*volume));
                return true;
            }
            (
                Command::CloseSession { volume, .. }
                | Command::FenceSession { volume, .. }
                | Command::Settle { volume, .. }
                | Command::TwoWay(volume, _)
                | Command::DeleteVolume { volume },
                _,
            ) => *volume,
            (Command::Journal { commands }, Some(slot))
                if commands.iter().any(|item| may_delete(&item.command)) =>
            {
                slot.volume
            }
            (command, Some(slot)) if may_delete(command) => slot.volume,
            _ => return false,
        };
        self.add(volume);
        matches!(
            envelope.command,
            Command::CloseSession { .. }
                | Command::FenceSession { .. }
                | Command::RegisterNode { .. }
                | Command::TwoWay(..)
        )
    }

    /// Notes a command again, once it has been applied.
    pub(crate) fn note_applied(&self, envelope: &Envelope, reply: &Reply) {
        self.note(envelope);
        if let Reply::Volume(clone) = reply {
            self.add(*clone);
        }
    }

    fn add(&self, volume: VolumeId) {
        self.0.lock().insert(volume);
    }

    fn take(&self) -> BTreeSet<VolumeId> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Whether something may be left to reclaim after a mount's command.
fn may_delete(command: &Command) -> bool {
    let command: &Command = match command {
        Command::ForRequest { command, .. } => &command.0,
        command => command,
    };
    matches!(
        command,
        Command::Unlink { .. }
            | Command::Rmdir { .. }
            | Command::Rename { .. }
            | Command::Unpin { .. }
            | Command::UnpinAll { .. }
            | Command::SetAttr { .. }
            | Command::Commit(_)
            | Command::Replay(_)
            | Command::Fallocate { .. }
    )
}

/// Reclaims as long as this replica leads. It begins with every volume: what was deleted before is not known.
pub(crate) async fn reclaim(
    leading: Leading,
    deleted: Deleted,
    changed: &ChangedVolumes,
    watch: &Watch,
    rows: &LsmRows,
) {
    deleted.add(EVERY);
    let (mut has_more, mut searched) = (false, None);
    let (mut flattenings, mut looked) = (Flattenings::default(), Instant::now());
    while !leading.is_over() {
        match std::mem::take(&mut has_more) {
            true => meta_raft::sleep(BETWEEN).await,
            false => meta_raft::sleep_aligned(LOOK).await,
        }
        if watch.space() == Space::Full {
            continue;
        }
        let mut volumes = deleted.take();
        if volumes.remove(&EVERY) {
            volumes.extend(search(&leading, changed, &mut searched).await);
        }
        if looked.elapsed() >= WAITING_LOOK {
            volumes.extend(flattenings.all());
            looked = Instant::now();
        }
        volumes.extend(flattenings.current());
        for &volume in &volumes {
            // If the rows cannot be read, the command reports it.
            let copy = namespace::pending_copy(&leading.partition.view(), volume).unwrap_or(None);
            flattenings.note(volume, copy);
        }
        let copying = flattenings.choose(|| watch.spare(rows));
        volumes.extend(copying);
        for volume in volumes {
            let Some(steps) = flattenings.steps(volume, copying) else { continue };
            let command = Command::Reclaim { volume, steps };
            let envelope = Envelope { slot: None, command };
            match leading.call(envelope).await {
                // The next round goes on, so that several volumes take turns.
                Ok(Reply::Left(left)) if left > 0 => {
                    deleted.add(volume);
                    has_more = true;
                }
                Ok(Reply::Volume(other)) => {
                    deleted.add(volume);
                    deleted.add(other);
                    has_more = true;
                }
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }
}

/// The volumes that have something to reclaim, of those that have changed since the last search. It writes nothing to the log.
async fn search(leading: &Leading, changed: &ChangedVolumes, last: &mut Option<ChangeMark>) -> Vec<VolumeId> {
    let Changed { mark, volumes } = changed.since(last.as_slice());
    let volumes = match volumes {
        Some(volumes) => volumes,
        None => match changed.look(leading, &Query::Volumes) {
            Ok(Answer::Volumes(all)) => all.iter().map(|volume| volume.id).collect(),
            _ => return Vec::new(),
        },
    };
    *last = Some(mark);
    let mut found = Vec::new();
    for (at, some) in volumes.chunks(SEARCHED_AT_ONCE).enumerate() {
        if at > 0 {
            meta_raft::sleep(Duration::from_millis(1)).await;
        }
        let rows = leading.partition.view();
        // If the rows cannot be read, the command reports it.
        found.extend(some.iter().filter(|volume| namespace::needs_reclaim(&rows, **volume).unwrap_or(true)));
    }
    found
}
