//! The client of a server's admin socket.

use std::path::Path;

use admin_api::routes::{ADMIN, STATUS};
use anyhow::{Context, bail};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use status::Report;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use crate::data_dir::start_socket;

/// The error of a request that the server's release does not have.
#[derive(Debug)]
pub struct OldServer;

impl std::fmt::Display for OldServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server runs an older release that does not support this command; upgrade it first")
    }
}

impl std::error::Error for OldServer {}

/// Sends an administrative request in the name of the current user. A refusal is an error, and so is [`OldServer`].
#[border::boxed]
pub async fn admin(socket: &Path, request: AdminRequest) -> anyhow::Result<AdminAnswer> {
    let call = serde_json::to_string(&AdminCall { by: user_name(), request })?;
    let answer = post(socket, ADMIN, call).await?;
    match admin_api::decode::answer(answer.as_bytes()).context("cannot parse the server's answer")? {
        AdminAnswer::Refused { why, .. } => bail!(why),
        answer => Ok(answer),
    }
}

/// The name for audit trails. It is not authenticated: whoever can open the socket may do everything.
fn user_name() -> String {
    let named = |variable: &&str| std::env::var(variable).ok().filter(|name| !name.is_empty());
    ["SUDO_USER", "USER", "LOGNAME"].iter().find_map(named).unwrap_or_else(|| {
        let uid = rustix::process::getuid();
        if uid.is_root() { "root".to_string() } else { format!("uid {}", uid.as_raw()) }
    })
}

/// The status of the server behind the admin socket at `path`.
pub async fn status(path: &Path) -> anyhow::Result<Report> {
    read_report(&ask(path, STATUS).await?)
}

/// The status document of the process that is starting on a data directory, if there is one.
pub async fn ask_starting(data: &Path) -> Option<String> {
    let mut document = String::new();
    UnixStream::connect(start_socket(data)).await.ok()?.read_to_string(&mut document).await.ok()?;
    (!document.is_empty()).then_some(document)
}

/// Parses the response of [`STATUS`].
pub fn read_report(text: &str) -> anyhow::Result<Report> {
    admin_api::decode::report(text.as_bytes()).context("cannot parse the status report")
}

/// Asks the admin socket at `path` for a page.
pub async fn ask(path: &Path, page: &str) -> anyhow::Result<String> {
    send(path, request(Method::GET, page, String::new())?).await
}

/// Posts `body` to a route of the admin socket at `path`.
pub async fn post(path: &Path, page: &str, body: String) -> anyhow::Result<String> {
    send(path, request(Method::POST, page, body)?).await
}

/// Builds a request.
pub fn request(method: Method, page: &str, body: impl Into<Bytes>) -> anyhow::Result<Request<Full<Bytes>>> {
    let request = Request::builder().method(method).uri(page).header("host", "holdfast");
    Ok(request.body(Full::new(body.into()))?)
}

/// Whether an `up` listens on the admin socket at `path`; the socket of one that was killed stays behind.
pub async fn is_served(path: &Path) -> bool {
    UnixStream::connect(path).await.is_ok()
}

async fn send(path: &Path, request: Request<Full<Bytes>>) -> anyhow::Result<String> {
    text_of(exchange(path, request).await?).await
}

/// The body of a successful response.
pub async fn text_of(response: Response<Incoming>) -> anyhow::Result<String> {
    let mut body = Vec::new();
    read_response(response, |part| {
        body.extend_from_slice(part);
        Ok(())
    })
    .await?;
    String::from_utf8(body).context("the response is not valid UTF-8")
}

/// Sends a request to the admin socket at `path`, and returns the response whatever its status.
#[border::boxed]
pub async fn exchange(path: &Path, request: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>> {
    let stream =
        UnixStream::connect(path).await.with_context(|| format!("cannot connect to {}", path.display()))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    sender.send_request(request).await.context("cannot send the request to the server")
}

/// Passes each chunk of a successful response to `take`. Any other response is an error.
pub async fn read_response(
    response: Response<Incoming>,
    mut take: impl FnMut(&[u8]) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    let status = response.status();
    let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    let mut body = response.into_body();
    if status != StatusCode::OK {
        let why =
            admin_api::explanation(&body.collect().await.context("cannot read the response")?.to_bytes());
        match status {
            StatusCode::CONFLICT | StatusCode::INTERNAL_SERVER_ERROR => bail!(why),
            _ if is_json => bail!(why),
            StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_FOUND => bail!(OldServer),
            _ => bail!("the server returned {status}: {why}"),
        }
    }
    while let Some(frame) = body.frame().await {
        if let Ok(part) = frame.context("the server's response was interrupted")?.into_data() {
            take(&part).context("cannot write the response")?;
        }
    }
    Ok(())
}
