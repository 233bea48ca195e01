//! `/metrics`, `/healthz` and `/readyz` of a gateway.

use std::sync::Arc;

use daemon::startup::bind_metrics;
use gateway::Gateway;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::args::CommonGatewayArgs;

pub(super) struct Pages(watch::Sender<Option<Arc<Gateway>>>);

impl Pages {
    /// Serves the pages if `--metrics` is given. The gateway is not ready yet.
    pub(super) fn start(args: &CommonGatewayArgs) -> anyhow::Result<Pages> {
        let (sender, shown) = watch::channel(None::<Arc<Gateway>>);
        if let Some(at) = args.metrics {
            let at = args.cluster.as_ref().map_or(at, |cluster| cluster.enroll.listening_address(at));
            let scrape = move || shown.borrow().as_ref().map(|gateway| gateway.metrics().text());
            tokio::spawn(daemon::http::serve_scrapes(TcpListener::from_std(bind_metrics(at)?)?, scrape));
        }
        Ok(Pages(sender))
    }

    /// Shows a gateway that is ready, or none.
    pub(super) fn show(&self, gateway: Option<Arc<Gateway>>) {
        self.0.send_replace(gateway);
    }
}
