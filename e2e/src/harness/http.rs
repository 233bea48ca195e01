//! An HTTP client for admin sockets, metrics and the console. Each request has its own connection.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};

/// A server that is silent for this long has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// As it was sent. Only backups come in chunks, which are not joined.
    pub body: String,
}

impl Response {
    pub fn parse(text: &str) -> anyhow::Result<Response> {
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.with_context(|| format!("expected an HTTP response, got {text:?}"))?;
        Ok(Response { status, head: head.into(), body: body.into() })
    }

    pub fn json<T: serde::de::DeserializeOwned>(&self) -> anyhow::Result<T> {
        serde_json::from_str(&self.body).with_context(|| format!("parse {self:?}"))
    }
}

/// Connects to a port in the calling thread's network.
pub fn connect(address: impl ToSocketAddrs) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a request, such as `GET /status`.
pub fn send(stream: impl Read + Write, request: &str, body: &str) -> anyhow::Result<Response> {
    send_with(stream, request, "Host: holdfast", body)
}

/// The same with these header lines, which include `Host`.
pub fn send_with(
    mut stream: impl Read + Write,
    request: &str,
    headers: &str,
    body: &str,
) -> anyhow::Result<Response> {
    let head = format!("{request} HTTP/1.1\r\n{headers}\r\nConnection: close");
    stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).with_context(|| format!("read the response to {request}"))?;
    Response::parse(&String::from_utf8_lossy(&response))
}

/// Sends a request to the admin socket in a data directory.
pub fn admin(data: &Path, request: &str, body: &str) -> anyhow::Result<Response> {
    let socket = UnixStream::connect(data.join("admin.sock"))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    send(socket, request, body)
}

/// The metrics at an address.
pub fn scrape(address: SocketAddr) -> anyhow::Result<String> {
    Ok(send(connect(address)?, "GET /metrics", "")?.body)
}

/// The sum of the samples at an address whose name and labels begin with `prefix`.
pub fn metric(address: SocketAddr, prefix: &str) -> anyhow::Result<f64> {
    let page = scrape(address)?;
    ensure!(page.contains("# EOF"), "no metrics: {page}");
    let samples = page.lines().filter(|line| line.starts_with(prefix));
    Ok(samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}
