//! Request IDs on the wire, also with peers of release 0.1, which close the connection on an unknown frame.

use identity::Role;
use request_id::RequestId;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::fallback::Simulated;
use super::{Cluster, ECHO, REQUEST_ID, Service, large, message, soon, until};
use crate::frame::{HEADER_BYTES, Header, What};
use crate::{Limits, Reason, RetryPolicy};

/// Reads the next frame other than a ping, and fails on what release 0.1 rejects.
async fn read_as_released(stream: &mut (impl AsyncRead + Unpin)) -> (Header, Vec<u8>) {
    loop {
        let mut bytes = [0; HEADER_BYTES];
        soon(stream.read_exact(&mut bytes)).await.unwrap();
        assert!((1..=5).contains(&bytes[4]) && bytes[5] == 0, "unknown frame {bytes:?}");
        let header = Header::read(&bytes).unwrap();
        assert!(header.what != What::Hello || header.kind == 1, "unknown version");
        let mut head = vec![0; header.head];
        stream.read_exact(&mut head).await.unwrap();
        Header::check(&bytes, &head).unwrap();
        if header.what != What::Ping {
            return (header, head);
        }
    }
}

#[tokio::test]
async fn the_handler_sees_the_id_of_the_caller() {
    let cluster = Cluster::new();
    let served = cluster.serve(&Service::new(), Limits::default()).await;
    let link = cluster.ready_link(served.address, Limits::default()).await;
    for call in [message(REQUEST_ID, &[]), large(REQUEST_ID), message(REQUEST_ID, &[])] {
        let id = RequestId::generate();
        let answer = soon(id.during(|| link.call(call, RetryPolicy::UntilAnswered))).await.unwrap();
        assert_eq!(answer.head, id.to_string().as_bytes());
    }
}

#[tokio::test]
async fn a_released_server_gets_no_ids() {
    let (cluster, listener) = (Cluster::new(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let link = cluster.link(listener.local_addr().unwrap(), Limits::default());
    let acceptor = TlsAcceptor::from(cluster.credentials(Role::Agent).server());
    // One call for each of the link's connections.
    tokio::spawn(link.call(message(ECHO, b"call"), RetryPolicy::UntilAnswered));
    tokio::spawn(link.fetch(message(ECHO, b"call"), RetryPolicy::UntilAnswered));
    let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
    stream.write_all(&Header::bare(What::Hello, 1).write(&[])).await.unwrap();
    assert_eq!(read_as_released(&mut stream).await.0.what, What::Hello);
    assert_eq!(read_as_released(&mut stream).await.1, b"call");
}

#[tokio::test]
async fn a_released_server_gets_no_request_for_rdma() {
    let (cluster, listener) = (Simulated::cluster().0, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let link = cluster.link(listener.local_addr().unwrap(), Limits::default());
    let acceptor = TlsAcceptor::from(cluster.credentials(Role::Agent).server());
    tokio::spawn(link.call(message(ECHO, b"call"), RetryPolicy::UntilAnswered));
    tokio::spawn(link.fetch(message(ECHO, b"call"), RetryPolicy::UntilAnswered));
    let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
    stream.write_all(&Header::bare(What::Hello, 1).write(&[])).await.unwrap();
    read_as_released(&mut stream).await;
    let call = read_as_released(&mut stream).await.0.call;
    stream.write_all(&Header { call, ..Header::bare(What::Answer, ECHO) }.write(&[])).await.unwrap();
    until("it gives up", || link.state().fallback.is_some_and(|it| it.reason == Reason::Peer)).await;
    tokio::spawn(link.call(message(ECHO, b"next"), RetryPolicy::UntilAnswered));
    tokio::spawn(link.fetch(message(ECHO, b"next"), RetryPolicy::UntilAnswered));
    assert_eq!(read_as_released(&mut stream).await.1, b"next");
}

#[tokio::test]
async fn a_call_of_a_released_client_gets_an_id_on_the_server() {
    let cluster = Cluster::new();
    let served = cluster.serve(&Service::new(), Limits::default()).await;
    let connector = TlsConnector::from(cluster.credentials(Role::Client).client(Role::Agent).unwrap());
    let stream = TcpStream::connect(served.address).await.unwrap();
    let mut stream = connector.connect(ServerName::try_from("any").unwrap(), stream).await.unwrap();
    stream.write_all(&Header::bare(What::Hello, 1).write(&[])).await.unwrap();
    stream.write_all(&Header { call: 7, ..Header::bare(What::Call, REQUEST_ID) }.write(&[])).await.unwrap();
    assert_eq!(read_as_released(&mut stream).await.0.what, What::Hello);
    let (header, id) = read_as_released(&mut stream).await;
    assert_eq!((header.what, header.call, id.len()), (What::Answer, 7, 16));
}
