//! Certificate enrollment of pods: a process sends its ServiceAccount token and a public key, and receives a signed certificate.
//!
//! The operator [`serve`]s requests. The name in the certificate comes only from the token, which the API server authenticates, and
//! never from the request itself. [`Enrollment`] keeps a valid certificate in a directory and renews it.
//! [`monitor`] warns before any certificate expires.
//!
//! The protocol runs over TLS 1.3 with a server certificate only. The client sends a [`Request`] as JSON and closes its side of the
//! stream; the operator does the same with an [`Answer`]. Each message is limited to 64 KiB.
//!
//! A process that has a certificate asks for the key of a volume, or a pod's fsGroup policy, in the same way, with a [`KeyClient`].
//!
//! Outside Kubernetes, processes [`join`] with a token, and the metadata leader signs.

mod client;
mod fs_group;
pub mod join;
mod monitor;
mod server;
#[cfg(test)]
mod tests;
mod volume_key;

pub use client::Enrollment;
pub use fs_group::{PodName, PolicyAnswer};
pub use monitor::monitor;
pub use server::{Sign, VALID, serve};
pub use volume_key::{FetchKeyError, KeyAnswer, KeyClient};

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The maximum size of a request or an answer, in bytes.
const DOCUMENT_MAX: u64 = 64 << 10;

/// The timeout of a whole exchange.
const EXCHANGE_MAX: Duration = Duration::from_secs(15);

/// A certificate signing request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// A ServiceAccount token of the pod, for the audience [`audience`].
    pub token: String,
    /// A public key of P-256 as an uncompressed point.
    pub public_key: Vec<u8>,
}

/// The answer to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// A certificate for the key, as PEM.
    Certificate(String),
    /// The reason why there is none.
    Refused(String),
}

/// The audience of tokens for the operator of a cluster: they are valid nowhere else.
pub fn audience(cluster: uuid::Uuid) -> String {
    format!("holdfast.io/{cluster}")
}

/// Reads to the end of the stream.
async fn read<T: serde::de::DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.take(DOCUMENT_MAX + 1).read_to_end(&mut bytes).await?;
    if bytes.len() as u64 > DOCUMENT_MAX {
        return Err(io::Error::other(format!("the message exceeds {DOCUMENT_MAX} bytes")));
    }
    Ok(serde_json::from_slice(&bytes)?)
}
