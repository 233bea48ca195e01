//! The interface of the metadata service, and its errors.

use std::future::Future;
use std::pin::Pin;

use namespace::{Answer, Envelope, LeaseRequest, LeaseResponse, Query, Reply};
use types::VolumeId;

/// An answer of the service that will come. Dropping it does not undo the command: it may still be applied.
pub type MetaFuture<T> = Pin<Box<dyn Future<Output = Result<T, CallError>> + Send>>;

/// Why there is no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The service stopped, or it lost its rows or its log; whether the command was applied is unknown.
    #[error("the metadata service has stopped: {0}")]
    Stopped(String),
    /// The reply was lost on its way; whether the command was applied is unknown. With a slot it can be repeated.
    #[error("the metadata service's reply was lost: {0}")]
    Lost(String),
    /// Its filesystem is nearly full. Reads and [essential](namespace::Command::is_essential) commands go on; other
    /// changes are refused before they are logged.
    #[error("the metadata service is read-only: {0}")]
    ReadOnly(String),
    /// The service does not do this for this client, and never will. Nothing was applied.
    #[error("the metadata service refused the request: {0}")]
    Refused(String),
}

/// Where a new volume goes, if the metadata has several partitions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Affinity {
    /// Any partition; they take turns.
    #[default]
    Any,
    /// The partition of this volume.
    Beside(VolumeId),
    /// The partition that all volumes with this key get, until more partitions are added.
    Key(String),
    /// This partition.
    Partition(u8),
}

/// The metadata service of a partition, in this process or on another node.
pub trait MetaService: Send + Sync + 'static {
    /// Logs and applies a command. Its effect is durable when the reply arrives.
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply>;

    /// As [`MetaService::call`], of what was answered already, or keeps data within reach: it is taken as long as there is any room, also
    /// by a service that refuses changes.
    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.call(envelope)
    }

    /// Fails with [`CallError::ReadOnly`] if a promised command would have to wait for space. Only a remote service makes it
    /// wait; the others refuse the command itself.
    fn check_reserve(&self) -> MetaFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Why it refuses changes at the moment, if it does: those that were not promised.
    fn read_only(&self) -> Option<String> {
        None
    }

    /// Reads rows that hold every command answered before this was called.
    fn read(&self, query: Query) -> MetaFuture<Answer>;

    /// Answers a shared mount's request about its leases.
    fn lease(&self, _request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        Box::pin(std::future::ready(Ok(LeaseResponse::Unsupported)))
    }

    /// As [`MetaService::call`], for a command that creates a volume. `EXDEV` if it cannot be in the partition that `affinity` demands.
    fn create_volume(&self, envelope: Envelope, affinity: Affinity) -> MetaFuture<Reply> {
        match affinity {
            Affinity::Partition(1..) => Box::pin(std::future::ready(Ok(Reply::Failed(types::Errno::EXDEV)))),
            _ => self.call(envelope),
        }
    }

    /// The partition of a volume. Only the service of a cluster's leader knows it; all others return 0.
    fn partition_of(&self, _volume: VolumeId) -> u8 {
        0
    }

    /// `false` while the volume's partition has no leader, and requests about the volume fail at once. Background work skips such
    /// volumes, so that they do not hold up the others.
    fn is_reachable(&self, _volume: VolumeId) -> bool {
        true
    }
}
