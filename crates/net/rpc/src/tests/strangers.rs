//! Untrusted or misbehaving peers are rejected, while a valid client continues to work.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use identity::{Authority, Credentials, Role};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{Cluster, DAY, ECHO, Service, message, quick, soon, until};
use crate::frame::{Header, VERSION, What};
use crate::{Limits, Rejection, RetryPolicy};

/// Runs `stranger` against a server that also has a valid client, and expects the rejection `why`.
async fn check<F: Future<Output = ()>>(why: Rejection, stranger: impl FnOnce(Arc<Cluster>, SocketAddr) -> F) {
    let (cluster, service) = (Arc::new(Cluster::new()), Service::new());
    let served = cluster.serve(&service, quick()).await;
    let good = cluster.link(served.address, quick());
    soon(good.call(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    soon(stranger(cluster.clone(), served.address)).await;
    until(why.as_str(), || service.rejected(why) > 0).await;
    soon(good.call(message(ECHO, &[]), RetryPolicy::Once)).await.unwrap();
    let counts = service.counts.lock();
    assert_eq!(counts.rejected.keys().collect::<Vec<_>>(), [&why]);
    assert_eq!(counts.begun, 2, "a stranger was served");
}

async fn connect(config: Arc<ClientConfig>, address: SocketAddr) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    TlsConnector::from(config).connect(ServerName::try_from("any").unwrap(), stream).await
}

/// Connects, says something if it can, and waits until the server ends it.
async fn say(config: Arc<ClientConfig>, address: SocketAddr, bytes: &[u8]) {
    if let Ok(mut stream) = connect(config, address).await {
        let _ = stream.write_all(bytes).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
}

fn client(cluster: &Cluster) -> Arc<ClientConfig> {
    cluster.credentials(Role::Client).client(Role::Agent).unwrap()
}

/// Trusts the cluster's servers, and shows another certificate or none.
fn showing(cluster: &Cluster, other: Option<&Credentials>) -> Arc<ClientConfig> {
    let mut config = (*client(cluster)).clone();
    config.client_auth_cert_resolver = match other {
        Some(other) => other.client(Role::Agent).unwrap().client_auth_cert_resolver.clone(),
        None => Arc::new(Nothing),
    };
    Arc::new(config)
}

#[derive(Debug)]
struct Nothing;

impl rustls::client::ResolvesClientCert for Nothing {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

fn hello() -> Vec<u8> {
    Header::bare(What::Hello, VERSION).write(&[]).to_vec()
}

#[tokio::test]
async fn without_a_certificate() {
    check(Rejection::NoCertificate, async |cluster: Arc<Cluster>, address| {
        say(showing(&cluster, None), address, &hello()).await;
    })
    .await;
}

#[tokio::test]
async fn of_a_foreign_authority() {
    check(Rejection::ForeignAuthority, async |cluster: Arc<Cluster>, address| {
        let foreign =
            Cluster { authority: Authority::new(cluster.authority.cluster()).unwrap(), ..Cluster::new() };
        say(showing(&cluster, Some(&foreign.credentials(Role::Client))), address, &hello()).await;
    })
    .await;
}

#[tokio::test]
async fn of_another_cluster_with_a_trusted_authority() {
    let (ours, theirs, service) = (Cluster::new(), Cluster::new(), Service::new());
    ours.credentials(Role::Agent);
    let both = format!("{}{}", ours.authority.certificate(), theirs.authority.certificate());
    std::fs::write(ours.dir.path().join("agent/ca.crt"), both).unwrap();
    let served = ours.serve(&service, quick()).await;
    soon(say(showing(&ours, Some(&theirs.credentials(Role::Client))), served.address, &hello())).await;
    until("it is turned away", || service.rejected(Rejection::ForeignName) == 1).await;
}

#[tokio::test]
async fn with_an_expired_certificate() {
    check(Rejection::Expired, async |cluster: Arc<Cluster>, address| {
        let dir = tempfile::tempdir().unwrap();
        let name = cluster.name(Role::Client);
        let issued = cluster.authority.issue_from(&name, SystemTime::now() - 2 * DAY, DAY).unwrap();
        issued.save(dir.path()).unwrap();
        say(showing(&cluster, Some(&Credentials::load(dir.path()).unwrap())), address, &hello()).await;
    })
    .await;
}

#[tokio::test]
async fn that_look_for_another_role() {
    check(Rejection::Declined, async |cluster: Arc<Cluster>, address| {
        let config = cluster.credentials(Role::Client).client(Role::Metadata).unwrap();
        let why = connect(config, address).await.unwrap_err();
        assert!(why.to_string().contains("OtherRole"), "{why}");
    })
    .await;
}

#[tokio::test]
async fn that_speak_no_tls() {
    check(Rejection::Garbage, async |_, address| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let _ = stream.read_to_end(&mut Vec::new()).await;
    })
    .await;
}

#[tokio::test]
async fn that_send_garbage_in_tls() {
    check(Rejection::Garbage, async |cluster: Arc<Cluster>, address| {
        say(client(&cluster), address, &[hello(), vec![0x55; 1000]].concat()).await;
    })
    .await;
}

#[tokio::test]
async fn of_another_version() {
    check(Rejection::OtherVersion, async |cluster: Arc<Cluster>, address| {
        say(client(&cluster), address, &Header::bare(What::Hello, VERSION + 1).write(&[])).await;
    })
    .await;
}

#[tokio::test]
async fn with_an_oversized_frame() {
    check(Rejection::Oversized, async |cluster: Arc<Cluster>, address| {
        let mut frame = Header::bare(What::Call, ECHO).write(&[]);
        frame[16..20].copy_from_slice(&u32::MAX.to_le_bytes());
        say(client(&cluster), address, &[&hello()[..], &frame].concat()).await;
    })
    .await;
}

#[tokio::test]
async fn with_a_frame_that_never_ends() {
    check(Rejection::Silent, async |cluster: Arc<Cluster>, address| {
        let mut stream = connect(client(&cluster), address).await.unwrap();
        let mut frame = Header::bare(What::Call, ECHO).write(&[]);
        frame[16..20].copy_from_slice(&1_000_000u32.to_le_bytes());
        stream.write_all(&[&hello()[..], &frame].concat()).await.unwrap();
        let began = Instant::now();
        // Keep sending bytes, so that the keepalive timeout never expires.
        while stream.write_all(&[0]).await.is_ok() && stream.flush().await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(began.elapsed() > 2 * quick().silence, "it was given up for another reason");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_idle_connections_do_not_block_a_peer() {
    let (cluster, service) = (Cluster::new(), Service::new());
    // No timeout runs out, however slow the machine is. Only the limit of 128 handshakes can make room.
    let patient = Limits { handshake: DAY, silence: DAY, ..Limits::default() };
    let served = cluster.serve(&service, patient.clone()).await;
    let old = cluster.link(served.address, patient.clone());
    soon(old.call(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    soon(old.fetch(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    let mut connected = old.connected();
    connected.borrow_and_update();
    let mut idle = Vec::new();
    for _ in 0..1000 {
        idle.push(soon(TcpStream::connect(served.address)).await.unwrap());
    }
    let is_closed = |stream: &&TcpStream| stream.try_read(&mut [0]).is_ok();
    let closed = || idle.iter().filter(is_closed).count();
    until("they make room", || closed() >= 872 && service.rejected(Rejection::TooMany) >= 872).await;
    assert_eq!((closed(), service.rejected(Rejection::TooMany)), (872, 872));

    let new = cluster.link(served.address, patient);
    soon(new.call(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    soon(new.fetch(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    soon(old.call(message(ECHO, &[]), RetryPolicy::Once)).await.unwrap();
    assert!(!connected.has_changed().unwrap(), "the old peer lost its connection");
    until("only idle ones have made room", || closed() == service.rejected(Rejection::TooMany)).await;
    assert!(closed() > 872, "the new peer took no place");
}

/// The lower bound on the time holds on any machine: a displacement that comes earlier is wrong.
#[tokio::test]
async fn a_new_peer_waits_instead_of_displacing_a_handshake_at_once() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits { handshake: DAY, ..Limits::default() }).await;
    let (began, mut peers) = (std::time::Instant::now(), Vec::new());
    for _ in 0..129 {
        // Without yielding, so that the server never sees one of them silent.
        let mut stream = std::net::TcpStream::connect(served.address).unwrap();
        std::io::Write::write_all(&mut stream, &[0x16, 3, 1]).unwrap();
        peers.push(stream);
    }
    until("the last one takes a place", || service.rejected(Rejection::TooMany) == 1).await;
    assert!(began.elapsed() >= Duration::from_millis(100), "after {:?}", began.elapsed());
}

#[tokio::test]
async fn that_say_nothing_run_out_of_time() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let limits = Limits { handshake: Duration::from_millis(50), ..Limits::default() };
    let served = cluster.serve(&service, limits).await;
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    assert_eq!(soon(stream.read(&mut [0])).await.unwrap(), 0);
    until("it is counted", || service.rejected(Rejection::Silent) == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_more_connections_than_there_may_be() {
    let (cluster, service) = (Cluster::new(), Service::new());
    let served = cluster.serve(&service, Limits { connections: 2, ..Limits::default() }).await;
    let first = cluster.link(served.address, Limits::default());
    soon(first.call(message(ECHO, &[]), RetryPolicy::UntilAnswered)).await.unwrap();
    soon(first.call(super::large(ECHO), RetryPolicy::UntilAnswered)).await.unwrap();
    let second = cluster.link(served.address, Limits::default());
    until("it is turned away", || service.rejected(Rejection::TooMany) >= 2).await;
    let waits = tokio::spawn(second.call(message(ECHO, &[]), RetryPolicy::UntilAnswered));
    soon(first.call(message(ECHO, &[]), RetryPolicy::Once)).await.unwrap();
    drop(first);
    soon(waits).await.unwrap().unwrap();
}

#[tokio::test]
async fn an_untrusted_peer_is_told_why() {
    let (ours, theirs, service) = (Cluster::new(), Cluster::new(), Service::new());
    let served = ours.serve(&service, quick()).await;
    assert_eq!(soon(ours.link(served.address, quick()).meet()).await, Ok(()));
    let why = soon(theirs.link(served.address, quick()).meet()).await.unwrap_err();
    assert!(why.contains("ca.crt"), "{why}");
}
