//! An API server for unit tests. It listens on loopback, replies from a table and records every change request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use identity::Credentials;
use kube::{Client, Config};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::transport::{Link, Transport};
use crate::{Operator, Settings};

/// The transport of an operator that opens no port.
pub struct Offline;

impl Transport for Offline {
    fn listen(&self, _: u16) -> std::io::Result<TcpListener> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn link(&self, _: watch::Receiver<Vec<SocketAddr>>, _: Arc<Credentials>) -> Arc<dyn Link> {
        unreachable!("the issuer listens first")
    }
}

/// A request other than GET.
#[derive(Clone, Debug)]
pub struct Change {
    /// The method and the path from the resource on, such as `DELETE pods/a`.
    pub what: String,
    /// The request's body.
    pub body: Value,
}

#[derive(Default)]
struct State {
    replies: BTreeMap<String, (u16, Value)>,
    changes: Vec<Change>,
    reads: Vec<String>,
    /// The events that no watch has received yet, by resource.
    events: BTreeMap<String, String>,
}

/// The server. Without an entry in the table, a GET returns 404 and any other request returns its own body.
#[derive(Clone, Default)]
pub struct MockApi(Arc<Mutex<State>>);

/// Waits until a condition holds.
pub async fn until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(120), "the condition never held");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// The configuration of a client for this listener.
pub fn config(listener: &TcpListener) -> Config {
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let mut config = Config::new(url.parse().expect("a URL"));
    // Otherwise the client loads the machine's root certificates.
    config.root_cert = Some(Vec::new());
    config
}

impl MockApi {
    /// Starts a server, and returns it with an operator in the namespace `storage` that uses it.
    pub async fn start() -> (MockApi, Operator) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = Client::try_from(config(&listener)).expect("a client");
        let mock = MockApi::default();
        let server = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                let service = service_fn(move |request| server.clone().handle(request));
                let http = hyper::server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
            }
        });
        (mock, Operator::new(client, Settings { namespace: "storage".into(), ..Settings::default() }))
    }

    /// Sets the reply to a request such as `GET secrets/a`.
    pub fn reply(&self, what: &str, body: Value) {
        self.0.lock().replies.insert(what.to_owned(), (200, body));
    }

    /// Sets the objects that a list of this resource returns, whatever its selector. A watch does not report them.
    pub fn list(&self, resource: &str, items: Value) {
        self.reply(&format!("GET {resource}"), json!({"metadata": {"resourceVersion": "1"}, "items": items}));
    }

    /// Sends an event such as `ADDED` to the watch of this resource. Lists do not change.
    pub fn event(&self, resource: &str, kind: &str, object: Value) {
        let line = format!("{}\n", json!({"type": kind, "object": object}));
        self.0.lock().events.entry(resource.to_owned()).or_default().push_str(&line);
    }

    /// The GET requests since the last call, without watches.
    pub fn reads(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().reads)
    }

    /// Answers a watch with the waiting events and ends it. `WATCH resource` in the table can make it fail.
    async fn watch(&self, resource: &str) -> (u16, String) {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let mut state = self.0.lock();
        match state.replies.get(&format!("WATCH {resource}")).filter(|(code, _)| *code != 200) {
            Some((code, status)) => (*code, status.to_string()),
            None => (200, state.events.remove(resource).unwrap_or_default()),
        }
    }

    /// Makes a request fail with 500, Internal Server Error.
    pub fn fail(&self, what: &str) {
        self.0.lock().replies.insert(what.to_owned(), failure(500, "InternalError"));
    }

    /// Makes a request fail with 403, Forbidden.
    pub fn forbid(&self, what: &str) {
        self.0.lock().replies.insert(what.to_owned(), failure(403, "Forbidden"));
    }

    /// Makes a request fail with 409, Conflict.
    pub fn conflict(&self, what: &str) {
        self.0.lock().replies.insert(what.to_owned(), failure(409, "AlreadyExists"));
    }

    /// The change requests since the last call, without dry runs.
    pub fn changes(&self) -> Vec<Change> {
        std::mem::take(&mut self.0.lock().changes)
    }

    async fn handle(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a body").to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let path = head.uri.path();
        let resource = path.split_once("/namespaces/storage/").map(|(_, rest)| rest);
        let resource = resource.or(path.strip_prefix("/api/v1/")).unwrap_or(path);
        let what = format!("{} {resource}", head.method);
        let parameter = |name: &str| {
            head.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
        };
        if parameter("watch").is_some() {
            let (code, events) = self.watch(resource).await;
            return Ok(Response::builder().status(code).body(Full::from(events)).expect("a response"));
        }
        let mut state = self.0.lock();
        let default = if head.method == Method::GET { failure(404, "NotFound") } else { (200, body.clone()) };
        let (code, mut reply) = state.replies.get(&what).cloned().unwrap_or(default);
        let number = |name: &str| parameter(name).and_then(|text| text.parse::<usize>().ok());
        if let Some(limit) = number("limit")
            && let Some(items) = reply["items"].as_array().cloned()
        {
            let first = number("continue").unwrap_or(0);
            reply["items"] = items.iter().skip(first).take(limit).cloned().collect();
            reply["metadata"]["continue"] =
                json!((first + limit < items.len()).then(|| (first + limit).to_string()));
        }
        if head.method == Method::GET {
            state.reads.push(what);
        } else if parameter("dryRun").is_none() {
            state.changes.push(Change { what, body });
        }
        let reply = Full::new(Bytes::from(reply.to_string()));
        Ok(Response::builder().status(code).body(reply).expect("a response"))
    }
}

fn failure(code: u16, reason: &str) -> (u16, Value) {
    (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason}))
}
