//! The RPC client of an operator at the metadata service.

use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use rpc::{CallError, Link, Message, Repeat};

use crate::kind;

/// The timeout of a call, including the time to connect.
const PATIENCE: Duration = Duration::from_secs(10);

/// The client. Documents are JSON, so that both sides may have different versions.
#[derive(Clone)]
pub struct OperatorClient(Arc<Link>);

impl OperatorClient {
    /// A client over this link, whose certificate has the role operator.
    pub fn new(metadata: Arc<Link>) -> OperatorClient {
        OperatorClient(metadata)
    }

    /// Sends an order of `control`, and returns the answer's document. The order may be run twice.
    pub async fn order(&self, document: Vec<u8>) -> Result<Vec<u8>, CallError> {
        self.ask(kind::ORDER, document).await
    }

    /// The document of `holdfast status --json`, or `null` while the service starts or ends.
    pub async fn report(&self) -> Result<Vec<u8>, CallError> {
        self.ask(kind::REPORT, Vec::new()).await
    }

    /// Removes replicas from the metadata's group, by their numbers there. Returns why not, in a sentence; nothing if it is done.
    /// It may be asked again.
    pub async fn leave(&self, replicas: &[String]) -> Result<String, CallError> {
        let why = self.ask(kind::LEAVE, replicas.join(",").into_bytes()).await?;
        Ok(String::from_utf8_lossy(&why).into_owned())
    }

    async fn ask(&self, kind: u16, head: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let call = Message { kind, head, bulk: IoVec::new() };
        Ok(self.0.call(call, Repeat::Within(PATIENCE)).await?.head)
    }
}
