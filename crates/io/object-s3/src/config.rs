//! The settings of a bucket.

use std::fmt;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use https::NamedTrust;
use object::StoreSpec;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::proxy::Proxy;

/// Why the settings cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The text is no [`Location`].
    #[error("use s3://BUCKET or s3://BUCKET/PREFIX, with letters, digits and the characters . - _ /")]
    Location,
    /// The endpoint is no URL of a server.
    #[error("invalid endpoint {0:?}; use https://HOST or http://HOST:PORT, without the bucket")]
    Endpoint(String),
    /// The region cannot be part of a signature.
    #[error("invalid region {0:?}; use a name such as us-east-1")]
    Region(String),
    /// The text is no [`Proxy`].
    #[error(
        "use env, or http://HOST:PORT without a user and a password; those belong in --s3-proxy-credentials"
    )]
    Proxy,
    /// This environment variable does not name a proxy. Its value may contain a password.
    #[error("invalid proxy in {0}; use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")]
    ProxyVariable(&'static str),
    /// The environment has no web identity.
    #[error(
        "there is no web identity: neither AWS_WEB_IDENTITY_TOKEN_FILE nor the variables of EKS Pod Identity are set; \
         on Kubernetes, give the ServiceAccount a role and create the pod again"
    )]
    NoIdentity,
    /// The token would leave the machine unencrypted.
    #[error(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI must be an https URL, or name loopback or the EKS Pod Identity agent"
    )]
    PodIdentityAgent,
    /// The credentials cannot be read.
    #[error("cannot read the credentials in {}: {why}", .path.display())]
    Credentials {
        /// Their file or directory.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// The certificates cannot be read.
    #[error("cannot read the CA certificates in {}: {why}", .path.display())]
    Certificates {
        /// Their file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
}

/// A bucket, and the prefix of all objects in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    pub(crate) bucket: String,
    /// Without a slash at either end.
    pub(crate) prefix: String,
}

impl FromStr for Location {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Location, ConfigError> {
        let rest = text.trim().strip_prefix("s3://").ok_or(ConfigError::Location)?.trim_end_matches('/');
        let is_name = |name: &str| {
            !["", ".", ".."].contains(&name)
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        };
        if rest.len() > 512 || !rest.split('/').all(is_name) {
            return Err(ConfigError::Location);
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Location { bucket: bucket.into(), prefix: prefix.into() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

/// Where the credentials come from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CredentialSource {
    /// Access keys in a file of `NAME=VALUE` lines, in `FILE#PROFILE`, or in a directory with a file for each name.
    Keys(PathBuf),
    /// The token that the environment names, with the variables of the AWS SDKs for a web identity or for EKS Pod Identity.
    WebIdentity {
        /// The URL of STS; `None` for the store's own endpoint, or for that of the region at AWS.
        sts_endpoint: Option<String>,
    },
}

/// How to reach a bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The bucket and the prefix.
    pub location: Location,
    /// The URL of the server; `None` for AWS.
    pub endpoint: Option<String>,
    /// The region for which requests are signed.
    pub region: String,
    /// Whether the bucket is part of the host name although there is an `endpoint`.
    pub is_virtual_hosted: bool,
    /// The credentials.
    pub credentials: CredentialSource,
    /// PEM certificates that are trusted instead of Mozilla's roots.
    pub ca: Option<PathBuf>,
    /// The proxy; `None` for direct connections, whatever the environment says.
    pub proxy: Option<Proxy>,
    /// A file with `USER:PASSWORD` for the proxy.
    pub proxy_credentials: Option<PathBuf>,
    /// The most bytes per second of all uploads together.
    pub upload_rate: Option<NonZeroU64>,
}

impl Config {
    /// Checks and parses recorded settings. It reads none of the files that they name.
    pub fn of(spec: &StoreSpec) -> Result<Config, ConfigError> {
        let spec = spec.clone();
        let web_identity = CredentialSource::WebIdentity { sts_endpoint: spec.sts_endpoint };
        let config = Config {
            location: spec.bucket.parse()?,
            endpoint: spec.endpoint,
            region: spec.region.unwrap_or_else(|| "us-east-1".into()),
            is_virtual_hosted: spec.virtual_hosted,
            credentials: spec.credentials.map_or(web_identity, CredentialSource::Keys),
            ca: spec.ca,
            proxy: spec.proxy.map(|proxy| proxy.parse()).transpose()?,
            proxy_credentials: spec.proxy_credentials,
            upload_rate: None,
        };
        config.url()?;
        Ok(config)
    }

    /// The server, for messages.
    pub(crate) fn server_name(&self) -> String {
        self.endpoint.clone().unwrap_or_else(|| format!("AWS S3 in {}", self.region))
    }

    /// The URL that requests for objects go to, without a path.
    pub(crate) fn url(&self) -> Result<String, ConfigError> {
        let url = self.url_of("s3", self.endpoint.as_deref())?;
        let has_bucket_in_host = self.is_virtual_hosted || self.endpoint.is_none();
        Ok(if has_bucket_in_host {
            url.replacen("://", &format!("://{}.", self.location.bucket), 1)
        } else {
            url
        })
    }

    /// The URL of STS, without a path. The token for a private store goes to AWS only if `given` says so.
    pub(crate) fn sts_url(&self, given: Option<&str>) -> Result<String, ConfigError> {
        self.url_of("sts", given.or(self.endpoint.as_deref()))
    }

    pub(crate) fn url_of(&self, service: &str, endpoint: Option<&str>) -> Result<String, ConfigError> {
        let region = &self.region;
        let at_aws = format!("https://{service}.{region}.{}", aws_domain(region));
        match endpoint {
            _ if region.bytes().any(|byte| !byte.is_ascii_graphic()) => {
                Err(ConfigError::Region(region.clone()))
            }
            Some(url) if is_server(url) => Ok(url.trim_end_matches('/').into()),
            Some(url) => Err(ConfigError::Endpoint(url.into())),
            None if is_server(&at_aws) => Ok(at_aws),
            None => Err(ConfigError::Region(region.clone())),
        }
    }
}

/// The domain of the partition of AWS that has this region.
fn aws_domain(region: &str) -> &'static str {
    let partitions = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("us-isof-", "csp.hci.ic.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
    ];
    partitions
        .into_iter()
        .find(|(start, _)| region.starts_with(start))
        .map_or("amazonaws.com", |(_, domain)| domain)
}

pub(crate) fn is_server(url: &str) -> bool {
    let host = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"))
        .map(|host| host.trim_end_matches('/'));
    host.is_some_and(|host| {
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
    })
}

/// The certificates in a user's file.
pub(crate) fn named_trust(path: &Path) -> Result<Arc<NamedTrust>, ConfigError> {
    let wrong = |why: String| ConfigError::Certificates { path: path.into(), why };
    let pem = user_file::read_pem(path).map_err(|error| wrong(error.to_string()))?;
    let parsed = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    NamedTrust::new(parsed.map_err(|error| wrong(error.to_string()))?)
        .ok_or_else(|| wrong("it needs valid certificates in PEM format".into()))
}

/// Mozilla's roots as PEM.
pub(crate) fn public_roots() -> String {
    let pem = |der: &CertificateDer<'_>| {
        format!(
            "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
            aws_smithy_types::base64::encode(der)
        )
    };
    webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().map(pem).collect()
}

#[cfg(test)]
mod tests {
    use super::{Location, is_server, named_trust, public_roots};

    #[test]
    fn a_location_has_one_form() {
        for (text, shown) in
            [("s3://b", "s3://b"), (" s3://b/ ", "s3://b"), ("s3://b.c/x/y-1/", "s3://b.c/x/y-1")]
        {
            assert_eq!(text.parse::<Location>().map(|location| location.to_string()).as_deref(), Ok(shown));
        }
        for bad in ["b", "s3://", "s3:///x", "s3://b//x", "s3://b/../x", "s3://b/x?y", "https://b"] {
            assert!(bad.parse::<Location>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_region_is_in_the_domain_of_its_partition() {
        assert_eq!(
            ["eu-west-1", "cn-north-1", "eusc-de-east-1"].map(super::aws_domain),
            ["amazonaws.com", "amazonaws.com.cn", "amazonaws.eu"]
        );
    }

    #[test]
    fn an_endpoint_is_only_a_server() {
        assert!(["https://s3.example.com/", "http://[::1]:9000"].into_iter().all(is_server));
        assert!(
            !["s3.example.com", "https://", "https://a/bucket", "https://key@a"].into_iter().any(is_server)
        );
    }

    #[test]
    fn a_file_without_a_valid_certificate_is_refused() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for text in ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
            std::fs::write(&file, text).expect("write");
            assert!(named_trust(file.path()).is_err(), "{text}");
        }
        for (way, bytes) in test_support::saved::ways(&public_roots()) {
            std::fs::write(&file, bytes).expect("write");
            assert!(named_trust(file.path()).is_ok(), "{way}");
        }
    }
}
