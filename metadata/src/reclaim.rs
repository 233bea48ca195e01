//! Garbage collection in the background: deleted files and volumes, and spent sessions, are reclaimed in steps.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use meta_raft::Space;
use namespace::{Answer, Command, Envelope, Query, Reply};
use types::VolumeId;

use crate::running::Leading;
use crate::space::Watch;

/// Rows that one command may reclaim.
const STEPS: u32 = 1000;

/// How often to look whether a volume has something to reclaim.
const LOOK: Duration = Duration::from_millis(200);

/// Between two commands while there is more: others have their turn, and a million rows take less than a minute.
const BETWEEN: Duration = Duration::from_millis(20);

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
            (Command::Snapshot(change), _) => {
                change.reclaims().iter().for_each(|volume| self.add(*volume));
                return true;
            }
            (
                Command::CloseSession { volume, .. }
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
            Command::CloseSession { .. } | Command::RegisterNode { .. } | Command::TwoWay(..)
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(volume);
    }

    fn take(&self) -> BTreeSet<VolumeId> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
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
            | Command::Fallocate { .. }
    )
}

/// Reclaims as long as this replica leads. It begins with every volume: what was deleted before is not known.
pub(crate) async fn reclaim(leading: Leading, deleted: Deleted, watch: &Watch) {
    deleted.add(EVERY);
    let mut pause = LOOK;
    while !leading.is_over() {
        meta_raft::sleep(pause).await;
        pause = LOOK;
        if watch.space() == Space::Full {
            continue;
        }
        let mut volumes = deleted.take();
        if volumes.remove(&EVERY)
            && let Ok(Answer::Volumes(all)) = leading.look(&Query::Volumes)
        {
            volumes.extend(all.iter().map(|volume| volume.id));
        }
        for volume in volumes {
            let command = Command::Reclaim { volume, steps: STEPS };
            let envelope = Envelope { slot: None, command };
            match leading.call(envelope).await {
                // The next round goes on, so that several volumes take turns.
                Ok(Reply::Left(left)) if left > 0 => {
                    deleted.add(volume);
                    pause = BETWEEN;
                }
                Ok(Reply::Volume(other)) => {
                    deleted.add(volume);
                    deleted.add(other);
                    pause = BETWEEN;
                }
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }
}
