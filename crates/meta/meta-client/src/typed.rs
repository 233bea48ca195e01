//! Queries with typed results, for callers to which any other answer is an error.

use std::future::Future;
use std::pin::Pin;

use namespace::{Answer, DiskRow, ExtentRow, GroupRow, LockInfo, Query, QuotaInfo, SessionInfo, VolumeInfo};
use types::Errno;

use crate::{CallError, MetaService};

/// The future result of a typed query.
pub type QueryFuture<T> = Pin<Box<dyn Future<Output = Result<T, QueryError>> + Send>>;

/// Why a typed query has no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// The service did not answer.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The service answered with an error, such as `ENOENT` for a volume that does not exist.
    #[error("the metadata service answered with {0}")]
    Failed(Errno),
    /// The type of the answer is not that of the query.
    #[error(
        "the metadata service answered with {found} instead of {expected}; \
         compare the versions in `holdfast status`, or report a bug"
    )]
    Protocol {
        /// The variant of [`Answer`] that the caller expected.
        expected: &'static str,
        /// The variant that arrived, without its content, which may be file data.
        found: String,
    },
}

fn mismatch(expected: &'static str, answer: &Answer) -> QueryError {
    if let Answer::Failed(errno) = answer {
        return QueryError::Failed(*errno);
    }
    let found = format!("{answer:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
    QueryError::Protocol { expected, found }
}

macro_rules! typed_queries {
    ($($method:ident: $variant:ident($result:ty),)*) => {
        impl dyn MetaService {
            $(
                #[doc = concat!("Runs a query whose answer is [`Answer::", stringify!($variant), "`].")]
                pub fn $method(&self, query: Query) -> QueryFuture<$result> {
                    let answer = self.read(query);
                    Box::pin(async move {
                        match answer.await? {
                            Answer::$variant(result) => Ok(result),
                            other => Err(mismatch(stringify!($variant), &other)),
                        }
                    })
                }
            )*
        }
    };
}

type RawRows = Vec<(Vec<u8>, Vec<u8>)>;

typed_queries! {
    read_disks: Disks(Vec<DiskRow>),
    read_extents: Extents(Vec<ExtentRow>),
    read_groups: Groups(Vec<GroupRow>),
    read_locks: Locks(Vec<LockInfo>),
    read_quotas: Quotas(Vec<QuotaInfo>),
    read_rows: Rows(RawRows),
    read_sessions: Sessions(Vec<SessionInfo>),
    read_volume: Volume(VolumeInfo),
    read_volumes: Volumes(Vec<VolumeInfo>),
}

#[cfg(test)]
mod tests {
    use namespace::Query;
    use types::Errno;

    use super::QueryError;
    use crate::MetaService;
    use crate::memory::MemoryService;

    #[tokio::test]
    async fn an_answer_of_another_type_is_named_without_its_content() {
        let memory = MemoryService::new();
        let volume = memory.create_volume("v", 1 << 20);
        let service: &dyn MetaService = &memory;
        assert_eq!(service.read_volume(Query::Volume { volume }).await.map(|info| info.id), Ok(volume));
        let missing = service.read_volume(Query::VolumeByName { name: b"w".to_vec() }).await;
        assert_eq!(missing, Err(QueryError::Failed(Errno::ENOENT)));
        let mismatch = QueryError::Protocol { expected: "Disks", found: "Volumes".to_owned() };
        assert_eq!(service.read_disks(Query::Volumes).await, Err(mismatch));
    }
}
