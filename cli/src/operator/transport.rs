//! The operator's ports and its link to the metadata service, on the crate `rpc`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use identity::{Credentials, Role};
use operator::transport::{CallError, Link, Transport};
use rpc::{BoxFuture, Limits, Message, RefusedCode, RetryPolicy};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The transport of every operator outside tests.
pub struct Rpc;

impl Transport for Rpc {
    fn listen(&self, port: u16) -> io::Result<TcpListener> {
        TcpListener::from_std(rpc::listen(rpc::all_addresses(port))?)
    }

    fn link(&self, replicas: watch::Receiver<Vec<SocketAddr>>, who: Arc<Credentials>) -> Arc<dyn Link> {
        Arc::new(Leader(rpc::Link::among(replicas, Role::Metadata, who, Limits::default())))
    }
}

struct Leader(Arc<rpc::Link>);

impl Link for Leader {
    fn call(&self, kind: u16, head: Vec<u8>, within: Duration) -> BoxFuture<Result<Vec<u8>, CallError>> {
        let answer = self.0.call(Message { kind, head, ..Message::default() }, RetryPolicy::Within(within));
        Box::pin(async move { answer.await.map(|answer| answer.head).map_err(classify) })
    }

    fn connected(&self) -> watch::Receiver<bool> {
        self.0.connected()
    }
}

fn classify(error: rpc::CallError) -> CallError {
    match &error {
        rpc::CallError::TimedOut => CallError::TimedOut(error.into()),
        rpc::CallError::Refused(refused)
            if matches!(refused.code, RefusedCode::UnknownKind | RefusedCode::NotAllowed) =>
        {
            CallError::Unsupported(error.into())
        }
        _ => CallError::Other(error.into()),
    }
}
