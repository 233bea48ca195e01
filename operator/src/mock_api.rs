//! An API server for unit tests. It listens on loopback, replies from a table and records every change request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use kube::{Client, Config};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::{Operator, Settings};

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
}

/// The server. Without an entry in the table, a GET returns 404 and any other request returns its own body.
#[derive(Clone, Default)]
pub struct MockApi(Arc<Mutex<State>>);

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
        self.0.lock().expect("no panic").replies.insert(what.to_owned(), (200, body));
    }

    /// Sets the objects that a list of this resource returns, whatever its selector.
    pub fn list(&self, resource: &str, items: Value) {
        self.reply(&format!("GET {resource}"), json!({"metadata": {}, "items": items}));
    }

    /// Makes a request fail with 500, Internal Server Error.
    pub fn fail(&self, what: &str) {
        self.0.lock().expect("no panic").replies.insert(what.to_owned(), failure(500, "InternalError"));
    }

    /// The change requests since the last call, without dry runs.
    pub fn changes(&self) -> Vec<Change> {
        std::mem::take(&mut self.0.lock().expect("no panic").changes)
    }

    async fn handle(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a body").to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let path = head.uri.path();
        let resource = path.split_once("/namespaces/storage/").map(|(_, rest)| rest);
        let what = format!("{} {}", head.method, resource.or(path.strip_prefix("/api/v1/")).unwrap_or(path));
        let mut state = self.0.lock().expect("no panic");
        let default = if head.method == Method::GET { failure(404, "NotFound") } else { (200, body.clone()) };
        let (code, reply) = state.replies.get(&what).cloned().unwrap_or(default);
        if head.method != Method::GET && !head.uri.query().is_some_and(|query| query.contains("dryRun")) {
            state.changes.push(Change { what, body });
        }
        let reply = Full::new(Bytes::from(reply.to_string()));
        Ok(Response::builder().status(code).body(reply).expect("a response"))
    }
}

fn failure(code: u16, reason: &str) -> (u16, Value) {
    (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason}))
}
