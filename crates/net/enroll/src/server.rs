//! The server: accepts requests, and has them signed. The operator runs it.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use identity::{Credentials, Name, name_of};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::fs_group::PolicyRequest;
use crate::volume_key::KeyRequest;
use crate::{Answer, EXCHANGE_MAX, KeyAnswer, PodName, PolicyAnswer, Request, read};

/// How long a certificate is valid.
pub const VALID: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Connections that are served concurrently; more wait to be accepted.
const AT_ONCE: usize = 64;

/// Authenticates a request by its token, and signs the certificate.
pub trait Sign: Send + Sync + 'static {
    /// The certificate, valid for [`VALID`], or the reason why there is none. `peer` is the name in the caller's present
    /// certificate, if it has shown one.
    fn sign(
        &self,
        request: Request,
        peer: Option<Name>,
    ) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send + '_>>;

    /// The key of the volume with this ID, if the holder of the certificate `peer` may have it.
    fn volume_key(&self, peer: Name, volume: u32) -> Pin<Box<dyn Future<Output = KeyAnswer> + Send + '_>>;

    /// The `fsGroupChangePolicy` of a pod, if it is on the node of the certificate `peer`.
    fn fs_group_policy(
        &self,
        peer: Name,
        pod: PodName,
    ) -> Pin<Box<dyn Future<Output = PolicyAnswer> + Send + '_>>;
}

#[derive(serde::Deserialize)]
#[serde(untagged)]
enum AnyRequest {
    Certificate(Request),
    Key(KeyRequest),
    Policy(PolicyRequest),
}

/// Answers requests for certificates, for ever.
#[border::boxed]
pub async fn serve(listener: TcpListener, who: Arc<Credentials>, signer: Arc<dyn Sign>) {
    let places = Arc::new(Semaphore::new(AT_ONCE));
    loop {
        let place = Arc::clone(&places).acquire_owned().await.expect("it is never closed");
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let (who, signer) = (Arc::clone(&who), Arc::clone(&signer));
        tokio::spawn(async move {
            match timeout(EXCHANGE_MAX, answer(stream, &who, signer.as_ref())).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "a certificate request failed"),
                Err(_) => tracing::debug!("a certificate request timed out"),
            }
            drop(place);
        });
    }
}

async fn answer(stream: TcpStream, who: &Credentials, signer: &dyn Sign) -> io::Result<()> {
    let config = who.server_for_anyone().map_err(io::Error::other)?;
    let mut stream = TlsAcceptor::from(config).accept(stream).await?;
    let peer = stream.get_ref().1.peer_certificates().and_then(|chain| name_of(chain.first()?).ok());
    let request: AnyRequest = read(&mut stream).await?;
    let answer = match (request, peer) {
        (AnyRequest::Certificate(request), peer) => {
            let signed = signer.sign(request, peer).await;
            serde_json::to_vec(&signed.map_or_else(Answer::Refused, Answer::Certificate))?
        }
        (AnyRequest::Key(request), Some(peer)) => {
            serde_json::to_vec(&signer.volume_key(peer, request.key_of_volume).await)?
        }
        (AnyRequest::Policy(request), Some(peer)) => {
            serde_json::to_vec(&signer.fs_group_policy(peer, request.fs_group_policy_of).await)?
        }
        // Both kinds of answers spell a refusal alike.
        (AnyRequest::Key(_) | AnyRequest::Policy(_), None) => {
            serde_json::to_vec(&KeyAnswer::Refused("the request has no certificate".into()))?
        }
    };
    stream.write_all(&answer).await?;
    stream.shutdown().await
}
