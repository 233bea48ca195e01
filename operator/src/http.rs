//! The operator's HTTP endpoints: /metrics, /healthz and /readyz.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admin_api::Reply;
use admin_api::server::{next_connection, serve_connection};
use anyhow::Context;
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode};
use k8s_api::{BackupPlan, Gateway, Replication, Site};

use crate::Operator;
use crate::readiness::ReadyMetric;
use crate::volume_info::{self, VolumeInfo};

/// The port of these endpoints, the same for every component.
const PORT: u16 = 7490;

/// A connection without a request is closed after this long, which exceeds the usual intervals of scrapes.
const IDLE: Duration = Duration::from_secs(300);

/// The state behind /metrics.
#[derive(Default)]
pub struct Metrics {
    reconciled: AtomicU64,
    failed: AtomicU64,
    failovers: AtomicU64,
    refused_keys: AtomicU64,
    refusals: AtomicU64,
    untrusted: AtomicU64,
    /// The claims of the volumes.
    pub volume_info: VolumeInfo,
    /// The readiness of the gateways.
    pub gateways: ReadyMetric<Gateway>,
    /// The readiness of the sites.
    pub sites: ReadyMetric<Site>,
    /// The readiness of the replications.
    pub replications: ReadyMetric<Replication>,
    /// The readiness of the backup plans.
    pub backup_plans: ReadyMetric<BackupPlan>,
}

impl Metrics {
    /// Counts a reconcile.
    pub fn reconciled(&self) {
        self.reconciled.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a reconcile that failed and is retried.
    pub fn failed(&self) {
        self.failed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a pod that was deleted from a failed node.
    pub fn failed_over(&self) {
        self.failovers.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a volume or a snapshot that a limit of its namespace has refused.
    pub fn refused_namespace(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request for a volume's key that got none.
    pub fn refused_key(&self) {
        self.refused_keys.fetch_add(1, Ordering::Relaxed);
    }

    /// Sets the number of untrusted nodes that have a metadata replica.
    pub fn set_untrusted(&self, nodes: usize) {
        self.untrusted.store(nodes as u64, Ordering::Relaxed);
    }

    /// The operator's own metrics in OpenMetrics format, and the line that ends a scrape.
    pub fn text(&self) -> String {
        let readiness =
            self.gateways.text() + &self.sites.text() + &self.replications.text() + &self.backup_plans.text();
        let [reconciled, failed, failovers, refusals] =
            [&self.reconciled, &self.failed, &self.failovers, &self.refusals]
                .map(|count| count.load(Ordering::Relaxed));
        let [refused_keys, untrusted] =
            [&self.refused_keys, &self.untrusted].map(|count| count.load(Ordering::Relaxed));
        format!(
            "{readiness}\
             # HELP holdfast_operator_reconciles Reconciles since startup.\n\
             # TYPE holdfast_operator_reconciles counter\n\
             holdfast_operator_reconciles_total {reconciled}\n\
             # HELP holdfast_operator_reconcile_errors Reconciles that failed and were retried.\n\
             # TYPE holdfast_operator_reconcile_errors counter\n\
             holdfast_operator_reconcile_errors_total {failed}\n\
             # HELP holdfast_operator_pod_failovers Pods deleted from lost nodes since startup.\n\
             # TYPE holdfast_operator_pod_failovers counter\n\
             holdfast_operator_pod_failovers_total {failovers}\n\
             # HELP holdfast_operator_namespace_refusals Attempts to create a volume or a snapshot beyond a limit of its namespace.\n\
             # TYPE holdfast_operator_namespace_refusals counter\n\
             holdfast_operator_namespace_refusals_total {refusals}\n\
             # HELP holdfast_operator_key_refusals Requests for the key of a volume that got none since startup.\n\
             # TYPE holdfast_operator_key_refusals counter\n\
             holdfast_operator_key_refusals_total {refused_keys}\n\
             # HELP holdfast_operator_untrusted_replicas Metadata replicas on nodes that are not trusted.\n\
             # TYPE holdfast_operator_untrusted_replicas gauge\n\
             holdfast_operator_untrusted_replicas {untrusted}\n\
             # EOF\n"
        )
    }
}

/// Serves the endpoints until the process exits.
pub async fn serve(operator: Arc<Operator>) -> anyhow::Result<()> {
    let listener =
        operator.transport.listen(PORT).with_context(|| format!("cannot listen on port {PORT}"))?;
    tokio::spawn(async move {
        loop {
            // Connections are not limited, or any pod could take them all and make the probes fail.
            let (stream, _) = next_connection(|context| listener.poll_accept(context)).await;
            let operator = Arc::clone(&operator);
            let handle = move |request: Request<Incoming>| page(Arc::clone(&operator), request);
            // An error means that the client has disconnected: there is nothing to do about it.
            tokio::spawn(serve_connection(stream, IDLE, handle));
        }
    });
    Ok(())
}

async fn page(operator: Arc<Operator>, request: Request<Incoming>) -> Reply {
    let (head, _) = request.into_parts();
    let (status, kind, text) = match head.uri.path() {
        "/metrics" => {
            let claims = volume_info::text(&operator, &head.headers).await;
            (
                StatusCode::OK,
                "application/openmetrics-text; version=1.0.0; charset=utf-8",
                operator.issuer.metrics() + &operator.keys.health.text() + &claims + &operator.metrics.text(),
            )
        }
        "/healthz" | "/readyz" => (StatusCode::OK, "text/plain; charset=utf-8", "ok\n".to_owned()),
        _ => (
            StatusCode::NOT_FOUND,
            "text/plain; charset=utf-8",
            "not found; available endpoints: /metrics, /healthz, /readyz\n".to_owned(),
        ),
    };
    let answer =
        Response::builder().status(status).header("content-type", kind).body(Full::new(Bytes::from(text)));
    answer.expect("its parts are valid").map(Either::Left)
}

#[cfg(test)]
mod tests {
    use super::Metrics;

    #[test]
    fn the_page_about_metrics_has_what_a_scrape_has() {
        let page = include_str!("../../docs/reference/metrics.md");
        let text = Metrics::default().text() + &crate::volume_keys::Health::default().text();
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let samples: Vec<&str> = samples.filter_map(|line| line.split(' ').next()).collect();
        let gauges: Vec<&str> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" gauge")).collect();
        let samples: Vec<&str> = samples.into_iter().filter(|sample| !gauges.contains(sample)).collect();
        let rows = page.lines().filter(|line| line.starts_with("| `holdfast_operator_"));
        assert_eq!(rows.count(), samples.len() + gauges.len());
        for gauge in gauges {
            assert!(
                page.contains(&format!("| `{gauge}` | gauge |")),
                "docs/reference/metrics.md lacks {gauge}"
            );
        }
        for sample in samples {
            assert!(
                page.contains(&format!("| `{sample}` | counter |")),
                "docs/reference/metrics.md lacks {sample}"
            );
        }
    }
}
