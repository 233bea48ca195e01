//! Adds TLS to the connections of another connector, if the URL begins with `https`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service};

/// A connection that is being made.
pub type Connecting = Pin<Box<dyn Future<Output = Result<Stream, BoxError>> + Send>>;

/// A connector for hyper's client, for HTTP/1.
#[derive(Clone)]
pub struct Connector<C> {
    /// Makes the underlying connections, directly or through a tunnel.
    pub inner: C,
    /// The settings of TLS.
    pub tls: Arc<ClientConfig>,
    /// The name that the certificate must have, if that is not the host of the URL.
    pub server_name: Option<String>,
}

impl<C> Service<Uri> for Connector<C>
where
    C: Service<Uri>,
    C::Response: Read + Write + Send + Unpin + 'static,
    C::Future: Send + 'static,
    C::Error: Into<BoxError>,
{
    type Response = Stream;
    type Error = BoxError;
    type Future = Connecting;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, url: Uri) -> Connecting {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let (is_plain, tls) = (url.scheme_str() == Some("http"), TlsConnector::from(Arc::clone(&self.tls)));
        let connecting = self.inner.call(url);
        Box::pin(async move {
            let plain = connecting.await.map_err(Into::<BoxError>::into)?;
            let io: Box<dyn Io> = if is_plain {
                Box::new(plain)
            } else {
                let name = ServerName::try_from(name)?;
                Box::new(TokioIo::new(tls.connect(name, TokioIo::new(plain)).await?))
            };
            Ok(Stream { io, is_proxy: false })
        })
    }
}

trait Io: Read + Write + Send + Unpin {}

impl<T: Read + Write + Send + Unpin> Io for T {}

/// A connection, with or without TLS.
pub struct Stream {
    io: Box<dyn Io>,
    is_proxy: bool,
}

impl Stream {
    /// Marks it as a connection to a proxy, whose requests need whole URLs.
    #[must_use]
    pub fn into_proxy(self) -> Stream {
        Stream { is_proxy: true, ..self }
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxy)
    }
}

impl Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_read(context, buffer)
    }
}

impl Write for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_shutdown(context)
    }
}
