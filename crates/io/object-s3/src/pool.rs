//! The connections to a server whose certificates the user has named. The SDK's own pool cannot trust a self-signed one.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use aws_sdk_s3::config::http::{HttpRequest, HttpResponse};
use aws_sdk_s3::primitives::SdkBody;
use aws_smithy_runtime_api::client::connection::{CaptureSmithyConnection, ConnectionMetadata};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_runtime_api::client::result::ConnectorError;
use https::{Connecting, Connector, Stream};
use hyper::Uri;
use hyper::header::PROXY_AUTHORIZATION;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{self, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use tower::{BoxError, Service, ServiceExt};

use crate::proxy::Via;

pub(crate) struct Pool {
    client: Client<Route, SdkBody>,
    via: Option<Via>,
}

/// Makes the connections of a pool.
#[derive(Clone)]
struct Route {
    direct: Connector<connect::HttpConnector>,
    via: Option<Via>,
}

impl Pool {
    pub(crate) fn new(tls: Arc<ClientConfig>, via: Option<Via>) -> Pool {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let route = Route { direct: Connector { inner: tcp, tls, server_name: None }, via: via.clone() };
        Pool { client: Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(route), via }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pool")
    }
}

/// A proxy forwards such a request itself. Any other goes through a tunnel.
fn is_plain(url: &Uri) -> bool {
    url.scheme_str() == Some("http")
}

impl Service<Uri> for Route {
    type Response = Stream;
    type Error = BoxError;
    type Future = Connecting;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Connecting {
        let direct = self.direct.clone();
        let Some(via) = &self.via else { return Box::pin(direct.oneshot(url)) };
        if is_plain(&url) {
            return Box::pin(direct.map_response(Stream::into_proxy).oneshot(via.url.clone()));
        }
        let tls = Arc::clone(&direct.tls);
        let mut tunnel = Tunnel::new(via.url.clone(), direct);
        if let Some(header) = via.authorization() {
            tunnel = tunnel.with_auth(header);
        }
        Box::pin(Connector { inner: tunnel, tls, server_name: None }.oneshot(url))
    }
}

impl HttpConnector for Pool {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let mut request = match request.try_into_http1x() {
            Ok(request) => request,
            Err(error) => return HttpConnectorFuture::ready(Err(ConnectorError::user(error.into()))),
        };
        if let Some(header) =
            self.via.as_ref().filter(|_| is_plain(request.uri())).and_then(Via::authorization)
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, header);
        }
        // After a transient failure the SDK drops the connection, so that the next attempt may reach another server.
        let used = capture_connection(&mut request);
        if let Some(capture) = request.extensions().get::<CaptureSmithyConnection>() {
            capture.set_connection_retriever(move || {
                let (is_proxied, used) = (used.connection_metadata().as_ref()?.is_proxied(), used.clone());
                let poison = move || used.connection_metadata().iter().for_each(connect::Connected::poison);
                Some(ConnectionMetadata::builder().proxied(is_proxied).poison_fn(poison).build())
            });
        }
        let sent = self.client.request(request);
        HttpConnectorFuture::new(async move {
            let response = sent.await.map_err(|error| ConnectorError::io(error.into()))?;
            HttpResponse::try_from(response.map(SdkBody::from_body_1_x))
                .map_err(|error| ConnectorError::other(error.into(), None))
        })
    }
}
