//! Accepting, limiting and closing connections.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use s3s::{Body, HttpRequest, StdError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::Handler;
use crate::reloaded::Reloaded;

/// Further connections wait in the kernel's accept queue.
const CONNECTIONS_MAX: usize = 2048;

/// How long a client may take for the head of its next request, and may pause in its body.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(30);

/// How long a client may pause a download, as a pipeline does while its consumer is busy.
const STALL_MAX_MS: u32 = 5 * 60 * 1000;

const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// How long the rest of a refused body is discarded. Closing at once would reset the connection, and a client that is
/// still sending would never read the error.
const LINGER_MAX: Duration = Duration::from_secs(5);

/// The read buffer of a connection, which also limits the head of a request.
const BUFFER_MAX: usize = 128 << 10;

/// User metadata takes a header for each entry.
const HEADERS_MAX: usize = 512;

/// The pause after accept(2) has failed, usually for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Serves until `stop` resolves and the requests in progress have ended.
pub(crate) async fn serve(
    listener: TcpListener,
    handler: Handler,
    tls: Option<Reloaded<ServerConfig>>,
    stop: impl Future<Output = ()>,
) {
    let (mut connections, mut stop) = (JoinSet::new(), pin!(stop));
    let (running, stopped) = watch::channel(());
    loop {
        tokio::select! {
            () = &mut stop => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((socket, peer)) => {
                    let connection = Connection { handler: handler.clone(), peer, stopped: stopped.clone() };
                    connections.spawn(connection.run(socket, tls.as_ref().map(Reloaded::last_valid)));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an S3 connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    drop((listener, running));
    connections.join_all().await;
}

struct Connection {
    handler: Handler,
    peer: SocketAddr,
    /// Closed when the server stops.
    stopped: watch::Receiver<()>,
}

impl Connection {
    async fn run(mut self, socket: TcpStream, tls: Option<Arc<ServerConfig>>) {
        let _counted = self.handler.gateway.metrics().connection();
        if let Err(error) = self.secure_and_serve(socket, tls).await {
            tracing::debug!(peer = %self.peer, %error, "a connection ended");
        }
    }

    async fn secure_and_serve(
        &mut self,
        socket: TcpStream,
        tls: Option<Arc<ServerConfig>>,
    ) -> Result<(), StdError> {
        socket.set_nodelay(true)?;
        // The kernel ends a connection whose client neither reads nor acknowledges what is sent.
        rustix::net::sockopt::set_tcp_user_timeout(&socket, STALL_MAX_MS)?;
        match tls {
            Some(tls) => {
                self.serve(timeout(HANDSHAKE_MAX, TlsAcceptor::from(tls).accept(socket)).await??).await
            }
            None => self.serve(socket).await,
        }
    }

    async fn serve(&mut self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<(), StdError> {
        let (handler, peer) = (self.handler.clone(), self.peer);
        let service = service_fn(move |request: HttpRequest<Incoming>| {
            handler.clone().respond(request.map(Body::from), peer).map(Ok::<_, Infallible>)
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(IDLE_MAX)
            .max_buf_size(BUFFER_MAX)
            .max_headers(HEADERS_MAX);
        let mut requests = Box::pin(http.serve_connection(TokioIo::new(&mut stream), service));
        tokio::select! {
            ended = &mut requests => ended?,
            _ = self.stopped.changed() => {
                requests.as_mut().graceful_shutdown();
                return Ok(requests.await?);
            }
        }
        drop(requests);
        timeout(LINGER_MAX, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await??;
        Ok(())
    }
}
