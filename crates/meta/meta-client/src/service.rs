//! The interface of the metadata service, and its errors.

use std::future::Future;
use std::pin::Pin;

use namespace::{Answer, Envelope, LeaseRequest, LeaseResponse, Query, Reply};
use types::VolumeId;

/// A future response of the service. Dropping it does not cancel the command, which may still be applied.
pub type MetaFuture<T> = Pin<Box<dyn Future<Output = Result<T, CallError>> + Send>>;

/// Why a call to the metadata service failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The service stopped, or it lost its rows or its log; whether the command was applied is unknown.
    #[error("the metadata service has stopped: {0}")]
    Stopped(String),
    /// The reply was lost, so it is unknown whether the command was applied. A command with a slot can safely
    /// be repeated.
    #[error("the metadata service's reply was lost: {0}")]
    Lost(String),
    /// The service's filesystem is nearly full. Reads and [essential](namespace::Command::is_essential)
    /// commands still work; other changes are refused before they are logged.
    #[error("the metadata service is read-only: {0}")]
    ReadOnly(String),
    /// The service permanently refuses this request from this client. Nothing was applied.
    #[error("the metadata service refused the request: {0}")]
    Refused(String),
}

/// Where a new volume goes, if the metadata has several partitions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Affinity {
    /// Any partition that has space, chosen round-robin.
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

    /// As [`MetaService::call`], for a *promised* command: one that was already acknowledged to an
    /// application, or that keeps data accessible. Even a read-only service accepts it, as long as any space
    /// is left.
    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.call(envelope)
    }

    /// Fails with [`CallError::ReadOnly`] if a promised command for the volume would have to wait for space. Only a remote service
    /// makes it wait; the others refuse the command itself.
    fn check_reserve(&self, _volume: VolumeId) -> MetaFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The reason why the service currently refuses commands that were not promised, or `None` if it is
    /// writable. A service that reaches several partitions answers for partition 0.
    fn read_only(&self) -> Option<String> {
        None
    }

    /// As [`MetaService::read_only`], for the partition of a volume. Partitions on different servers do not share their space.
    fn read_only_for(&self, _volume: VolumeId) -> Option<String> {
        self.read_only()
    }

    /// Runs a query. The answer reflects every command whose reply arrived before this call.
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
