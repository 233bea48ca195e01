//! Wraps and unwraps volume keys with a KMS.
//!
//! A context names the cluster and the volume. The KMS authenticates it, and AWS logs it. It also follows the key in the plaintext,
//! because Vault ignores it for some types of key.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use codec::VolumeKey;
use object_s3::{ConfigError, Environment, ServiceError};
use serde_json::Value;
use tokio::time::timeout;
use types::{KmsWrapped, VolumeId};

use crate::aws::Aws;
use crate::settings::{Provider, Settings};
use crate::vault::Vault;

/// The timeout of one operation, including a login. It is below that of a node's request, so that the node learns the reason.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The most characters of a server's own message that are shown.
const MESSAGE_MAX: usize = 200;

/// Why the KMS has not wrapped or unwrapped a key. The messages contain no key and no token.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KmsError {
    /// The settings, or the files that they name, cannot be used.
    #[error("the settings of the KMS are invalid: {0}")]
    Settings(#[from] ConfigError),
    /// There is no answer, or there are no credentials.
    #[error(transparent)]
    Unreachable(#[from] ServiceError),
    /// The server with this name has not answered in time.
    #[error("{0} did not answer within {seconds} s", seconds = TIMEOUT.as_secs())]
    Silent(String),
    /// The server has answered with an error.
    #[error("{server} answered {status}: {said}; {advice}")]
    Answered {
        /// The server.
        server: String,
        /// The HTTP status.
        status: u16,
        /// Its message.
        said: String,
        /// What to do.
        advice: &'static str,
    },
    /// The server with this name has refused the request because there are too many.
    #[error("{0} is throttling requests; wait, or raise the request quota of the account")]
    Throttled(String),
    /// The answer of the server with this name is not that of a KMS.
    #[error("{0} sent an answer that lacks the result; check the address")]
    Malformed(String),
    /// The name cannot be part of a request.
    #[error("{0:?} is not a valid name of a KMS key")]
    Name(String),
    /// The stored key is not what the KMS has returned for this cluster and volume.
    #[error(
        "the stored key is damaged, or belongs to another volume; look for an earlier one with `holdfast key list`"
    )]
    Foreign,
}

impl KmsError {
    pub(crate) fn answered(server: &str, status: u16, said: &str, advice: &'static str) -> KmsError {
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        let said = said.chars().filter(|c| !c.is_control()).take(MESSAGE_MAX).collect();
        KmsError::Answered { server: server.to_owned(), status, said, advice }
    }

    /// Whether requests about other keys would fail too.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(
            self,
            KmsError::Settings(_)
                | KmsError::Unreachable(_)
                | KmsError::Silent(_)
                | KmsError::Throttled(_)
                | KmsError::Answered { status: 412 | 429 | 500.., .. }
        )
    }
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub(crate) fn decode(field: &Value) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(field.as_str()?).ok()
}

fn context(cluster: &str, volume: VolumeId) -> String {
    format!("holdfast/{cluster}/{}", volume.0)
}

/// A name is part of a URL in Vault.
fn check_name(name: &str) -> Result<(), KmsError> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    match is_plain && name.bytes().any(|byte| byte != b'.') {
        true => Ok(()),
        false => Err(KmsError::Name(name.to_owned())),
    }
}

enum Protocol {
    Vault(Box<Vault>),
    Aws(Box<Aws>),
}

/// The connections to a KMS.
pub struct Kms {
    protocol: Protocol,
    server: String,
    /// See [`Settings::replaced_keys`].
    pub(crate) replaced_keys: BTreeMap<String, String>,
}

impl Kms {
    /// Checks the settings, and sends no request. `environment` has the variables of the proxy and of a web identity.
    pub fn open(settings: &Settings, environment: Environment<'_>) -> Result<Kms, KmsError> {
        let protocol = match &settings.provider {
            Provider::Vault { transit_path, namespace, auth_path, login } => {
                let paths = (transit_path.clone(), auth_path.clone());
                Protocol::Vault(Box::new(Vault::open(
                    settings,
                    paths,
                    namespace.clone(),
                    login.clone(),
                    environment,
                )?))
            }
            Provider::Aws { region, sts_endpoint } => {
                Protocol::Aws(Box::new(Aws::open(settings, region, sts_endpoint.clone(), environment)?))
            }
        };
        let server = match &protocol {
            Protocol::Vault(vault) => vault.service.name().to_owned(),
            Protocol::Aws(aws) => aws.service.name().to_owned(),
        };
        Ok(Kms { protocol, server, replaced_keys: settings.replaced_keys.clone() })
    }

    async fn in_time<T>(&self, call: impl Future<Output = Result<T, KmsError>>) -> Result<T, KmsError> {
        timeout(TIMEOUT, call).await.unwrap_or_else(|_| Err(KmsError::Silent(self.server.clone())))
    }

    /// Wraps a volume's key with the latest version of the KMS key `name`. The result has been unwrapped once, so that a
    /// permission to encrypt alone cannot lock a volume.
    pub(crate) async fn wrap(
        &self,
        name: &str,
        cluster: &str,
        volume: VolumeId,
        key: &VolumeKey,
    ) -> Result<KmsWrapped, KmsError> {
        check_name(name)?;
        let context = context(cluster, volume);
        let plain = [key.as_bytes(), context.as_bytes()].concat();
        let (version, ciphertext) = match &self.protocol {
            Protocol::Vault(vault) => self.in_time(vault.encrypt(name, &context, &plain)).await?,
            Protocol::Aws(aws) => self.in_time(aws.encrypt(name, &context, &plain)).await?,
        };
        let wrapped = KmsWrapped { volume, key: name.to_owned(), version, ciphertext };
        match self.unwrap(cluster, &wrapped).await? == *key {
            true => Ok(wrapped),
            false => Err(KmsError::Malformed(self.server.clone())),
        }
    }

    /// The key that was wrapped for this cluster, and for the volume that `wrapped` names.
    pub(crate) async fn unwrap(&self, cluster: &str, wrapped: &KmsWrapped) -> Result<VolumeKey, KmsError> {
        let KmsWrapped { volume, key: name, ciphertext, .. } = wrapped;
        check_name(name)?;
        let context = context(cluster, *volume);
        let plain = match &self.protocol {
            Protocol::Vault(vault) => self.in_time(vault.decrypt(name, &context, ciphertext)).await?,
            Protocol::Aws(aws) => self.in_time(aws.decrypt(&context, ciphertext)).await?,
        };
        plain.strip_suffix(context.as_bytes()).and_then(VolumeKey::from_bytes).ok_or(KmsError::Foreign)
    }

    /// Keeps a Vault token from a Secret from expiring, and warns if it will expire all the same.
    pub(crate) async fn renew(&self) {
        let Protocol::Vault(vault) = &self.protocol else { return };
        match self.in_time(vault.renew()).await {
            Ok(None) => {}
            Ok(Some(seconds_left)) => tracing::warn!(
                seconds_left,
                "the Vault token will expire, because Vault limits its lifetime; replace it with a periodic token"
            ),
            Err(error) => tracing::warn!(%error, "cannot renew the Vault token; will retry"),
        }
    }
}
