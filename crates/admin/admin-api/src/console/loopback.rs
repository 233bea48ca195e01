//! The server of `holdfast console`. It serves the pages, and forwards the API calls of browsers that have signed in.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Either, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use hyper::{Method, Request, Response, StatusCode};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::console::assets::asset;
use crate::console::origin::{refuse_foreign_host, refuse_foreign_origin, text};
use crate::console::response::{Answer, JSON, answer, problem};
use crate::console::sign_in::{Redeemed, SignIn};
use crate::message::HttpError;
use crate::routes::{CLAIM_PLANS, CLAIMS};

const REQUEST_BYTES_MAX: usize = 64 << 10;
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// What the console needs from the command that runs it.
pub trait Backend: Send + Sync + 'static {
    /// Sends a request to the JSON API with the user's own credentials. An error says why the API cannot be reached.
    fn send(
        &self,
        method: Method,
        path_and_query: &str,
        body: Bytes,
    ) -> impl Future<Output = Result<Response<Incoming>, String>> + Send;

    /// Adds to the body of an answer what the API has left out.
    fn complete(&self, path_and_query: &str, answer: Bytes) -> Bytes;

    /// Makes the writes in an answer of [`CLAIM_PLANS`] with the user's own credentials.
    fn apply_claim_plan(&self, plan: Bytes) -> impl Future<Output = Result<(), HttpError>> + Send;

    /// Shows the user a link that signs in one browser: at the start, and whenever the previous link has been used.
    fn show_link(&self, link: &str);
}

struct Console<B> {
    address: SocketAddr,
    backend: B,
    sign_in: Mutex<SignIn>,
}

/// Serves the console until the future is dropped. It has no TLS, so `listener` must be on loopback.
pub async fn serve(listener: TcpListener, backend: impl Backend) -> io::Result<()> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
    let sign_in = Mutex::new(SignIn::new(key, Instant::now()));
    let console = Arc::new(Console { address: listener.local_addr()?, backend, sign_in });
    console.show_link().await;
    let handle = move |request: Request<Incoming>| {
        let console = console.clone();
        async move { console.respond(request).await.map(Either::Left) }
    };
    crate::server::serve(|context| listener.poll_accept(context), IDLE_TIMEOUT, handle).await;
    Ok(())
}

impl<B: Backend> Console<B> {
    /// The code is in the fragment, so a program that previews the link does not use it up.
    async fn show_link(&self) {
        let code = self.sign_in.lock().await.code();
        self.backend.show_link(&format!("http://{}/#code={code}", self.address));
    }

    async fn respond(&self, request: Request<Incoming>) -> Answer {
        let (head, body) = request.into_parts();
        let (headers, path) = (&head.headers, head.uri.path());
        let early = refuse_foreign_host(headers)
            .or_else(|| asset(path).filter(|_| head.method == Method::GET))
            .or_else(|| refuse_foreign_origin(headers));
        if let Some(response) = early {
            return response;
        }
        let secret = text(headers, "authorization")
            .and_then(|value| value.strip_prefix("Bearer "))
            .unwrap_or_default();
        if head.method == Method::POST && path == "/sign-in" {
            return self.redeem(secret).await;
        }
        if !self.sign_in.lock().await.accepts(secret) {
            return unauthorized(
                "this browser is not signed in; open the last link that `holdfast console` printed",
            );
        }
        // Other routes stay out of reach: a metadata backup, for example, contains small files.
        let Some(target) = head.uri.path_and_query().filter(|_| path.starts_with("/api/v1/")) else {
            return problem(StatusCode::NOT_FOUND, "not found; the console is at /");
        };
        match tokio::time::timeout(CALL_TIMEOUT, self.forward(head.method.clone(), target.as_str(), body))
            .await
        {
            Ok(Ok(response)) => response,
            Ok(Err(why)) => problem(StatusCode::BAD_GATEWAY, &why),
            Err(_) => problem(
                StatusCode::GATEWAY_TIMEOUT,
                "the API did not answer in time; a change may still take effect",
            ),
        }
    }

    async fn redeem(&self, code: &str) -> Answer {
        let response = match self.sign_in.lock().await.redeem(code, Instant::now()) {
            Redeemed::Token(token) => {
                answer(StatusCode::OK, JSON, serde_json::json!({ "token": token }).to_string())
            }
            Redeemed::Expired => unauthorized("this link has expired; a new one is in your terminal"),
            Redeemed::Unknown => {
                return unauthorized("this link has been used, or belongs to an earlier run");
            }
        };
        self.show_link().await;
        response
    }

    /// Forwards no headers in either direction.
    async fn forward(&self, method: Method, target: &str, body: Incoming) -> Result<Answer, String> {
        let body = match read(body, REQUEST_BYTES_MAX).await {
            Ok(body) => body,
            Err(why) => {
                return Ok(problem(StatusCode::BAD_REQUEST, &format!("cannot read the request: {why}")));
            }
        };
        // The operator only checks a change of a claim. The user's permissions decide whether it is made.
        let changes_claim = method == Method::POST && target.split('?').next() == Some(CLAIMS);
        let target = if changes_claim { CLAIM_PLANS } else { target };
        let (head, body) = self.backend.send(method, target, body).await?.into_parts();
        let body =
            read(body, RESPONSE_BYTES_MAX).await.map_err(|why| format!("cannot read the answer: {why}"))?;
        if changes_claim && head.status.is_success() {
            return Ok(match self.backend.apply_claim_plan(body).await {
                Ok(()) => answer(StatusCode::OK, JSON, r#"{"type":"done"}"#),
                Err(error) => problem(error.status, &error.why),
            });
        }
        // A 401 concerns the command's credentials, and must not sign the browser out.
        let status =
            if head.status == StatusCode::UNAUTHORIZED { StatusCode::BAD_GATEWAY } else { head.status };
        Ok(answer(status, JSON, self.backend.complete(target, body)))
    }
}

async fn read(body: Incoming, limit: usize) -> Result<Bytes, String> {
    Ok(Limited::new(body, limit).collect().await.map_err(|error| error.to_string())?.to_bytes())
}

/// The realm tells the page to ask for a link instead of a Kubernetes token.
fn unauthorized(why: &str) -> Answer {
    let mut response = problem(StatusCode::UNAUTHORIZED, why);
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"link\""));
    response
}
