//! Metadata partitions: further Raft groups, each with some of the volumes. docs/design/partitions.md and
//! docs/design/metadata-servers.md have the design.
//!
//! The *main leader* is the leader of partition 0. It alone hears from nodes, places data and answers administrators.
//!
//! | module | has |
//! |---|---|
//! | `local` | on every replica: this process's replicas of the partitions other than 0 |
//! | `host` | on every replica: creates and opens those replicas, and dispatches calls to them |
//! | `source` | on every replica: reads a partition, here or on other servers |
//! | `poll`, `directory`, `stored` | on every server: asks the main leader where the partitions are; what it knows of that; its file outside set 0 |
//! | `table` | the sets of servers, and the set of each partition |
//! | `servers`, `plan`, `mover` | on the main leader: what it hears from the servers; decides moves between sets; carries them out |
//! | `ring` | on every replica: its latest batches, which the bucket sync polls if there are several sets of servers |
//! | `leader` | on a partition's leader: leases, fencing and the server for clients |
//! | `exchange` | on both leaders: what they tell each other twice a second |
//! | `link`, `wires` | on the main leader: its calls to one partition, and whether that partition is up; its connections |
//! | `coordinator`, `contact` | on the main leader: growth and the balance of leaders; the task that keeps in touch with one partition |
//! | `loads` | on the main leader: the intents and the trash of the other partitions |
//! | `copiers` | on the main leader: has the other leaders copy data for repacking |
//! | `router` | on the main leader: all partitions as one metadata service |
//! | `unified` | on the main leader: all partitions as one namespace, for the bucket sync |
//! | `report` | on the main leader: the partitions in the status document |

mod contact;
mod coordinator;
mod copiers;
mod directory;
mod exchange;
mod host;
mod leader;
mod link;
pub(crate) mod loads;
pub(crate) mod local;
mod mover;
mod plan;
mod poll;
mod report;
pub(crate) mod ring;
mod router;
mod servers;
pub(crate) mod source;
mod stored;
pub(crate) mod table;
mod unified;
mod wires;

use meta_client::{CallError, MetaFuture};
use namespace::{Answer, AnswerError, Lookup, Reply};

pub(crate) use coordinator::{Coordinator, Surroundings};
pub(crate) use host::{Base, Host};
pub(crate) use poll::belongs_outside;
pub(crate) use router::Access;
pub(crate) use stored::Stored;
pub(crate) use table::Table;
pub(crate) use unified::{Lags, Observed};

fn unexpected(error: AnswerError) -> CallError {
    CallError::Refused(error.to_string())
}

/// Runs a lookup with `read`.
pub(crate) async fn look_up<T, F>(
    (query, parse): Lookup<T>,
    read: impl FnOnce(namespace::Query) -> F,
) -> Result<T, CallError>
where
    F: Future<Output = Result<Answer, CallError>>,
{
    let rows = read(query).await?.into_rows().map_err(unexpected)?;
    parse(&rows).map_err(|error| CallError::Stopped(error.to_string()))
}

/// Runs steps in a task of their own, so that they finish even if the caller stops polling.
pub(crate) fn to_its_end(
    steps: impl Future<Output = Result<Reply, CallError>> + Send + 'static,
) -> MetaFuture<Reply> {
    Box::pin(async move {
        tokio::spawn(steps).await.unwrap_or_else(|error| Err(CallError::Lost(error.to_string())))
    })
}
