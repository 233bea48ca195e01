//! The connection to the API server: its proxy, its credentials and its timeouts.
//!
//! A connection to an API server on a failed node stays open without ever delivering a reply, so every read has a timeout.

mod files;
mod kubeconfig;
mod proxy;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::rt::{Read, Write};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioExecutor;
use kube::client::retry::RetryPolicy;
use kube::client::{AuthError, Body, ConfigExt};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::watcher;
use kube::{Client, Config};
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tower::{BoxError, Service, ServiceBuilder};

use self::files::TokenFile;
pub(crate) use self::files::{default_kubeconfig, kubeconfig as named_kubeconfig};

/// A request fails when its connection has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The API server ends a watch after this long, so a watch without events never reaches [`SILENCE_MAX`]. The watcher then
/// resumes where it stopped, without listing again.
const WATCH_SECONDS: u32 = 25;

/// Creates a Kubernetes client from the kubeconfig or the in-cluster configuration.
pub async fn connect() -> anyhow::Result<Client> {
    let kubeconfig = named_kubeconfig(None).and_then(|named| named.map_or_else(default_kubeconfig, Ok));
    let created = match kubeconfig.ok().filter(|kubeconfig| kubeconfig.current_context.is_some()) {
        Some(kubeconfig) => of_user(Some(&kubeconfig), None, SILENCE_MAX).await,
        None => {
            let config = Config::infer().await.context(
                "cannot find the Kubernetes API server; run this command in a pod or set KUBECONFIG",
            )?;
            client(config, None, SILENCE_MAX)
        }
    };
    created.context("cannot create a client for the Kubernetes API server")
}

/// A client for a context of a kubeconfig. Without one, it has the pod's own credentials, and uses no proxy.
pub(crate) async fn of_user(
    kubeconfig: Option<&Kubeconfig>,
    context: Option<&str>,
    silence_max: Duration,
) -> anyhow::Result<Client> {
    let Some(kubeconfig) = kubeconfig else { return client(Config::incluster()?, None, silence_max) };
    let choice = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    // Without a proxy-url, kube parses HTTPS_PROXY, and may fail even if that does not apply. Its result is not used.
    let mut masked = kubeconfig.clone();
    for cluster in masked.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        cluster.proxy_url = Some("http://unused.invalid".to_owned());
    }
    let mut config = Config::from_custom_kubeconfig(masked, &choice).await?;
    config.proxy_url = None;
    let proxy = proxy::choose(kubeconfig, context, &config.cluster_url, variable)?;
    client(config, proxy, silence_max)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Refuses the values on which kube would panic.
fn check(config: &Config) -> anyhow::Result<()> {
    let server = &config.cluster_url;
    ensure!(
        matches!(server.scheme_str(), Some("http" | "https")),
        "the server {server} must begin with https://"
    );
    let user = serde_json::to_value(&config.auth_info)?;
    let provider = &user["auth-provider"]["config"];
    let tokens = [&user["token"], &provider["id-token"], &provider["access-token"]];
    ensure!(
        tokens
            .into_iter()
            .filter_map(|token| token.as_str())
            .all(|token| HeaderValue::from_str(token).is_ok()),
        "the user's token contains a line end or another control character; remove it"
    );
    Ok(())
}

/// kube's own builder cannot log in to a SOCKS proxy, fails on some valid `NO_PROXY` lists, and runs a credential plugin three times.
fn client(config: Config, proxy: Option<Intercept>, silence_max: Duration) -> anyhow::Result<Client> {
    check(&config)?;
    // It fails if there is a default already.
    let _ = aws_lc_rs::default_provider().install_default();
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    let Some(proxy) = proxy else { return client_on(tcp, config, None, silence_max) };
    let uri = proxy.uri().clone();
    if matches!(uri.scheme_str(), Some("http" | "https")) {
        let mut of_proxy = config.clone();
        of_proxy.auth_info.exec = None;
        let mut tunnel = Tunnel::new(uri.clone(), tls::connector(tcp, of_proxy)?);
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        return client_on(tunnel, config, Some(uri), silence_max);
    }
    let mut socks = SocksV5::new(uri.clone(), tcp);
    if let Some((user, password)) = proxy.raw_auth() {
        socks = socks.with_auth(user.to_owned(), password.to_owned());
    }
    client_on(socks, config, Some(uri), silence_max)
}

/// `proxy` is the one that `connector` goes through.
fn client_on<C>(
    connector: C,
    mut config: Config,
    proxy: Option<Uri>,
    silence_max: Duration,
) -> anyhow::Result<Client>
where
    C: Service<Uri> + Clone + Send + Sync + 'static,
    C::Response: Connection + Read + Write + Send + Unpin + 'static,
    C::Future: Send + 'static,
    C::Error: std::error::Error + Send + Sync + 'static,
{
    let token_file = TokenFile::take(&mut config.auth_info)?.map(Arc::new);
    let add_token = move |mut request: hyper::Request<Body>| {
        if let Some(file) = &token_file {
            request.headers_mut().insert(AUTHORIZATION, file.header());
        }
        request
    };
    let authorization = config.auth_layer().map_err(|error| explain_plugin(error, &config))?;
    if authorization.is_some() {
        // The layer renews the token. TLS would run the plugin again, to ask for a certificate.
        config.auth_info.exec = None;
    }
    let mut connector = TimeoutConnector::new(tls::connector(connector, config.clone())?);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_read_timeout(Some(silence_max));
    connector.set_write_timeout(Some(silence_max));
    // Otherwise the time that a connection spent idle in the pool counts against its next request.
    connector.set_reset_reader_on_write(true);
    let http: legacy::Client<_, Body> = legacy::Builder::new(TokioExecutor::new()).build(connector);
    let name_proxy = move |error: legacy::Error| -> BoxError {
        match proxy.as_ref().filter(|_| error.is_connect()) {
            Some(proxy) => anyhow::Error::new(error).context(format!("through the proxy {proxy}")).into(),
            None => error.into(),
        }
    };
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .retry(RetryPolicy::server_retry())
        .option_layer(authorization)
        .layer(config.extra_headers_layer()?)
        .map_request(add_token)
        .map_err(name_proxy)
        .service(http);
    Ok(Client::new(service, config.default_namespace))
}

/// kube's messages lack the plugin's name and its hint, or show its environment, which may have secrets.
fn explain_plugin(error: kube::Error, config: &Config) -> anyhow::Error {
    let Some(plugin) = &config.auth_info.exec else { return error.into() };
    let name = plugin.command.as_deref().unwrap_or_default();
    match error {
        kube::Error::Auth(AuthError::AuthExecStart(why)) => {
            let hint = plugin.install_hint.as_deref().unwrap_or("install it, or correct the kubeconfig");
            anyhow!("cannot run the credential plugin {name}: {why}; {}", hint.trim())
        }
        kube::Error::Auth(AuthError::AuthExecRun { out, .. }) => {
            let text = format!(
                "the credential plugin {name} failed ({}) {}",
                out.status,
                String::from_utf8_lossy(&out.stderr)
            );
            anyhow!(text.trim_end().to_owned())
        }
        error => anyhow::Error::new(error).context(format!("cannot use the credential plugin {name}")),
    }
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
        let client = client(mock_api::config(&silent), None, Duration::from_millis(50)).expect("a client");
        let api: Api<Node> = Api::all(client);
        let reply = tokio::time::timeout(Duration::from_secs(20), api.get("a")).await;
        reply.expect("the request must not hang").expect_err("there is no reply");
    }

    #[tokio::test]
    async fn a_server_without_a_scheme_and_a_token_with_a_line_end_are_errors() {
        for (server, token, cause) in
            [("127.0.0.1:6443", "t", "https://"), ("http://127.0.0.1", "t\n", "line end")]
        {
            let mut config = kube::Config::new(server.parse().expect("a URL"));
            config.auth_info.token = Some(token.to_owned().into());
            let error = client(config, None, SILENCE_MAX).map(drop).expect_err(cause);
            assert!(error.to_string().contains(cause), "{error}");
        }
    }

    #[test]
    fn an_idle_watch_ends_before_its_connection_times_out() {
        assert!(Duration::from_secs(watch().timeout.expect("a timeout").into()) < SILENCE_MAX);
    }
}
