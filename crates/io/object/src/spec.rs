//! The settings of a store, as they are recorded. They name files with secrets, and contain no secret.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A prefix of an S3 bucket, with the values of the flags `--bucket` and `--s3-*`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreSpec {
    /// `s3://BUCKET/PREFIX`.
    pub bucket: String,
    /// The URL of the server; `None` for AWS.
    pub endpoint: Option<String>,
    /// The region; `None` for `us-east-1`.
    pub region: Option<String>,
    /// Whether the bucket is part of the host name although there is an endpoint.
    pub virtual_hosted: bool,
    /// The file or directory with the access keys; `None` for the web identity in the environment.
    pub credentials: Option<PathBuf>,
    /// The URL of the STS server for the web identity.
    pub sts_endpoint: Option<String>,
    /// The file with the trusted CA certificates.
    pub ca: Option<PathBuf>,
    /// The URL of a proxy without a password, or `env`.
    pub proxy: Option<String>,
    /// The file with `USER:PASSWORD` for the proxy.
    pub proxy_credentials: Option<PathBuf>,
}
