//! The HTTP/1 server behind the daemons' and the operator's ports, the admin socket and `holdfast console`.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;

use crate::message::Reply;

/// The most connections that are served at a time; further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 64;

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until dropped, and answers their requests with `handle`. `accept` is a listener's `poll_accept`.
///
/// A connection is closed if the head of its next request takes longer than `idle`.
pub async fn serve<S, Address, F>(
    mut accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<(S, Address)>>,
    idle: Duration,
    handle: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let (stream, _) = next_connection(&mut accept).await;
        let handle = handle.clone();
        tokio::spawn(async move {
            let _permit = permit;
            // A client that disconnects is not an error.
            let _ = serve_connection(stream, idle, handle).await;
        });
    }
}

/// The first half of [`serve`], for a server with its own limits or with TLS: accepts a connection, and retries after errors.
pub async fn next_connection<T>(mut accept: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>) -> T {
    loop {
        match poll_fn(&mut accept).await {
            Ok(connection) => return connection,
            Err(error) => tracing::warn!(%error, "cannot accept a connection"),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// The second half of [`serve`]: answers the requests of one connection until it ends.
pub async fn serve_connection<S, F>(
    stream: S,
    idle: Duration,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> hyper::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    let service = hyper::service::service_fn(move |request| {
        let reply = handle(request);
        async move { Ok::<_, Infallible>(reply.await) }
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(idle);
    http.serve_connection(TokioIo::new(stream), service).await
}
