//! The connection to the API server, and its timeouts.
//!
//! A connection to an API server on a failed node stays open without ever delivering a reply, so every read has a timeout.

use std::time::Duration;

use anyhow::Context as _;
use kube::runtime::watcher;
use kube::{Client, Config};

/// A request fails when its connection has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The API server ends a watch after this long, so a watch without events never reaches [`SILENCE_MAX`]. The watcher then
/// resumes where it stopped, without listing again.
const WATCH_SECONDS: u32 = 25;

/// Creates a Kubernetes client from the in-cluster configuration or the kubeconfig.
pub async fn connect() -> anyhow::Result<Client> {
    let config = Config::infer()
        .await
        .context("cannot find the Kubernetes API server; run this command in a pod or set KUBECONFIG")?;
    client(config, SILENCE_MAX).context("cannot create a client for the Kubernetes API server")
}

pub(crate) fn client(mut config: Config, silence_max: Duration) -> kube::Result<Client> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    (config.read_timeout, config.write_timeout) = (Some(silence_max), Some(silence_max));
    // Otherwise the time that a connection spent idle in the pool counts against its next request.
    config.reset_reader_on_write = true;
    Client::try_from(config)
}

/// The configuration of every long-running watch.
pub fn watch() -> watcher::Config {
    watcher::Config::default().timeout(WATCH_SECONDS).page_size(crate::cache::list::PAGE)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_openapi::api::core::v1::Node;
    use kube::Api;
    use tokio::net::TcpListener;

    use super::{SILENCE_MAX, client, watch};
    use crate::mock_api;

    #[tokio::test]
    async fn a_request_to_a_silent_server_fails() {
        // The kernel accepts the connection, and nothing ever replies.
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = client(mock_api::config(&silent), Duration::from_millis(50)).expect("a client");
        let api: Api<Node> = Api::all(client);
        let reply = tokio::time::timeout(Duration::from_secs(20), api.get("a")).await;
        reply.expect("the request must not hang").expect_err("there is no reply");
    }

    #[test]
    fn an_idle_watch_ends_before_its_connection_times_out() {
        assert!(Duration::from_secs(watch().timeout.expect("a timeout").into()) < SILENCE_MAX);
    }
}
