//! Connections to the store and to the services that issue credentials.

use std::error::Error;
use std::io;
use std::sync::Arc;

use aws_credential_types::provider::ProvideCredentials;
use aws_sdk_s3::Client;
use aws_sdk_s3::config::interceptors::BeforeTransmitInterceptorContextMut;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, ConfigBag, IdentityCache, Intercept, Region, RequestChecksumCalculation,
    ResponseChecksumValidation, RuntimeComponents, StalledStreamProtectionConfig,
};
use aws_sdk_s3::error::BoxError;
use aws_smithy_http_client::Connector;
use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore};
use aws_smithy_runtime_api::client::http::{SharedHttpConnector, http_client_fn};

use crate::Environment;
use crate::config::{Config, ConfigError, named_trust, public_roots};
use crate::errors::{Cause, Failure, printable};
use crate::pool::Pool;
use crate::progress::SILENCE_MAX;
use crate::proxy::{self, Login, Proxy, Via};

/// Makes the connection pool for a server.
pub(crate) type Connect = Box<dyn Fn(Option<Via>) -> SharedHttpConnector>;

/// What is needed to connect to servers.
pub(crate) struct Network<'a> {
    pub(crate) environment: Environment<'a>,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) login: Option<Login>,
    pub(crate) connect: Connect,
}

/// A server, and the connections to it.
pub(crate) struct Server {
    /// For messages. It includes the proxy.
    pub(crate) name: String,
    pub(crate) connector: SharedHttpConnector,
    /// What to check if it cannot be reached.
    advice: String,
}

fn with_public_roots() -> Connect {
    let trust = TrustStore::empty().with_native_roots(false).with_pem_certificate(public_roots());
    let tls = TlsContext::builder().with_trust_store(trust).build().expect("the builder checks nothing");
    Box::new(move |via| {
        let proxy = via.map_or_else(ProxyConfig::disabled, Via::for_sdk);
        let builder = Connector::builder().enable_tcp_nodelay(true).proxy_config(proxy);
        let builder = builder.tls_provider(Provider::Rustls(CryptoMode::AwsLc)).tls_context(tls.clone());
        SharedHttpConnector::new(builder.build())
    })
}

impl<'a> Network<'a> {
    pub(crate) fn new(config: &Config, environment: Environment<'a>) -> Result<Network<'a>, ConfigError> {
        let connect: Connect = match &config.ca {
            Some(file) => {
                let tls = Arc::new(named_trust(file)?.client());
                Box::new(move |via| SharedHttpConnector::new(Pool::new(Arc::clone(&tls), via)))
            }
            None => with_public_roots(),
        };
        let login = config.proxy_credentials.as_deref().map(Login::read).transpose()?;
        Ok(Network { environment, proxy: config.proxy.clone(), login, connect })
    }

    /// The server at `url`, behind the proxy if there is one.
    pub(crate) fn server(&self, url: &str, name: String) -> Result<Server, ConfigError> {
        let Some(proxy) = &self.proxy else {
            let mut server = self.direct(name);
            if let Some((variable, _)) = proxy::variable(url, self.environment) {
                server.advice += &format!(", or add --s3-proxy env to use the proxy in {variable}");
            }
            return Ok(server);
        };
        Ok(match proxy.for_url(url, self.login.as_ref(), self.environment)? {
            None => self.direct(name),
            Some((via, address)) => Server {
                name: format!("{name} through the proxy {address}"),
                connector: (self.connect)(Some(via)),
                advice: "check the proxy, its credentials and the endpoint".into(),
            },
        })
    }

    /// A server that is never behind a proxy.
    pub(crate) fn direct(&self, name: String) -> Server {
        let advice = "check the endpoint and the network".into();
        Server { name, connector: (self.connect)(None), advice }
    }
}

impl Server {
    pub(crate) fn silent(&self) -> Failure {
        let why = format!("{} did not answer within {} s; {}", self.name, SILENCE_MAX.as_secs(), self.advice);
        Failure::stalled(why, SILENCE_MAX)
    }

    /// The failure of a request that has got no response.
    pub(crate) fn unreachable(&self, error: &(dyn Error + 'static)) -> Failure {
        // `source` of an I/O error skips the error that it wraps.
        let causes = std::iter::successors(Some(error), |error| match (*error).downcast_ref::<io::Error>() {
            Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => (*error).source(),
        });
        let (name, root) = (&self.name, causes.last().unwrap_or(error));
        let cause = printable(&root.to_string());
        match root.downcast_ref() {
            Some(rustls::Error::InvalidCertificate(_)) => Failure::new(
                Cause::Lasting,
                format!(
                    "{name} has a certificate that is not trusted ({cause}); check the endpoint and the CA"
                ),
            ),
            _ => Failure::new(Cause::Uncertain, format!("cannot reach {name} ({cause}); {}", self.advice)),
        }
    }
}

/// Removes the query parameter `x-id`, which only names the operation, and which several stores refuse.
#[derive(Debug)]
struct WithoutOperationName;

impl Intercept for WithoutOperationName {
    fn name(&self) -> &'static str {
        "WithoutOperationName"
    }

    fn modify_before_signing(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let request = context.request_mut();
        if let Some((path, rest)) = request.uri().split_once("?x-id=") {
            let uri =
                rest.split_once('&').map_or_else(|| path.to_owned(), |(_, query)| format!("{path}?{query}"));
            request.set_uri(uri)?;
        }
        Ok(())
    }
}

/// A client that sends each request once, and adds no checksum of its own: many stores refuse `x-amz-checksum-*` and `aws-chunked`.
pub(crate) fn client(config: &Config, server: &Server, keys: impl ProvideCredentials + 'static) -> Client {
    let connector = server.connector.clone();
    let mut builder = aws_sdk_s3::Config::builder()
        .behavior_version(BehaviorVersion::v2026_01_12())
        .http_client(http_client_fn(move |_, _| connector.clone()))
        .interceptor(WithoutOperationName)
        .region(Region::new(config.region.clone()))
        .force_path_style(config.endpoint.is_some() && !config.is_virtual_hosted)
        .credentials_provider(keys)
        .identity_cache(IdentityCache::no_cache())
        .retry_config(RetryConfig::disabled())
        .timeout_config(TimeoutConfig::disabled())
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .response_checksum_validation(ResponseChecksumValidation::WhenRequired);
    builder.set_endpoint_url(config.endpoint.clone());
    Client::from_conf(builder.build())
}
