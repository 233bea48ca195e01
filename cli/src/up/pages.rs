//! The content of a running `up`'s HTTP pages, gathered at each request.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use anyhow::anyhow;
use client::OpStats;
use client::holder_link::Link;
use client::volume_server::{Engine, MountsGuard};
use daemon::certificate::with_certificate;
use daemon::http::{RequestError, Requested, StatusSnapshot, StatusSource};
use daemon::metrics::VolumeUsage;
use daemon::stream::Streamed;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::members::MemberStats;
use status::quota::{Page, QuotaRequest};
use status::{LockReport, Report, SessionReport};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use types::VolumeId;
use volumes::locks;
use volumes::sessions::{self, NodeState};

use crate::up::admin::quota;
use crate::up::parts::Parts;
use crate::up::report::report;
use crate::up::sizes::grow_for_quota;

/// The pages of running parts, until those are taken away to be stopped.
pub struct LivePages {
    parts: RwLock<Option<Parts>>,
    pub(super) since: Instant,
    link: Arc<Link>,
    pub(super) is_standalone: bool,
    /// The latest figures of this process.
    pub(super) stats: watch::Sender<MemberStats>,
}

impl LivePages {
    /// Pages that count the time from now.
    pub fn new(parts: Parts, link: Arc<Link>) -> LivePages {
        LivePages {
            is_standalone: parts.backend.is_some(),
            parts: RwLock::new(Some(parts)),
            since: Instant::now(),
            link,
            stats: watch::Sender::new(daemon::stats::of_process(None)),
        }
    }

    /// The parts, if they were not taken yet. They stay as long as the guard does.
    pub async fn parts(&self) -> Option<RwLockReadGuard<'_, Parts>> {
        RwLockReadGuard::try_map(self.parts.read().await, Option::as_ref).ok()
    }

    /// Takes the parts away: from now on the pages say that everything stops. Waits for requests in progress.
    pub async fn take(&self) -> Option<Parts> {
        self.parts.write().await.take()
    }
}

impl Engine for LivePages {
    async fn mounts(&self) -> Option<MountsGuard<'_>> {
        Some(RwLockReadGuard::map(self.parts().await?, |parts| &parts.mounts))
    }
}

impl StatusSource for LivePages {
    fn gather(&self) -> Pin<Box<dyn Future<Output = Option<StatusSnapshot>> + Send + '_>> {
        Box::pin(async {
            let parts = self.parts().await?;
            // Metrics are summed over all mounts of a volume.
            let mut operations: BTreeMap<String, Vec<OpStats>> = BTreeMap::new();
            for one in parts.mounts.all() {
                let stats = one.mount.stats().operations;
                let sums = operations.entry(one.name.clone()).or_default();
                sums.iter_mut().zip(&stats).for_each(|(sum, stats)| sum.add(stats));
                if sums.is_empty() {
                    *sums = stats;
                }
            }
            let operations = operations.into_iter().collect();
            let report = Report { held: self.link.is_held(), ..report(&parts, self.since).await };
            let report = match &parts.credentials {
                Some(credentials) => with_certificate(report, credentials),
                None => report,
            };
            Some(StatusSnapshot { report, operations })
        })
    }

    fn usage(&self) -> Pin<Box<dyn Future<Output = Vec<VolumeUsage>> + Send + '_>> {
        Box::pin(async {
            let parts = self.parts().await;
            let backend = parts.as_ref().and_then(|parts| parts.backend.as_ref());
            backend.map(metadata::backend::report::usage).unwrap_or_default()
        })
    }

    fn handle_quota(
        &self,
        request: QuotaRequest,
    ) -> Pin<Box<dyn Future<Output = Option<anyhow::Result<Page>>> + Send + '_>> {
        Box::pin(async move {
            let parts = self.parts().await?;
            if let Err(error) = grow_for_quota(&parts, &request).await {
                return Some(Err(error));
            }
            Some(quota(&parts, &request).await)
        })
    }

    fn metadata_disk(&self) -> Option<status::metadata_disk::MetadataDisk> {
        Some(self.parts.try_read().ok()?.as_ref()?.backend.as_ref()?.service.disk())
    }

    fn manager(&self) -> Option<&dyn daemon::api::Manager> {
        Some(self)
    }

    fn locks(&self, volume: Option<String>) -> Requested<'_, Vec<LockReport>> {
        Box::pin(async move {
            let parts = self.parts().await.ok_or(RequestError::Stopping)?;
            // A volume may have several mounts here.
            let all = parts.mounts.all();
            let mut volumes: BTreeMap<String, VolumeId> =
                all.iter().map(|one| (one.name.clone(), one.volume)).collect();
            let volume = volume.filter(|volume| volume != status::volume::AVAILABLE);
            volumes.retain(|name, _| volume.as_ref().is_none_or(|volume| volume == name));
            Ok(locks::of_volumes(parts.service.as_ref(), volumes, parts.gateway_names()).await?)
        })
    }

    fn admin(&self, call: AdminCall) -> Pin<Box<dyn Future<Output = AdminAnswer> + Send + '_>> {
        Box::pin(async move {
            if let AdminRequest::DropCache(request) = &call.request {
                return self.drop_caches(request).await;
            }
            let admin = self.parts().await.map(|parts| parts.admin());
            match admin {
                Some(Some(admin)) => admin.call(call).await,
                Some(None) => AdminAnswer::refused(ELSEWHERE),
                None => AdminAnswer::later("the server is stopping"),
            }
        })
    }

    fn checkpoint(&self) -> Requested<'_, ()> {
        Box::pin(async move {
            let parts = self.parts().await.ok_or(RequestError::Stopping)?;
            match &parts.backend {
                Some(backend) => Ok(backend.service.sync().await.map_err(|error| anyhow!("{error}"))?),
                None => Ok(()),
            }
        })
    }

    fn sessions(&self, volume: Option<String>) -> Requested<'_, Vec<SessionReport>> {
        Box::pin(async move {
            let parts = self.parts().await.ok_or(RequestError::Stopping)?;
            let backend = parts.backend.as_ref().ok_or_else(elsewhere)?;
            let here = |node| match &parts.gateways {
                Some(gateways) if node != parts.dir.identity().node => NodeState {
                    name: gateways.nodes.name_of(node),
                    silent: Some(gateways.nodes.silent(node)),
                },
                _ => NodeState { name: Some("this one".to_string()), silent: None },
            };
            let listed = sessions::list(parts.service.as_ref(), volume.as_deref(), &here).await;
            Ok(backend.with_leases(listed?).await)
        })
    }

    fn evict(&self, id: String) -> Requested<'_, ()> {
        Box::pin(async move {
            let parts = self.parts().await.ok_or(RequestError::Stopping)?;
            parts.backend.as_ref().ok_or_else(elsewhere)?;
            Ok(sessions::evict(parts.service.as_ref(), &id).await?)
        })
    }

    fn backup(&self) -> Requested<'_, Streamed> {
        Box::pin(async move {
            let parts = self.parts().await.ok_or(RequestError::Stopping)?;
            let backend = parts.backend.as_ref().ok_or_else(elsewhere)?;
            let turn = backend.take_turn()?;
            for one in parts.mounts.all() {
                if let Err(error) = one.mount.flush().await.map_err(anyhow::Error::new) {
                    let error = format!("{error:#}");
                    // Continue: a backup is most valuable when writes are failing.
                    tracing::warn!(
                        volume = one.name,
                        error,
                        "cannot flush a mount; the backup will not include its unflushed changes"
                    );
                }
            }
            Ok(backend.backup(&parts.dir, turn).await?)
        })
    }
}

fn elsewhere() -> RequestError {
    RequestError::Elsewhere(ELSEWHERE.to_owned())
}

/// The error for requests that only the metadata server can handle.
pub(super) const ELSEWHERE: &str = "this process is a client of a cluster; use the --data directory of the cluster's `holdfast metadata serve`";
