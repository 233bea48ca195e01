//! Small requests to another HTTP service, such as a KMS, with the connections, the proxy and the AWS credentials of a store.

use std::path::PathBuf;

use aws_credential_types::Credentials;
use aws_sdk_s3::config::http::HttpRequest;
use aws_sdk_s3::primitives::{ByteStream, SdkBody};
use aws_smithy_runtime_api::client::connection::CaptureSmithyConnection;
use aws_smithy_runtime_api::client::http::HttpConnector;
use hyper::Request;
use tokio::time::Instant;

use crate::Environment;
use crate::config::{Config, ConfigError, CredentialSource, Location};
use crate::credentials::Keys;
use crate::errors::Failure;
use crate::network::{Network, Server};
use crate::proxy::Proxy;

/// The most bytes of an answer that are read.
const ANSWER_MAX: usize = 256 << 10;

/// How to reach a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceConfig {
    /// Its name in messages.
    pub title: &'static str,
    /// Its name in the host names of AWS.
    pub aws_name: &'static str,
    /// The URL of the server; `None` for that of the region at AWS.
    pub endpoint: Option<String>,
    /// The region at AWS.
    pub region: String,
    /// Where AWS credentials come from, if it needs them.
    pub credentials: Option<CredentialSource>,
    /// PEM certificates that are trusted instead of Mozilla's roots.
    pub ca: Option<PathBuf>,
}

/// A request that got no answer, or could not be made. The text says what to check.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ServiceError(String);

impl ServiceError {
    fn of(failure: Failure) -> ServiceError {
        ServiceError(match failure.error {
            object::ObjectError::Unavailable(why) => why,
            other => other.to_string(),
        })
    }
}

/// The connections to a service. It sends each request once, and the caller sets the timeout.
pub struct Service {
    url: String,
    server: Server,
    keys: Option<Keys>,
}

impl Service {
    /// Checks the settings and the files that they name. `environment` has the variables of the proxy and the web identity.
    pub fn open(service: &ServiceConfig, environment: Environment<'_>) -> Result<Service, ConfigError> {
        let unused = CredentialSource::WebIdentity { sts_endpoint: None };
        let config = Config {
            location: Location { bucket: String::new(), prefix: String::new() },
            // The service's own endpoint is not one of STS.
            endpoint: None,
            region: service.region.clone(),
            is_virtual_hosted: false,
            credentials: service.credentials.clone().unwrap_or(unused),
            ca: service.ca.clone(),
            proxy: Some(Proxy::Environment),
            proxy_credentials: None,
            upload_rate: None,
        };
        let url = config.url_of(service.aws_name, service.endpoint.as_deref())?;
        let network = Network::new(&config, environment)?;
        let server = network.server(&url, format!("{} at {url}", service.title))?;
        let keys = service.credentials.as_ref().map(|_| Keys::new(&config, &network)).transpose()?;
        Ok(Service { url, server, keys })
    }

    /// Its URL, without a path.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Its name and its URL, for messages.
    pub fn name(&self) -> &str {
        &self.server.name
    }

    /// Valid AWS credentials.
    pub async fn credentials(&self) -> Result<Credentials, ServiceError> {
        let keys = self.keys.as_ref().ok_or_else(|| ServiceError("there are no AWS credentials".into()))?;
        keys.current().await.map_err(ServiceError::of)
    }

    /// Notes that the service has refused the credentials of a request that began at `time`.
    pub fn discard_credentials(&self, time: Instant) {
        if let Some(keys) = &self.keys {
            keys.discard(time);
        }
    }

    /// Sends a POST to `path`, which begins with a slash. Returns the status and the body of the answer.
    ///
    /// If this server cannot serve now, the next request uses another connection, which may reach another server.
    pub async fn post(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<(u16, Vec<u8>), ServiceError> {
        let captured = CaptureSmithyConnection::new();
        let request = Request::post(format!("{}{path}", self.url)).extension(captured.clone());
        let mut request = request.header("content-length", body.len());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request: Option<HttpRequest> =
            request.body(SdkBody::from(body)).ok().and_then(|request| request.try_into().ok());
        let invalid =
            || ServiceError(format!("a path or a token for {} has invalid characters", self.name()));
        let sent = self.server.connector.call(request.ok_or_else(invalid)?);
        let response = sent.await.map_err(|error| ServiceError::of(self.server.unreachable(&error)))?;
        let (status, mut body) = (response.status().as_u16(), ByteStream::new(response.into_body()));
        if matches!(status, 300..400 | 412 | 500..)
            && let Some(connection) = captured.get()
        {
            connection.poison();
        }
        let mut answer = Vec::new();
        while let Some(part) = body.next().await.filter(|_| answer.len() < ANSWER_MAX) {
            answer
                .extend_from_slice(&part.map_err(|error| ServiceError::of(self.server.unreachable(&error)))?);
        }
        Ok((status, answer))
    }
}
