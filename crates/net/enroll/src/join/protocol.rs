//! The messages of joining and checking in, and both ends of a connection on the port of a metadata replica.
//!
//! The server first sends its trust bundle in the clear. The caller keeps only the CAs whose fingerprints it knows, and
//! verifies the server with them before it sends anything secret.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use identity::{Credentials, Name, Role, bundle, client_without_certificate, name_of, volumes_of};
use message_kinds::ENROLLMENT_PREFACE;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use status::CertificateReport;
use status::token::Secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use uuid::Uuid;

use super::JoinError;
use crate::{EXCHANGE_MAX, read};

/// How long a replica has to send its bundle before the next one is tried.
const GREETING_MAX: Duration = Duration::from_secs(2);

/// The most connections at once. One more replaces the oldest, so that idle connections cannot lock members out.
const CONNECTIONS_MAX: usize = 256;

/// The most addresses that one call tries, including redirects.
const ATTEMPTS_MAX: usize = 16;

/// A request to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// Of a process with a token.
    Join(Join),
    /// Of a member.
    CheckIn(CheckIn),
}

/// A request to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Join {
    /// The ID of the token.
    pub token: String,
    /// The secret of the token.
    pub proof: Secret,
    /// The role that it asks for.
    pub role: String,
    /// The name of the node.
    pub node: String,
    /// The cluster whose data the directory contains, if any.
    pub cluster: Option<Uuid>,
    /// The generation of the partitions in the directory, if it is that of a metadata server outside set 0 and has any.
    #[serde(default)]
    pub generation: Option<u32>,
    /// Whether the directory has joined before.
    pub is_member: bool,
    /// The secret of the data directory. It tells a repeated request from that of another machine with the same name.
    pub secret: Secret,
    /// The key to certify.
    pub public_key: Vec<u8>,
}

/// The periodic request of a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckIn {
    /// The certificate in use. Only `identity` is set if there is none.
    pub certificate: CertificateReport,
    /// The secret of the data directory. It authenticates a member whose certificate has expired.
    pub secret: Secret,
    /// Asks for a new certificate even if the CAs are unchanged.
    pub renew: bool,
    /// The key to certify.
    pub public_key: Vec<u8>,
}

/// What a member is to use from now on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// Its name, as in a certificate.
    pub name: String,
    /// A new certificate, if it needs one.
    pub certificate: Option<String>,
    /// The trust bundle.
    pub authorities: String,
    /// The keys of the CAs. They come with each certificate of a metadata replica.
    pub keys: Option<Secret>,
    /// The addresses of the replicas.
    pub addresses: Vec<String>,
    /// Whether a rotation is running, so that the member should check in more often.
    pub is_rotating: bool,
}

/// Why a replica grants nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    /// The leader is at this address.
    Elsewhere(String),
    /// The same request may succeed later.
    Later(String),
    /// It will not.
    Never(String),
}

/// Decides on calls.
pub trait Registrar: Send + Sync + 'static {
    /// Answers a call. `peer` is the name in the caller's verified certificate, if it presented one, and `volumes` are those
    /// that it limits the caller to.
    fn answer(
        self: Arc<Self>,
        peer: Option<Name>,
        volumes: BTreeSet<u32>,
        call: Call,
    ) -> BoxFuture<'static, Result<Grant, Refusal>>;
}

/// Answers the connections that `rpc::serve_with_enrollment` passes on. `certs` is the directory of `who`.
#[border::boxed]
pub async fn serve(
    mut streams: mpsc::Receiver<TcpStream>,
    certs: PathBuf,
    who: Arc<Credentials>,
    registrar: Arc<dyn Registrar>,
) {
    let mut running: VecDeque<JoinHandle<()>> = VecDeque::new();
    while let Some(stream) = streams.recv().await {
        running.retain(|task| !task.is_finished());
        if running.len() >= CONNECTIONS_MAX
            && let Some(oldest) = running.pop_front()
        {
            oldest.abort();
        }
        let answering = answer(stream, certs.join("ca.crt"), Arc::clone(&who), Arc::clone(&registrar));
        running.push_back(tokio::spawn(async move {
            if let Err(error) = within(EXCHANGE_MAX, answering).await {
                // Only the kind: the error of a parser may quote a secret.
                tracing::debug!(error = %error.kind(), "a certificate request failed");
            }
        }));
    }
}

async fn answer(
    mut stream: TcpStream,
    ca_file: PathBuf,
    who: Arc<Credentials>,
    registrar: Arc<dyn Registrar>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.read_exact(&mut [0; ENROLLMENT_PREFACE.len()]).await?;
    let file = user_file::read_pem(&ca_file)?;
    // Certificates only, whatever else an administrator has put into the file.
    let authorities = bundle::select(&file, &bundle::fingerprints(&file));
    stream.write_u16_le(u16::try_from(authorities.len()).map_err(io::Error::other)?).await?;
    stream.write_all(authorities.as_bytes()).await?;
    let config = who.server_for_anyone().map_err(io::Error::other)?;
    let mut stream = TlsAcceptor::from(config).accept(stream).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let peer = certificate.and_then(|certificate| name_of(certificate).ok());
    let volumes = certificate.map(volumes_of).unwrap_or_default();
    let call = read(&mut stream).await?;
    // In a task of its own, so that a timeout does not interrupt it between two writes.
    let answer = tokio::spawn(registrar.answer(peer, volumes, call)).await?;
    stream.write_all(&serde_json::to_vec(&answer)?).await?;
    stream.shutdown().await
}

/// Finds the leader among `addresses` and calls it. `trusted` are fingerprints. Returns the leader's address too.
pub(super) async fn call(
    addresses: &[String],
    trusted: &[String],
    who: Option<&Credentials>,
    call: &Call,
) -> Result<(String, Grant), JoinError> {
    let mut untried: VecDeque<String> = addresses.iter().cloned().collect();
    let (mut tried, mut failures) = (Vec::new(), Vec::new());
    let (mut foreign, mut found_cluster) = (None, false);
    while let Some(at) = untried.pop_front().filter(|_| tried.len() < ATTEMPTS_MAX) {
        if tried.contains(&at) {
            continue;
        }
        tried.push(at.clone());
        let answer = within(EXCHANGE_MAX, ask(&at, trusted, who, call)).await;
        found_cluster |= matches!(answer, Ok(Some(_)));
        match answer {
            Ok(Some(Ok(grant))) => return Ok((at, grant)),
            Ok(Some(Err(Refusal::Never(why)))) => return Err(JoinError::Refused(why)),
            Ok(Some(Err(Refusal::Later(why)))) => failures.push(format!("{at}: {why}")),
            Ok(Some(Err(Refusal::Elsewhere(leader)))) => {
                failures.push(format!("{at}: not leading"));
                untried.push_front(leader);
            }
            Ok(None) => foreign = Some(at),
            Err(error) => failures.push(format!("{at}: {error}")),
        }
    }
    match foreign {
        Some(at) if !found_cluster => Err(JoinError::OtherAuthority(at)),
        _ => Err(JoinError::Unreachable(failures.join("; "))),
    }
}

/// Calls one replica. `None` if none of the trusted CAs has signed its certificate.
async fn ask(
    at: &str,
    trusted: &[String],
    who: Option<&Credentials>,
    call: &Call,
) -> io::Result<Option<Result<Grant, Refusal>>> {
    let (stream, offered) = within(GREETING_MAX, greet(at)).await?;
    let authorities = bundle::select(&offered, trusted);
    if authorities.is_empty() {
        return Ok(None);
    }
    let config = match who {
        Some(who) => who.client(Role::Metadata),
        None => client_without_certificate(&authorities, Role::Metadata),
    };
    // The server is verified by the name in its certificate, not by this one.
    let name = ServerName::try_from("metadata").map_err(io::Error::other)?;
    let mut stream = match TlsConnector::from(config.map_err(io::Error::other)?).connect(name, stream).await {
        Err(error) if is_of_other_authority(&error) => return Ok(None),
        connected => connected?,
    };
    stream.write_all(&serde_json::to_vec(call)?).await?;
    stream.shutdown().await?;
    read(&mut stream).await.map(Some)
}

async fn greet(at: &str) -> io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect(at).await?;
    stream.set_nodelay(true)?;
    stream.write_all(&ENROLLMENT_PREFACE).await?;
    let mut offered = vec![0; stream.read_u16_le().await?.into()];
    stream.read_exact(&mut offered).await?;
    Ok((stream, String::from_utf8_lossy(&offered).into_owned()))
}

fn is_of_other_authority(error: &io::Error) -> bool {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(BadSignature | UnknownIssuer)))
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await?
}
