//! Snapshots, clones and the trash, for the command line, the volume API and the leader's own schedule.
//!
//! | module | has |
//! |---|---|
//! | `catalog`, `held` | reading volumes and their snapshots; the space that those hold |
//! | `taking`, `clones`, `trash` | the operations, with the reasons for which they are refused |
//! | `admin`, `requests` | the requests of `holdfast snapshot`, and those of the volume API |
//! | `keeper`, `schedule`, `tended` | what the leader does by itself, and for which volumes |
//! | `early_purge` | when the trash gives way to writes |

pub(crate) mod admin;
pub(crate) mod catalog;
pub(crate) mod clones;
pub(crate) mod early_purge;
pub(crate) mod held;
pub(crate) mod keeper;
pub(crate) mod requests;
mod schedule;
pub(crate) mod taking;
mod tended;
#[cfg(test)]
mod tests;
pub(crate) mod trash;

use meta_client::{CallError, MetaService};
use namespace::{AnswerError, Command, Envelope, Reply, SnapshotChange};
use types::Errno;
use volume_api::{ErrorCode, Refusal};

/// The names of the snapshots that Holdfast takes and deletes by itself start with this.
const AUTOMATIC: &str = "auto-";

/// The result of an operation.
pub(crate) type Done<T> = Result<T, Refusal>;

/// Runs a command. The inner error is its refusal.
async fn run(service: &dyn MetaService, change: SnapshotChange) -> Done<Result<Reply, Errno>> {
    let envelope = Envelope { slot: None, command: Command::Snapshot(change) };
    // Commands that free space must also work while the metadata is read-only.
    let reply = if envelope.command.is_essential() {
        service.call_promised(envelope)
    } else {
        service.call(envelope)
    };
    Ok(match reply.await.map_err(unavailable)? {
        Reply::Failed(errno) => Err(errno),
        reply => Ok(reply),
    })
}

fn unavailable(error: CallError) -> Refusal {
    Refusal::new(ErrorCode::Later, error)
}

/// The refusal for an errno that the operation has no explanation of its own for.
fn refused(what: &str, errno: Errno) -> Refusal {
    match errno {
        Errno::EOPNOTSUPP => Refusal::new(
            ErrorCode::Later,
            format!(
                "cannot {what} yet: release 0.1 does not support it; upgrade all metadata replicas, agents and clients first \
                 (the metadata leader's log says what is missing)"
            ),
        ),
        Errno::ENOENT => Refusal::new(
            ErrorCode::NotFound,
            format!("cannot {what}: the volume or the snapshot was deleted meanwhile"),
        ),
        errno => Refusal::new(ErrorCode::Failed, format!("cannot {what}: {errno}")),
    }
}

fn unexpected(error: AnswerError) -> Refusal {
    Refusal::new(ErrorCode::Failed, error)
}

pub(crate) fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Fails unless a volume or a snapshot can have this name.
pub(crate) fn check_name(what: &str, name: &str) -> Done<()> {
    let why = format!(
        "invalid {what} name {name:?}; use 1 to {} lowercase letters, digits and hyphens",
        namespace::VOLUME_NAME_MAX
    );
    if namespace::is_volume_name(name.as_bytes()) {
        Ok(())
    } else {
        Err(Refusal::new(ErrorCode::Invalid, why))
    }
}
