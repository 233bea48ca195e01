//! What `up` does for administrators: the figures of its mounts, the overview of one machine, and the leader's requests.

use std::sync::Arc;

use anyhow::Context;
use client::{TrafficMeter, quotas};
use daemon::activity::ActivityMeter;
use daemon::api::{Claims, Managed, Manager};
use daemon::http::StatusSource;
use daemon::stats;
use metadata::backend::{Survey, report as about};
use metadata::server::caches;
use status::Report;
use status::admin::AdminAnswer;
use status::api::Lookup;
use status::cache::DropRequest;
use status::members::{Member, MemberRole, MemberStats};
use status::overview::{Overview, Platform};
use status::quota::{Page, QuotaRequest};
use volumes::unmounted;

use crate::up::pages::{ELSEWHERE, LivePages};
use crate::up::parts::Parts;
use crate::up::report::activity;

const STOPPING: &str = "the server is stopping";

/// Handles a quota request. On one machine, the volume need not be mounted.
pub async fn quota(parts: &Parts, request: &QuotaRequest) -> anyhow::Result<Page> {
    if parts.backend.is_none() || parts.mounts.all().iter().any(|one| one.name == request.volume) {
        return quotas::handle(&parts.mounts, request).await;
    }
    let (volume, identity) =
        (unmounted::id_of(parts.service.as_ref(), &request.volume).await?, parts.dir.identity());
    unmounted::quota(Arc::clone(&parts.service), volume, &request.what, (identity.node, identity.starts))
        .await
}

impl LivePages {
    /// Measures the mounts. In a cluster, also reports them to the leader and handles its requests. Runs until it is aborted.
    pub async fn keep_reporting(self: Arc<Self>) {
        let uplink = self.parts().await.and_then(|parts| parts.uplink.clone());
        let measuring = async {
            let (mut meter, mut rates) = (TrafficMeter::default(), ActivityMeter::default());
            while let Some(parts) = self.parts().await {
                let own = MemberStats {
                    mounts: meter.measure(&parts.mounts),
                    ..stats::of_process(parts.credentials.as_deref())
                };
                let own = rates.measure(activity(&parts), own);
                drop(parts);
                match &uplink {
                    Some(uplink) => uplink.report(own),
                    None => drop(self.stats.send_replace(own)),
                }
                tokio::time::sleep(stats::INTERVAL).await;
            }
        };
        match &uplink {
            Some(uplink) => _ = tokio::join!(measuring, uplink.serve(|request| self.relayed(request))),
            None => measuring.await,
        }
    }

    /// Empties the read cache of this process, and those of the gateways beside a standalone one.
    pub(super) async fn drop_caches(&self, request: &DropRequest) -> AdminAnswer {
        let Some(parts) = self.parts().await else { return AdminAnswer::later(STOPPING) };
        let node = parts
            .credentials
            .as_ref()
            .map_or_else(|| Survey::THIS_MACHINE.to_owned(), |own| own.name().node.clone());
        let cache = parts.read_cache().filter(|_| request.includes(&node)).cloned();
        let gateways = parts.gateways.as_ref().map(|gateways| Arc::clone(&gateways.nodes));
        let service = Arc::clone(&parts.service);
        // A stop must not wait for a slow disk.
        drop(parts);
        let drop_own = |volume| daemon::cache::empty(cache, &node, volume);
        caches::drop_caches(request, service.as_ref(), gateways.as_deref(), drop_own).await
    }

    /// Empties the read cache or changes a quota for the leader. For a quota, the reply is the errno of a refusal, or an error.
    async fn relayed(&self, request: Vec<u8>) -> Vec<u8> {
        let cache = self.parts().await.and_then(|parts| parts.read_cache().cloned());
        if let Some(reply) = daemon::cache::relayed(cache, &request).await {
            return reply;
        }
        let changing = async {
            let request: QuotaRequest =
                serde_json::from_slice(&request).context("this release does not know the request")?;
            tracing::info!(?request, "changing a quota for the metadata leader");
            anyhow::Ok(self.handle_quota(request).await.context(STOPPING)??.refused)
        };
        serde_json::to_vec(&changing.await.map_err(|error| format!("{error:#}")))
            .expect("a reply serializes to JSON")
    }

    async fn survey(&self, with_mounts: bool) -> anyhow::Result<Survey> {
        let whole = if with_mounts && self.is_standalone { self.gather().await } else { None };
        let parts = self.parts().await.context(STOPPING)?;
        let (backend, admin) = parts.backend.as_ref().zip(parts.admin()).context(ELSEWHERE)?;
        let report = match whole {
            Some(live) => live.report,
            None => {
                let process =
                    Report::of_process(parts.dir.identity().cluster, parts.dir.identity().starts, self.since);
                about::placed(
                    &parts.dir,
                    backend,
                    &parts.agent.disk_reports(),
                    |_| about::RemoteDisk::default(),
                    process,
                )
                .await
            }
        };
        let own = Member {
            node: Survey::THIS_MACHINE.to_owned(),
            role: MemberRole::Standalone,
            age_seconds: 0,
            silent: false,
            clock_offset_ms: Some(0),
            level: namespace::FEATURE_LEVEL,
            stats: Some(self.stats.borrow().clone()),
        };
        let gateways = parts.gateways.iter().flat_map(|gateways| gateways.nodes.members().all());
        Ok(Survey::new(backend, admin, report, std::iter::once(own).chain(gateways).collect()))
    }
}

impl Manager for LivePages {
    fn platform(&self) -> Platform {
        if self.is_standalone { Platform::Standalone } else { Platform::Cluster }
    }

    fn overview(&self, claims: Claims) -> Managed<'_, Overview> {
        Box::pin(
            async move { self.survey(claims != Claims::None).await?.overview(self.platform(), claims).await },
        )
    }

    fn lookup(&self, lookup: Lookup) -> Managed<'_, u64> {
        Box::pin(async move {
            let service = Arc::clone(&self.parts().await.context(STOPPING)?.service);
            unmounted::lookup(service.as_ref(), &lookup).await
        })
    }
}
