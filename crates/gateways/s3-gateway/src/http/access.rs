//! Access keys for s3s, and what each may do. This runs after the signature is checked and before the body is read.

use std::sync::{Arc, OnceLock};

use hyper::Method;
use hyper::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::header::X_AMZ_DECODED_CONTENT_LENGTH;
use s3s::{S3Error, S3Result, s3_error};
use tokio::sync::Semaphore;

use super::query::Parameters;
use crate::access_keys::{AccessKey, AccessKeys};
use crate::api::OPERATIONS;
use crate::errors::unsupported;
use crate::reloaded::Reloaded;

/// The longest XML body. It fits 10,000 parts with checksums, or 1,000 of the longest keys.
pub(super) const XML_MAX: u32 = 4 << 20;

/// The bytes of all long XML bodies that are in memory.
const XML_BUDGET: usize = 32 << 20;

/// Shorter bodies bypass the budget, so that clients that stall in long ones do not block them.
const XML_UNCOUNTED: u32 = 192 << 10;

/// Where the authorizer notes the operation of a request, once it is known to be signed and supported.
#[derive(Clone, Default)]
pub(super) struct Operation(Arc<OnceLock<&'static str>>);

impl Operation {
    pub(super) fn name(&self) -> Option<&'static str> {
        self.0.get().copied()
    }

    /// Clients expect that these may report an error after the status 200.
    pub(super) fn may_take_long(&self) -> bool {
        matches!(self.name(), Some("CompleteMultipartUpload" | "CopyObject" | "UploadPartCopy"))
    }
}

#[derive(Clone)]
pub(super) struct Authorizer {
    keys: Arc<Reloaded<AccessKeys>>,
    xml_budget: Arc<Semaphore>,
}

impl Authorizer {
    pub(super) fn new(keys: Arc<Reloaded<AccessKeys>>) -> Authorizer {
        Authorizer { keys, xml_budget: Arc::new(Semaphore::new(XML_BUDGET)) }
    }

    pub(super) fn key(&self, id: &str) -> S3Result<Arc<AccessKey>> {
        // The change that has made the file unusable may have been meant to remove this key.
        self.keys
            .current()
            .ok_or_else(|| {
                s3_error!(ServiceUnavailable, "the gateway's keys file is missing or invalid; see its log")
            })?
            .get(id)
            .ok_or_else(|| s3_error!(InvalidAccessKeyId, "the gateway has no such access key"))
    }

    /// Waits for memory for the request's XML, and holds it until the request ends.
    async fn admit_xml(&self, request: &mut S3AccessContext<'_>) -> S3Result {
        if request.headers().contains_key(TRANSFER_ENCODING)
            || request.headers().contains_key(X_AMZ_DECODED_CONTENT_LENGTH)
        {
            return Err(s3_error!(MissingContentLength, "an XML body cannot be chunked"));
        }
        let len =
            request.headers().get(CONTENT_LENGTH).map_or(Some(0), |len| len.to_str().ok()?.parse().ok());
        let len = (len.filter(|&len| len <= XML_MAX))
            .ok_or_else(|| s3_error!(MaxMessageLengthExceeded, "an XML body may have {XML_MAX} bytes"))?;
        if len <= XML_UNCOUNTED {
            return Ok(());
        }
        let memory =
            self.xml_budget.clone().acquire_many_owned(len).await.map_err(S3Error::internal_error)?;
        request.extensions_mut().insert(Arc::new(memory));
        Ok(())
    }
}

#[async_trait::async_trait]
impl S3Auth for Authorizer {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        Ok(self.key(id)?.secret_key.clone())
    }
}

#[async_trait::async_trait]
impl S3Access for Authorizer {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result {
        let key = self.key(&request.credentials().ok_or_else(|| s3_error!(AccessDenied))?.access_key)?;
        let name = request.s3_op().name();
        let name = *OPERATIONS.iter().find(|&&known| known == name).ok_or_else(|| unsupported(name))?;
        if let Some(Operation(noted)) = request.extensions_mut().get() {
            noted.get_or_init(|| name);
        }
        if key.read_only && !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Err(s3_error!(AccessDenied, "the access key is read-only"));
        }
        request.extensions_mut().insert(key);
        match name {
            "PutObject" | "CopyObject" | "DeleteObject" => {
                refuse_subresources(&Parameters::of(request.uri())?)
            }
            "CompleteMultipartUpload" | "DeleteObjects" | "CreateBucket" => self.admit_xml(request).await,
            _ => Ok(()),
        }
    }
}

/// s3s takes a request that it does not know, such as `PUT ?encryption`, for one that replaces or deletes the object.
fn refuse_subresources(parameters: &Parameters<'_>) -> S3Result {
    let is_subresource = |&(name, value): &(&str, &str)| {
        matches!(name, "uploadId" | "partNumber")
            || (value.is_empty() && !name.to_ascii_lowercase().starts_with("x-"))
    };
    match parameters.iter().find(is_subresource) {
        Some((name, _)) => Err(unsupported(&format!("this request with the parameter {name:?}"))),
        None => Ok(()),
    }
}
