//! The request for the key of a volume, which the operator gets from a KMS. It shares the port of enrollment, and needs a certificate.

use std::sync::Arc;

use identity::{Credentials, Role};
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::{EXCHANGE_MAX, read};

#[derive(Serialize, Deserialize)]
pub(crate) struct KeyRequest {
    /// The volume's ID.
    pub(crate) key_of_volume: u32,
}

/// The operator's answer to a request for a volume's key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyAnswer {
    /// The key itself.
    Key(Vec<u8>),
    /// The reason why there is none. A later request may succeed.
    Refused(String),
}

/// Why the operator has not sent a volume's key.
#[derive(Debug, thiserror::Error)]
pub enum FetchKeyError {
    /// It has not answered.
    #[error("cannot reach the operator at {at}, which gets the key from the KMS: {why}")]
    Silent {
        /// Its address.
        at: String,
        /// What has failed.
        why: String,
    },
    /// It has answered with this reason.
    #[error("the operator has no key for it: {0}")]
    Refused(String),
}

/// Asks the operator for the keys of volumes, and for what else a mount needs from it.
#[derive(Clone, Debug)]
pub struct KeyClient {
    /// Host and port of the operator.
    pub operator: String,
    /// The certificate by which the operator decides.
    pub who: Arc<Credentials>,
}

impl KeyClient {
    /// The key of the volume with this ID. The operator creates it if there is none.
    #[border::boxed]
    pub async fn fetch(&self, volume: u32) -> Result<Vec<u8>, FetchKeyError> {
        let silent = |why: String| FetchKeyError::Silent { at: self.operator.clone(), why };
        let request = serde_json::to_vec(&KeyRequest { key_of_volume: volume })
            .map_err(|why| silent(why.to_string()))?;
        match timeout(EXCHANGE_MAX, self.ask::<KeyAnswer>(request)).await {
            Err(_) => Err(silent(format!("timed out after {} s", EXCHANGE_MAX.as_secs()))),
            Ok(Err(why)) => Err(silent(why.to_string())),
            Ok(Ok(KeyAnswer::Refused(why))) => Err(FetchKeyError::Refused(why)),
            Ok(Ok(KeyAnswer::Key(key))) => Ok(key),
        }
    }

    pub(crate) async fn ask<A: DeserializeOwned>(
        &self,
        request: Vec<u8>,
    ) -> Result<A, Box<dyn std::error::Error + Send + Sync>> {
        let connector = TlsConnector::from(self.who.client(Role::Operator)?);
        let stream = TcpStream::connect(&self.operator).await?;
        // The operator is verified by the name in its certificate, not by this server name.
        let mut stream = connector.connect(ServerName::try_from("operator")?, stream).await?;
        stream.write_all(&request).await?;
        stream.shutdown().await?;
        Ok(read(&mut stream).await?)
    }
}
