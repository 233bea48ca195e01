//! Reconciles one `Site`.

use k8s_api::{Site, SiteStatus};
use kube::ResourceExt;
use status::replication::{
    CLOCK_SKEW_MAX_SECONDS, LinkReport, ReplicationRequest, SiteIdentity, SiteSpec, SitesReport,
};

use super::{ask, timestamp};
use crate::Operator;
use crate::api::{ApiError, set, set_status};
use crate::metadata_client::MetadataClient;
use crate::workload::{Obstacle, set_readiness};

/// Passes the spec to the metadata leader and updates the status. `trouble` says why the replicator is not ready.
pub async fn reconcile(
    operator: &Operator,
    service: &MetadataClient,
    site: &Site,
    report: &Result<SitesReport, Obstacle>,
    trouble: Option<&Obstacle>,
) -> Result<(), ApiError> {
    let link = sync(service, site, report).await.and_then(|link| trouble.cloned().map_or(Ok(link), Err));
    set_status(&operator.api(), site, &operator.known_status("Site", &status(site, link)).await).await
}

async fn sync(
    service: &MetadataClient,
    site: &Site,
    report: &Result<SitesReport, Obstacle>,
) -> Result<LinkReport, Obstacle> {
    let wanted = wanted(site)?;
    match report.as_ref().map_err(Obstacle::clone)?.sites.iter().find(|known| known.spec == wanted) {
        Some(known) => Ok(known.link.clone()),
        None => {
            let sites = ask(service, ReplicationRequest::PutSite(wanted)).await?.sites;
            Ok(sites.into_iter().find(|known| known.spec.name == site.name_any()).unwrap_or_default().link)
        }
    }
}

fn wanted(site: &Site) -> Result<SiteSpec, Obstacle> {
    let k8s_api::SiteSpec { cluster_id, address, ca_bundle, bandwidth_limit } = site.spec.clone();
    let cluster = cluster_id.parse().map_err(|_| Obstacle::new("Invalid", "clusterID must be a UUID"))?;
    let invalid = || Obstacle::new("Invalid", "bandwidthLimit must be a size such as 10Mi");
    let bandwidth_limit = bandwidth_limit.map(|limit| limit.bytes().ok_or_else(invalid)).transpose()?;
    Ok(SiteSpec {
        name: site.name_any(),
        identity: SiteIdentity { cluster, address, ca_bundle },
        bandwidth_limit,
    })
}

fn status(site: &Site, link: Result<LinkReport, Obstacle>) -> SiteStatus {
    let mut status = site.status.clone().unwrap_or_default();
    status.observed_generation = site.metadata.generation;
    let (link, obstacle) = match link {
        Ok(link) => {
            let why = link.message.as_deref().unwrap_or("the site has not answered yet");
            let obstacle = (!link.connected).then(|| Obstacle::new("Unreachable", why));
            (link, obstacle)
        }
        Err(obstacle) => (LinkReport::default(), Some(obstacle)),
    };
    status.last_contact = link.last_contact.and_then(timestamp).or(status.last_contact);
    if let Some(skew) = link.clock_skew_seconds {
        status.clock_skew_seconds = Some(skew);
        let (apart, reason) = (skew.unsigned_abs(), "Measured".to_owned());
        let message = format!("the clocks are {apart} s apart");
        set(&mut status.conditions, "ClockSkew", apart > CLOCK_SKEW_MAX_SECONDS, reason, message);
    }
    status.message = set_readiness(&mut status.conditions, obstacle, "the site answers").or(link.message);
    status
}
