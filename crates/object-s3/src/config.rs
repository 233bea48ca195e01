//! The settings of a bucket, and the client that they give.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::timeout::TimeoutConfig;
use aws_sdk_s3::config::{
    BehaviorVersion, IdentityCache, Region, RequestChecksumCalculation, ResponseChecksumValidation,
    StalledStreamProtectionConfig,
};
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::credentials::KeyFiles;

/// Why the settings cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// The text is no [`Location`].
    #[error("use s3://BUCKET or s3://BUCKET/PREFIX, with letters, digits and the characters . - _ /")]
    Location,
    /// The endpoint is no URL of a server.
    #[error("invalid endpoint {0:?}; use https://HOST or http://HOST:PORT, without the bucket")]
    Endpoint(String),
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
    /// A file of `NAME=VALUE` lines, or a directory with a file for each name.
    pub credentials: PathBuf,
    /// PEM certificates that are trusted instead of Mozilla's roots.
    pub ca: Option<PathBuf>,
}

impl Config {
    /// The server, for messages.
    pub(crate) fn server(&self) -> String {
        self.endpoint.clone().unwrap_or_else(|| format!("AWS S3 in {}", self.region))
    }

    pub(crate) fn client(&self) -> Result<Client, ConfigError> {
        if let Some(endpoint) = self.endpoint.as_ref().filter(|endpoint| !is_server(endpoint)) {
            return Err(ConfigError::Endpoint(endpoint.clone()));
        }
        let keys = KeyFiles(self.credentials.clone());
        keys.read()?;
        let trust =
            TrustStore::empty().with_native_roots(false).with_pem_certificate(roots(self.ca.as_deref())?);
        let tls = TlsContext::builder().with_trust_store(trust).build().expect("the builder checks nothing");
        let http = aws_smithy_http_client::Builder::new().tls_provider(Provider::Rustls(CryptoMode::AwsLc));
        let mut config = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::v2026_01_12())
            .http_client(http.tls_context(tls).build_https())
            .region(Region::new(self.region.clone()))
            .force_path_style(self.endpoint.is_some() && !self.is_virtual_hosted)
            .credentials_provider(keys)
            .identity_cache(IdentityCache::no_cache())
            .retry_config(RetryConfig::disabled())
            .timeout_config(TimeoutConfig::disabled())
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired);
        config.set_endpoint_url(self.endpoint.clone());
        Ok(Client::from_conf(config.build()))
    }
}

fn is_server(url: &str) -> bool {
    let host = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"))
        .map(|host| host.trim_end_matches('/'));
    host.is_some_and(|host| {
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
    })
}

/// The trusted certificates as PEM. The SDK panics on an invalid one, so they are parsed here first.
fn roots(file: Option<&Path>) -> Result<String, ConfigError> {
    let certificates: Vec<CertificateDer<'_>> = match file {
        None => webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec(),
        Some(path) => {
            let wrong = |why: String| ConfigError::Certificates { path: path.into(), why };
            let parsed = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            let parsed = parsed.map_err(|error| wrong(error.to_string()))?;
            match RootCertStore::empty().add_parsable_certificates(parsed.clone()) {
                (1.., 0) => parsed,
                _ => return Err(wrong("it needs valid certificates in PEM format".into())),
            }
        }
    };
    let pem = |der: &CertificateDer<'_>| {
        format!(
            "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
            aws_smithy_types::base64::encode(der)
        )
    };
    Ok(certificates.iter().map(pem).collect())
}

#[cfg(test)]
mod tests {
    use super::{Location, is_server, roots};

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
            assert!(roots(Some(file.path())).is_err(), "{text}");
        }
        std::fs::write(&file, roots(None).expect("Mozilla's")).expect("write");
        assert_eq!(roots(Some(file.path())), roots(None));
    }
}
