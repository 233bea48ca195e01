//! What the leader does for administrators on other machines: the overview, quotas, replication and backups.

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, anyhow};
use daemon::activity::{Activity, ActivityMeter};
use daemon::api::{Claims, Managed, Manager};
use daemon::http::StatusSource;
use daemon::stats;
use daemon::stream::Streamed;
use meta_client::MetaService;
use remote::{Nodes, Replicas};
use rpc::Limits;
use status::admin::{AdminAnswer, AdminCall, AdminRequest, NodeIntent, NodeState};
use status::api::{BackupFile, Lookup};
use status::cache::DropRequest;
use status::members::MemberStats;
use status::node_access::{Attempt, Grants};
use status::overview::{Overview, Platform};
use status::quota::{Page, QuotaRequest};
use status::replication::{ReplicationChange, ReplicationRequest};
use types::Feature;
use volumes::{quotas, sessions, unmounted};

use super::{MetadataPages, caches};
use crate::backend::{Admin, Survey, to_its_end};
use crate::fencing::SILENT;
use crate::last_backup::{self, LastBackup};

/// The node of the leader's own short sessions. It is never heard, so a mount can fence a session that a crash has left.
pub(super) const OWN_NODE: u64 = u64::MAX;

/// How long a mount may take to change a quota, for which it flushes its writes.
const RELAYED_WITHIN: Duration = Duration::from_secs(30);

impl MetadataPages {
    async fn led(&self) -> anyhow::Result<(Arc<dyn MetaService>, Arc<Nodes>)> {
        let leading = self.leading.read().await;
        let leading = leading.as_ref().with_context(|| self.elsewhere())?;
        Ok((Arc::clone(&leading.service), Arc::clone(&leading.nodes)))
    }

    /// Handles a request about sites or replications.
    pub(super) async fn replication(&self, by: String, request: ReplicationRequest) -> AdminAnswer {
        let leading = self
            .leading
            .read()
            .await
            .as_ref()
            .map(|led| (Arc::clone(&led.answers.sites), Arc::clone(&led.nodes)));
        let Some((sites, nodes)) = leading else { return AdminAnswer::later(self.elsewhere()) };
        let ends_access = matches!(
            request,
            ReplicationRequest::Change {
                change: ReplicationChange::Delete | ReplicationChange::Promote { .. },
                ..
            }
        );
        to_its_end(async move {
            let answer = sites.handle(&by, request).await;
            // Agents remember what the replicator may read and write.
            if ends_access {
                nodes.access_changes().note(None);
            }
            answer
        })
        .await
    }

    /// Sets the volumes that each node of Kubernetes may use.
    pub(super) async fn grant(&self, grants: Grants) -> AdminAnswer {
        let keeper = self.leading.read().await.as_ref().map(|led| Arc::clone(&led.grants));
        let Some(keeper) = keeper else { return AdminAnswer::later(self.elsewhere()) };
        to_its_end(async move {
            match keeper.set(grants).await {
                Ok(()) => AdminAnswer::Done,
                Err(error) => AdminAnswer::later(format!("cannot store the grants: {error}")),
            }
        })
        .await
    }

    /// Has the clients, gateways and agents empty their caches.
    pub(super) async fn drop_caches(&self, request: &DropRequest) -> AdminAnswer {
        let Ok((service, nodes)) = self.led().await else { return AdminAnswer::later(self.elsewhere()) };
        let service = service.as_ref();
        // First, or a client that returns meanwhile would be neither asked nor missed.
        let unheard = match request.node {
            Some(_) => Vec::new(),
            None => match caches::unheard_nodes(service, &nodes).await {
                Ok(unheard) => unheard,
                Err(error) => return AdminAnswer::later(format!("{error:#}")),
            },
        };
        let mut answer =
            caches::drop_caches(request, service, Some(&nodes), |_| std::future::ready(None)).await;
        if let AdminAnswer::CacheDropped { nodes: outcomes } = &mut answer {
            // One failure for each node is enough.
            outcomes.retain(|one| one.error.is_none() || unheard.iter().all(|other| other.node != one.node));
            outcomes.extend(unheard);
        }
        answer
    }

    /// Handles a quota request. A mount predicts commands on its cached rows, so it must make a change itself.
    pub(super) async fn quota(&self, request: QuotaRequest) -> anyhow::Result<Page> {
        let (service, nodes) = self.led().await?;
        let volume = unmounted::id_of(service.as_ref(), &request.volume).await?;
        let turn = self.short_session.lock().await;
        sessions::close_left(service.as_ref(), volume, OWN_NODE, &[]).await?;
        let mut mounting = unmounted::mounting_nodes(service.as_ref(), volume).await?;
        if mounting.is_empty() {
            return unmounted::quota(service, volume, &request.what, (OWN_NODE, 1)).await;
        }
        drop(turn);
        if let Some(table) = self.leading.read().await.as_ref().map(|led| led.grants.gate().table()) {
            mounting.retain(|node| !table.is_enforced(*node) || !table.lacks(*node, volume, Attempt::Write));
        }
        anyhow::ensure!(
            request.what.is_read() || !mounting.is_empty(),
            "volume {} is mounted only on nodes that may not change it; change the quota while a pod that writes \
             uses it, or while none does",
            request.volume
        );
        let refused = if request.what.is_read() { None } else { relay(&nodes, &mounting, &request).await? };
        quotas::page(service.as_ref(), volume, &request.what, refused).await
    }
}

/// Handles [`AdminRequest::UpdateNodes`]. The placement driver knows only storage nodes, but any node can be removed.
pub(super) async fn update_nodes(call: AdminCall, admin: Admin, nodes: Arc<Nodes>) -> AdminAnswer {
    let mut removed = Vec::new();
    if let AdminRequest::UpdateNodes { nodes: updates } = &call.request {
        let removals = updates.iter().filter(|update| update.intent == Some(NodeIntent::Remove));
        removed.extend(removals.map(|update| update.name.clone()));
    }
    let answer = admin.call(call).await;
    if let AdminAnswer::Nodes { nodes: storage } = &answer {
        removed
            .retain(|name| storage.iter().all(|node| node.name != *name || node.state == NodeState::Removed));
        if let Err(error) = nodes.note_removed(&removed).await {
            return AdminAnswer::later(error.to_string());
        }
    }
    answer
}

/// Has one of these nodes change a quota. Returns the errno if it refuses.
async fn relay(nodes: &Nodes, mounting: &[u64], request: &QuotaRequest) -> anyhow::Result<Option<String>> {
    let old = nodes.old_clients();
    let named = mounting.iter().filter_map(|node| Some((nodes.silent(*node), nodes.name_of(*node)?)));
    let (_, node) = named.filter(|(silent, name)| *silent < SILENT && !old.contains(name)).min().with_context(|| {
        format!(
            "the nodes that have volume {} mounted are silent or run an older release; try again, upgrade them, or see \
             `holdfast session list`",
            request.volume
        )
    })?;
    tracing::info!(node, volume = request.volume, "passing a quota change on to a mount");
    let reply = nodes.members().relay().ask(&node, serde_json::to_vec(request)?, RELAYED_WITHIN).await;
    let reply = reply.with_context(|| {
        format!("the mount on {node} has not confirmed the change, but may still make it; repeat the command")
    })?;
    let outcome: Result<Option<String>, String> = serde_json::from_slice(&reply)?;
    outcome.map_err(|why| anyhow!("{node}: {why}"))
}

/// Reports this replica's figures to the leader, until the process stops.
pub(super) async fn keep_reporting(pages: Weak<MetadataPages>) {
    let mut link: Option<(String, Replicas)> = None;
    let mut meter = ActivityMeter::default();
    while let Some(pages) = pages.upgrade() {
        let (who, replica) = (&pages.common.who, &pages.replica);
        let own = MemberStats {
            replica: Some(format!("{:016x}", replica.id())),
            reached_replicas: super::stretch::reached_replicas(replica, &pages.common.address).await,
            ..meter.measure(Activity::gather(None, []), stats::of_process(Some(who)))
        };
        // A leader of release 0.1 would log each report as a refused call.
        let leader = replica.standing().borrow().leader.clone();
        let leader = leader.filter(|_| Feature::Reports.is_in(replica.stats().partition.feature_level));
        link.take_if(|(address, _)| Some(&*address) != leader.as_ref());
        if let Ok((_, nodes)) = pages.led().await {
            nodes.members().note_own(who.name(), own);
        } else if let Some(leader) = leader {
            let (address, peers) =
                link.get_or_insert_with(|| (leader, Replicas::new(Arc::clone(who), Limits::default())));
            peers.report(address, own).await;
        }
        drop(pages);
        tokio::time::sleep(stats::INTERVAL).await;
    }
}

impl Manager for MetadataPages {
    fn platform(&self) -> Platform {
        Platform::Cluster
    }

    fn overview(&self, claims: Claims) -> Managed<'_, Overview> {
        Box::pin(async move {
            // First, so that the report is not that of a follower.
            let (_, nodes) = self.led().await?;
            let report = self.gather().await.context("the server is stopping")?.report;
            let survey = self.leading.read().await.as_ref().map(|leading| {
                Survey::new(
                    &leading.backend,
                    leading.admin(self.is_kubernetes),
                    report,
                    nodes.members().all(),
                )
            });
            survey.with_context(|| self.elsewhere())?.overview(self.platform(), claims).await
        })
    }

    fn lookup(&self, lookup: Lookup) -> Managed<'_, u64> {
        Box::pin(async move { unmounted::lookup(self.led().await?.0.as_ref(), &lookup).await })
    }

    fn backups(&self) -> Managed<'_, Vec<BackupFile>> {
        Box::pin(self.backups.list(&self.replica))
    }

    fn open_backup(&self, name: String) -> Managed<'_, Streamed> {
        Box::pin(self.backups.open(name))
    }

    fn note_backup(&self, backup: BackupFile) -> Managed<'_, ()> {
        Box::pin(async move {
            let note = LastBackup {
                made: backup.created.try_into()?,
                entry: backup.entry,
                file: backup.name.into(),
            };
            last_backup::store(self.dir.read().await.path(), &note)
        })
    }
}
