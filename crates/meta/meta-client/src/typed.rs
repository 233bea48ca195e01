//! Queries with typed results, for callers to which any other answer is an error.

use std::future::Future;
use std::pin::Pin;

use namespace::{
    AnswerError, DiskRow, ExtentRow, GroupRow, LockInfo, Query, QuotaInfo, SessionInfo, VolumeInfo,
};

use crate::{CallError, MetaService};

/// The future result of a typed query.
pub type QueryFuture<T> = Pin<Box<dyn Future<Output = Result<T, QueryError>> + Send>>;

/// Why a typed query has no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// The service did not answer.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The query failed, or the answer is not its result.
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

impl CallError {
    /// Treats a wrong answer as a failure of the service.
    pub fn of_answer(error: AnswerError) -> CallError {
        CallError::Stopped(error.to_string())
    }
}

macro_rules! typed_queries {
    ($($method:ident: $accessor:ident($result:ty),)*) => {
        impl dyn MetaService {
            $(
                #[doc = concat!("Runs a query, and applies [`namespace::Answer::", stringify!($accessor), "`].")]
                pub fn $method(&self, query: Query) -> QueryFuture<$result> {
                    let answer = self.read(query);
                    Box::pin(async move { Ok(answer.await?.$accessor()?) })
                }
            )*
        }
    };
}

type RawRows = Vec<(Vec<u8>, Vec<u8>)>;

typed_queries! {
    read_disks: into_disks(Vec<DiskRow>),
    read_extents: into_extents(Vec<ExtentRow>),
    read_groups: into_groups(Vec<GroupRow>),
    read_locks: into_locks(Vec<LockInfo>),
    read_quotas: into_quotas(Vec<QuotaInfo>),
    read_rows: into_rows(RawRows),
    read_sessions: into_sessions(Vec<SessionInfo>),
    read_volume: into_volume(VolumeInfo),
    read_volumes: into_volumes(Vec<VolumeInfo>),
}

#[cfg(test)]
mod tests {
    use namespace::Query;

    use crate::MetaService;
    use crate::memory::MemoryService;

    #[tokio::test]
    async fn an_answer_of_another_type_is_named_without_its_content() {
        let memory = MemoryService::new();
        let volume = memory.create_volume("v", 1 << 20);
        let service: &dyn MetaService = &memory;
        assert_eq!(service.read_volume(Query::Volume { volume }).await.map(|info| info.id), Ok(volume));
        let missing = service.read_volume(Query::VolumeByName { name: b"w".to_vec() }).await;
        let failed = "the metadata service answered a query for a volume with ENOENT";
        assert_eq!(missing.expect_err("no such volume").to_string(), failed);
        let mismatch = service.read_disks(Query::Volumes).await.expect_err("no disks").to_string();
        assert!(mismatch.contains("answered a query for disks with Volumes; compare"), "{mismatch}");
    }
}
