//! Reads another partition from a replica in this process, or from one on another server. A read that fails is an [`Unread`], so
//! no caller can take a missing partition for an empty one.
//!
//! | module | has |
//! |---|---|
//! | `places` | where each partition is, and the calls to its servers |
//! | `volumes` | the list of all volumes, with a cache of those on other servers |
//! | `messages` | the bytes of the calls |
//! | `stream` | the caller's side of an answer in several parts |
//! | `answers` | the side that answers |

mod answers;
mod messages;
mod places;
mod stream;
#[cfg(test)]
mod tests;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use meta_client::CallError;
use namespace::{Answer, Batch, Query, RowsError, Write};
use remote::ServerCall;

pub(crate) use self::answers::Answers;
use self::messages::End;
use self::places::Servers;
pub(crate) use self::places::Sources;
use self::stream::Stream;
pub(crate) use self::volumes::Listed;
use crate::Replica;
use crate::changed_keys::ChangedRows;

/// How long a read waits for one replica to meet its [`Need`].
const PATIENCE: Duration = Duration::from_secs(2);

const POLL: Duration = Duration::from_millis(10);

/// A partition could not be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot read metadata partition {partition}: {why}; see `holdfast metadata partitions`")]
pub(crate) struct Unread {
    pub(crate) partition: u8,
    pub(crate) why: String,
}

impl From<Unread> for CallError {
    fn from(unread: Unread) -> CallError {
        CallError::Lost(unread.to_string())
    }
}

/// Something that was read from rows without any change of the entries after `index`.
#[derive(Debug)]
pub(crate) struct Indexed<T> {
    pub(crate) index: u64,
    pub(crate) value: T,
}

/// How current a replica must be to answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Need {
    /// It has applied this entry.
    pub(crate) index: u64,
    /// It votes and has a leader.
    pub(crate) is_led: bool,
}

impl Need {
    /// Any replica that is not cut off.
    pub(crate) const LED: Need = Need { index: 0, is_led: true };

    /// Any replica that has applied this entry.
    pub(crate) fn index(index: u64) -> Need {
        Need { index, is_led: false }
    }

    /// Waits a little for the replica. Returns whether it meets the need.
    async fn is_met_by(self, replica: &Replica) -> bool {
        let is_met = || {
            replica.visible().max(replica.applied()) >= self.index && (!self.is_led || replica.has_leader())
        };
        let met = async {
            while !is_met() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(PATIENCE, met).await.is_ok()
    }
}

/// The rows of one moment, in key order. Iterating blocks, and yields an error if the rows do not arrive completely.
pub(crate) type Frozen = Box<dyn Iterator<Item = Result<(Vec<u8>, Vec<u8>), RowsError>> + Send>;

/// The rows that have changed since a cut of the bucket.
pub(crate) struct Changes(Origin);

enum Origin {
    Local(Arc<Replica>, ChangedRows),
    Remote(stream::Batches),
}

impl Changes {
    /// As [`ChangedRows::visit`]. Each batch comes with an index as in [`Indexed`]. Blocks.
    pub(crate) fn visit(self, each: &mut dyn FnMut(u64, Batch) -> bool) -> bool {
        match self.0 {
            Origin::Local(replica, rows) => rows.visit(&mut |batch| each(replica.visible(), batch)),
            Origin::Remote(mut batches) => {
                batches.all(|batch| batch.is_ok_and(|Indexed { index, value }| each(index, value)))
            }
        }
    }
}

/// A partition other than 0, wherever it is now. Partitions move, so take a new one for each use.
#[derive(Clone)]
pub(crate) struct Source {
    is_remote: bool,
    local: Option<Arc<Replica>>,
    servers: Servers,
}

impl Source {
    /// Whether it is on other servers, or moving.
    pub(crate) fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// The replica in this process, if the partition is not remote and the replica has its rows.
    pub(crate) fn local(&self) -> Option<&Arc<Replica>> {
        self.local.as_ref()
    }

    /// The addresses of the servers that may have a replica.
    pub(crate) fn members(&self) -> Vec<String> {
        self.servers.addresses.clone()
    }

    /// Sends a call to one of the [members](Source::members), once.
    pub(crate) async fn ask_at(
        &self,
        address: &str,
        call: ServerCall,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Unread> {
        self.servers
            .send(address, call, body, timeout)
            .await
            .map_err(|error| self.servers.failed(address, &error))
    }

    /// Answers a query.
    pub(crate) async fn peek(&self, need: Need, query: &Query) -> Result<Indexed<Answer>, Unread> {
        if let Some(replica) = self.ready(need).await
            && let Some(value) = look(replica, query)
        {
            return Ok(Indexed { index: replica.visible(), value });
        }
        let (stream, first) =
            Stream::open(&self.servers, ServerCall::Peek, need, namespace::encode_query(query)).await?;
        let (index, bytes) = (first.index, stream.gather(first).await?);
        let value = namespace::decode_answer(&bytes).map_err(|error| self.servers.unread(error))?;
        Ok(Indexed { index, value })
    }

    /// The index of the last entry that may have [outdated backups](namespace::outdates_backups).
    pub(crate) async fn last_change(&self, need: Need) -> Result<Indexed<u64>, Unread> {
        if let Some(replica) = self.ready(need).await {
            return Ok(Indexed { index: replica.visible(), value: replica.last_change() });
        }
        let query = namespace::encode_query(&Query::Time);
        let (_, part) = Stream::open(&self.servers, ServerCall::Peek, need, query).await?;
        Ok(Indexed { index: part.index, value: part.last_change })
    }

    /// All rows as they are now.
    pub(crate) async fn freeze(&self, need: Need) -> Result<Indexed<Frozen>, Unread> {
        if let Some(frozen) = self.ready(need).await.and_then(freeze) {
            return Ok(frozen);
        }
        let (stream, first) = Stream::open(&self.servers, ServerCall::Freeze, need, Vec::new()).await?;
        let index = first.index;
        let rows = stream.batches(first).flat_map(|batch| match batch {
            Ok(batch) => batch.value.into_iter().map(row).collect::<Vec<_>>(),
            Err(unread) => vec![Err(RowsError(unread.to_string()))],
        });
        Ok(Indexed { index, value: Box::new(rows) as Frozen })
    }

    /// The rows that have changed since a cut of the bucket; `None` if the replica that answers does not know them.
    pub(crate) async fn changed_since(&self, need: Need, cut: u64) -> Result<Option<Changes>, Unread> {
        if let Some(replica) = self.ready(need).await {
            return Ok(changed_since(replica, cut));
        }
        let (stream, first) =
            Stream::open(&self.servers, ServerCall::Changed, need, cut.to_le_bytes().to_vec()).await?;
        Ok((first.end != End::Unknown).then(|| Changes(Origin::Remote(stream.batches(first)))))
    }

    async fn ready(&self, need: Need) -> Option<&Arc<Replica>> {
        let replica = self.local.as_ref()?;
        need.is_met_by(replica).await.then_some(replica)
    }
}

fn row((key, write): (Vec<u8>, Write)) -> Result<(Vec<u8>, Vec<u8>), RowsError> {
    match write {
        Write::Put(value) => Ok((key, value)),
        Write::Delete => Err(RowsError("the frozen rows of a metadata partition contain a deletion".into())),
    }
}

/// Answers from a replica's own rows.
fn look(replica: &Replica, query: &Query) -> Option<Answer> {
    /// A look fails now and then because syncs overtake it.
    const LOOKS: usize = 3;

    match query {
        Query::Volumes | Query::Placement(namespace::PlacementQuery::ChangedVolumes { .. }) => {
            replica.unconfirmed().look_at_volumes(query).ok()
        }
        _ => (0..LOOKS).find_map(|_| replica.peek(query)),
    }
}

fn freeze(replica: &Arc<Replica>) -> Option<Indexed<Frozen>> {
    let (head, rows) = replica.unconfirmed().freeze([0; 16], types::Nanos(0)).ok()?;
    Some(Indexed { index: head.position.index, value: Box::new(rows) as Frozen })
}

fn changed_since(replica: &Arc<Replica>, cut: u64) -> Option<Changes> {
    let rows = replica.unconfirmed().changed_since(cut)?;
    Some(Changes(Origin::Local(Arc::clone(replica), rows)))
}
