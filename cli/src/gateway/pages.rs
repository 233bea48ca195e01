//! `/metrics`, `/healthz` and `/readyz` of a gateway.

use std::sync::Arc;

use daemon::metrics::text_of_gateway;
use daemon::startup::bind_metrics;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::Readiness;
use super::exports::Exports;
use crate::args::CommonGatewayArgs;

/// Returns the metrics of a gateway, or `None` while it is not ready.
type Scrape = Arc<dyn Fn() -> Option<String> + Send + Sync>;

pub(super) struct Pages(watch::Sender<Option<Scrape>>);

impl Pages {
    /// Serves the pages if `--metrics` is given. The gateway is not ready yet.
    pub(super) fn start(args: &CommonGatewayArgs) -> anyhow::Result<Pages> {
        let (sender, shown) = watch::channel(None::<Scrape>);
        if let Some(at) = args.metrics {
            let at = args.cluster.as_ref().map_or(at, |cluster| cluster.enroll.listening_address(at));
            let scrape = move || shown.borrow().as_ref().and_then(|scrape| scrape());
            tokio::spawn(daemon::http::serve_scrapes(TcpListener::from_std(bind_metrics(at)?)?, scrape));
        }
        Ok(Pages(sender))
    }

    /// Shows a gateway that is running, or none.
    pub(super) fn show(&self, running: Option<(&Exports<'_>, Readiness)>) {
        self.0.send_replace(running.map(|(exports, is_ready)| {
            let (gateway, activity) = (exports.gateway(), exports.activity());
            Arc::new(move || is_ready().then(|| text_of_gateway(&gateway.metrics().text(), &activity())))
                as Scrape
        }));
    }
}
