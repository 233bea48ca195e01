//! The peer of a link: where it is, how long to wait for it, and the handshake with it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use identity::{Credentials, CredentialsError, Name, Role, name_of};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::fabric::Fabric;
use crate::frame::{RDMA_REQUESTS, REQUEST_IDS};
use crate::limits::Limits;
use crate::liveness::Liveness;
use crate::rejected::{explain, note_alert, tls_error};
use crate::seek::Seek;
use crate::socket::{BURST, Socket, socket};
use crate::wire::{Broken, Reader, Writer};

/// The timeout of an attempt to connect, up to the peer's hello.
pub(crate) const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// The keepalive timeout when there are several candidate servers. It is short because a frozen leader is soon
/// replaced.
const SEEK_SILENCE: Duration = Duration::from_millis(1_500);

/// The first connect timeout when there are several candidate servers; it doubles after each failure. It is short
/// because a frozen server accepts the connection but never responds.
const SEEK_WITHIN: Duration = Duration::from_secs(1);

/// The peer that a lane connects to.
#[derive(Clone)]
pub(crate) struct Peer {
    pub to: watch::Receiver<Option<SocketAddr>>,
    /// The leader search that updates `to`, if there are several candidate servers.
    pub seek: Option<Arc<Seek>>,
    pub role: Role,
    pub who: Arc<Credentials>,
    pub limits: Limits,
    pub fabric: Arc<dyn Fabric>,
}

impl Peer {
    /// Whether another process could serve.
    fn has_others(&self) -> bool {
        self.seek.as_ref().is_some_and(|seek| seek.has_others())
    }

    pub(crate) fn silence(&self) -> Duration {
        let silence = self.limits.silence;
        if self.has_others() { silence.min(SEEK_SILENCE) } else { silence }
    }

    pub(crate) fn connects_within(&self) -> Duration {
        if self.has_others() { SEEK_WITHIN } else { CONNECT_WITHIN }
    }

    /// Records that the leader is not at `address`. `told` are the addresses of a redirect, if any.
    pub(crate) fn not_at(&self, address: SocketAddr, told: &[SocketAddr]) {
        if let Some(seek) = &self.seek {
            seek.not_at(address, told);
        }
    }

    /// Records that the process at `address` does not respond.
    pub(crate) fn is_silent(&self, address: SocketAddr) {
        if let Some(seek) = &self.seek {
            seek.is_silent(address);
        }
    }
}

/// Resolves the target of a redirect to all of its addresses.
pub(crate) async fn find(place: &str) -> Vec<SocketAddr> {
    if place.is_empty() {
        return Vec::new();
    }
    let found = tokio::time::timeout(CONNECT_WITHIN, tokio::net::lookup_host(place)).await;
    found.ok().and_then(Result::ok).map(Iterator::collect).unwrap_or_default()
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("{}", explain(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Broken(#[from] Broken),
    #[error("no response within {} s", .0.as_secs())]
    Late(Duration),
}

impl ConnectError {
    /// The message for this error. If the peer rejected this process's certificate, `who` records that and knows why.
    pub(crate) fn report(&self, who: &Credentials, peer: SocketAddr) -> String {
        let rejected = match self {
            ConnectError::Io(why) | ConnectError::Broken(Broken::Io(why)) => note_alert(who, peer, why),
            _ => None,
        };
        rejected.unwrap_or_else(|| self.to_string())
    }

    /// Whether one side refuses the other's certificate.
    pub(crate) fn is_mistrust(&self) -> bool {
        match self {
            ConnectError::Io(why) | ConnectError::Broken(Broken::Io(why)) => {
                matches!(
                    tls_error(why),
                    Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
                )
            }
            ConnectError::Credentials(_) => true,
            ConnectError::Broken(_) | ConnectError::Late(_) => false,
        }
    }
}

/// A connection on which the peer has sent its hello, which proves that it accepted our certificate.
pub(crate) struct Connected<S> {
    pub reader: ReadHalf<TlsStream<S>>,
    pub writer: Writer<WriteHalf<TlsStream<S>>>,
    /// The name in the peer's certificate.
    pub name: Option<Name>,
    pub answers_rdma_requests: bool,
}

impl Peer {
    /// Connects by TCP.
    pub(crate) async fn connect(&self, address: SocketAddr) -> Result<Connected<Socket>, ConnectError> {
        self.greet(async { socket(TcpStream::connect(address).await?) }).await
    }

    /// Runs the TLS handshake over a stream, and exchanges hellos.
    pub(crate) async fn greet<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: impl Future<Output = io::Result<S>>,
    ) -> Result<Connected<S>, ConnectError> {
        let config = self.who.client(self.role)?;
        // TLS needs a server name; the certificate's URI is what is checked.
        let name = ServerName::try_from("holdfast").map_err(io::Error::other)?;
        let mut stream = TlsConnector::from(config).connect(name, stream.await?).await?;
        stream.get_mut().1.set_buffer_limit(Some(BURST));
        let name = proven_name(stream.get_ref().1);
        let (mut reader, writer) = tokio::io::split(stream);
        let mut writer = Writer::new(writer);
        writer.hello().await?;
        let features = Reader::new(&mut reader, &Liveness::default(), CONNECT_WITHIN).hello().await?;
        writer.sends_request_ids = features & REQUEST_IDS != 0;
        Ok(Connected { reader, writer, name, answers_rdma_requests: features & RDMA_REQUESTS != 0 })
    }
}

/// The name in the certificate of a connection's other end.
pub(crate) fn proven_name(connection: &rustls::CommonState) -> Option<Name> {
    name_of(connection.peer_certificates()?.first()?).ok()
}
