//! `/metrics`, `/healthz` and `/readyz` of a gateway.

use std::sync::Arc;

use daemon::metrics::text_of_gateway;
use daemon::startup::bind_metrics;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::exports::Exports;
use crate::args::CommonGatewayArgs;

/// Returns the metrics of a gateway.
type Scrape = Arc<dyn Fn() -> String + Send + Sync>;

pub(super) struct Pages(watch::Sender<Option<Scrape>>);

impl Pages {
    /// Serves the pages if `--metrics` is given. The gateway is not ready yet.
    pub(super) fn start(args: &CommonGatewayArgs) -> anyhow::Result<Pages> {
        let (sender, shown) = watch::channel(None::<Scrape>);
        if let Some(at) = args.metrics {
            let at = args.cluster.as_ref().map_or(at, |cluster| cluster.enroll.listening_address(at));
            let scrape = move || shown.borrow().as_ref().map(|scrape| scrape());
            tokio::spawn(daemon::http::serve_scrapes(TcpListener::from_std(bind_metrics(at)?)?, scrape));
        }
        Ok(Pages(sender))
    }

    /// Shows a gateway that is ready, or none.
    pub(super) fn show(&self, exports: Option<&Exports<'_>>) {
        self.0.send_replace(exports.map(|exports| {
            let (gateway, activity) = (exports.gateway(), exports.activity());
            Arc::new(move || text_of_gateway(&gateway.metrics().text(), &activity())) as Scrape
        }));
    }
}
