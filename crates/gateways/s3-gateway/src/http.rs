//! Everything between a socket and an operation. This file takes one request through s3s.
//!
//! | module | has |
//! |---|---|
//! | `connections` | accepting, limiting and closing connections |
//! | `tls` | the server's certificate |
//! | `screen` | requests that are refused before s3s sees them |
//! | `adapt` | valid requests that s3s would refuse |
//! | `signature`, `signed_chunks` | signing an adapted request again |
//! | `xml` | corrections to responses |
//! | `query` | the parameters of a URL |
//! | `body` | limits on request bodies |
//! | `access` | access keys for s3s, and what each may do |
//! | `progress` | responses that keep a client waiting for a long operation |

mod access;
pub(crate) mod adapt;
pub(crate) mod body;
pub(crate) mod connections;
mod progress;
pub(crate) mod query;
pub(crate) mod screen;
mod signature;
mod signed_chunks;
pub(crate) mod tls;
mod xml;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use gateway::Gateway;
use hyper::header::{CONNECTION, CONTENT_LENGTH, CONTENT_RANGE, EXPECT, HeaderValue};
use hyper::{Method, StatusCode};
use request_id::RequestId;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::host::{S3Host, VirtualHost};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{HttpRequest, HttpResponse, S3Result};

use self::access::{Authorizer, Operation};
use crate::access_keys::AccessKeys;
use crate::api::Api;
use crate::reloaded::Reloaded;

/// Answers HTTP requests.
#[derive(Clone)]
pub(crate) struct Handler {
    service: S3Service,
    authorizer: Authorizer,
    gateway: Arc<Gateway>,
}

impl Handler {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        keys: Arc<Reloaded<AccessKeys>>,
        domain: Option<&str>,
    ) -> Handler {
        let (authorizer, mut config) = (Authorizer::new(keys), S3Config::default());
        config.xml_max_body_size = access::XML_MAX as usize;
        let mut service = S3ServiceBuilder::new(Api::new(gateway.clone()));
        service.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
        service.set_auth(authorizer.clone());
        service.set_access(authorizer.clone());
        if let Some(domain) = domain {
            service.set_host(Subdomains { suffix: format!(".{}", domain.to_ascii_lowercase()) });
        }
        Handler { service: service.build(), authorizer, gateway }
    }

    pub(crate) async fn respond(self, request: HttpRequest, peer: SocketAddr) -> HttpResponse {
        let (id, operation, headers) = (RequestId::generate(), Operation::default(), request.headers());
        let may_have_body = matches!(*request.method(), Method::PUT | Method::POST);
        // hyper sends no `100 Continue` for an empty body. botocore before 1.35 then misreads the next response.
        let skips_continue =
            headers.contains_key(EXPECT) && headers.get(CONTENT_LENGTH).is_some_and(|len| len == "0");
        let running = Box::pin(id.scope(Box::pin(self.run(request, operation.clone(), peer))));
        let mut response = progress::respond(running, || operation.may_take_long()).await;
        if response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        // After an error, the rest of the body may still be on its way.
        if skips_continue || (may_have_body && !response.status().is_success()) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        add_request_id(&mut response, id);
        response
    }

    async fn run(self, mut request: HttpRequest, operation: Operation, peer: SocketAddr) -> HttpResponse {
        let (began, uri) = (Instant::now(), request.uri().clone());
        request.extensions_mut().insert(operation.clone());
        let response = match screen::check(&request) {
            Ok(()) => self.service.call(adapt::request(body::limit(request), &self.authorizer)).await.ok(),
            Err(error) => error.to_http_response().ok(),
        };
        let mut response = response.unwrap_or_else(|| {
            let mut unwritable = HttpResponse::default();
            *unwritable.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            unwritable
        });
        xml::correct(&mut response);
        let (status, op, metrics) = (response.status(), operation.name(), self.gateway.metrics());
        if op.is_none() && status == StatusCode::FORBIDDEN {
            metrics.refused("signature");
        }
        metrics.request("s3", op.unwrap_or("Other"), status_label(status), began.elapsed());
        // The query may contain a signature, so it is not logged.
        tracing::debug!(%peer, op, path = uri.path(), status = status.as_u16(), took = ?began.elapsed(), "request");
        response
    }
}

/// Adds the ID as a header, and to the XML of an error.
fn add_request_id(response: &mut HttpResponse, id: RequestId) {
    if let Ok(id) = HeaderValue::try_from(id.to_string()) {
        response.headers_mut().insert("x-amz-request-id", id);
    }
    xml::add_to_error(response, "RequestId", &id.to_string());
}

fn status_label(status: StatusCode) -> &'static str {
    const FAILURES: [&str; 12] =
        ["400", "403", "404", "405", "409", "411", "412", "416", "500", "501", "503", "507"];
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        return "ok";
    }
    FAILURES.into_iter().find(|&label| label == status.as_str()).unwrap_or("other")
}

/// Takes the bucket from a host name under the domain. Any other host name has it in the path.
struct Subdomains {
    suffix: String,
}

impl S3Host for Subdomains {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let name = host.split(':').next().unwrap_or(host).to_ascii_lowercase();
        Ok(match name.strip_suffix(&self.suffix) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket.to_owned()),
            None => VirtualHost::new(host),
        })
    }
}
