//! An operator and processes on this machine's loopback.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use identity::{Authority, Credentials, Name, Role};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

use crate::{Enrollment, KeyAnswer, KeyClient, PodName, PolicyAnswer, Request, Sign, serve};

/// A machine that has other work is slow; nothing here takes a second.
async fn soon(done: impl Future<Output = ()>) {
    tokio::time::timeout(Duration::from_secs(60), done).await.expect("a certificate");
}

/// A signer that takes each token for the name of a node. It only renews the certificate of the node `old`.
struct ByToken(Authority);

impl Sign for ByToken {
    fn sign(
        &self,
        request: Request,
        peer: Option<Name>,
    ) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send + '_>> {
        Box::pin(async move {
            let name = Name { cluster: self.0.cluster(), role: Role::Agent, node: request.token };
            if name.node == "old" && peer.as_ref() != Some(&name) {
                return Err("it is not trusted".to_owned());
            }
            self.0.certify(&name, &request.public_key, crate::server::VALID).map_err(|why| why.to_string())
        })
    }

    /// Each node has one pod, which has the node's name.
    fn fs_group_policy(
        &self,
        peer: Name,
        pod: PodName,
    ) -> Pin<Box<dyn Future<Output = PolicyAnswer> + Send + '_>> {
        Box::pin(std::future::ready(match peer.node == pod.name {
            true => PolicyAnswer::Always,
            false => PolicyAnswer::Refused("it has no such pod".into()),
        }))
    }

    /// Each node has one volume, whose key is the node's name.
    fn volume_key(&self, peer: Name, volume: u32) -> Pin<Box<dyn Future<Output = KeyAnswer> + Send + '_>> {
        Box::pin(std::future::ready(match peer.node == format!("node-{volume}") {
            true => KeyAnswer::Key(peer.node.into_bytes()),
            false => KeyAnswer::Refused("it has no pod".into()),
        }))
    }
}

async fn operator(authority: Authority) -> (TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let name = Name { cluster: authority.cluster(), role: Role::Operator, node: "operator".into() };
    authority.issue(&name, Duration::from_secs(3600)).unwrap().save(dir.path()).unwrap();
    let who = Credentials::load(dir.path()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap().to_string();
    tokio::spawn(serve(listener, who, Arc::new(ByToken(authority))));
    (dir, at)
}

fn pod(authority: &str, token: &str, operator: &str) -> (TempDir, Enrollment) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("ca.crt"), authority).unwrap();
    std::fs::write(dir.path().join("token"), token).unwrap();
    let certs = dir.path().join("made/certs");
    let enrollment = Enrollment { operator: operator.to_owned(), proof: dir.path().to_owned(), certs };
    (dir, enrollment)
}

#[tokio::test]
async fn a_certificate_has_the_identity_of_the_token() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let (cluster, certificate) = (authority.cluster(), authority.certificate().to_owned());
    let (_keep, at) = operator(authority).await;
    let (_dir, enrollment) = pod(&certificate, "node-7", &at);
    soon(enrollment.ready()).await;
    let read = || Credentials::load(&enrollment.certs).unwrap().name().clone();
    assert_eq!(read(), Name { cluster, role: Role::Agent, node: "node-7".into() });
    // A valid certificate is kept, whether the operator can be reached or not.
    let before = std::fs::read(enrollment.certs.join("tls.crt")).unwrap();
    soon(Enrollment { operator: "127.0.0.1:1".into(), ..enrollment.clone() }.ready()).await;
    assert_eq!(std::fs::read(enrollment.certs.join("tls.crt")).unwrap(), before);
    // The trust bundle has another authority: the certificate of the old one is replaced.
    let next = Authority::new(cluster).unwrap();
    std::fs::write(enrollment.proof.join("ca.crt"), next.certificate()).unwrap();
    let (_keep, at) = operator(next).await;
    let moved = Enrollment { operator: at, ..enrollment.clone() };
    soon(moved.ready()).await;
    assert_ne!(std::fs::read(enrollment.certs.join("tls.crt")).unwrap(), before);
}

#[tokio::test]
async fn a_refused_renewal_is_repeated_with_the_present_certificate() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let name = Name { cluster: authority.cluster(), role: Role::Agent, node: "old".into() };
    let (issued, certificate) =
        (authority.issue(&name, crate::VALID).unwrap(), authority.certificate().to_owned());
    let (_keep, at) = operator(authority).await;
    let (_dir, enrollment) = pod(&certificate, "old", &at);
    assert!(enrollment.renew_once().await.unwrap_err().contains("it is not trusted"));
    std::fs::create_dir_all(&enrollment.certs).unwrap();
    issued.save(&enrollment.certs).unwrap();
    enrollment.renew_once().await.unwrap();
}

#[tokio::test]
async fn silent_and_oversized_requests_delay_no_other() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let certificate = authority.certificate().to_owned();
    let (_keep, at) = operator(authority).await;
    let mut silent = Vec::new();
    for _ in 0..10 {
        silent.push(TcpStream::connect(&at).await.unwrap());
    }
    let mut noisy = TcpStream::connect(&at).await.unwrap();
    // The server may close the connection before all is written.
    let _ = noisy.write_all(&[b'x'; 1 << 20]).await;
    let mut rest = Vec::new();
    let _ = noisy.read_to_end(&mut rest).await;
    let (_dir, bad) = pod(&certificate, "Not A Node", &at);
    let refused = bad.renew_once().await.unwrap_err();
    assert!(
        refused.contains("refused to issue a certificate") && refused.contains("Not A Node"),
        "{refused}"
    );
    assert!(!bad.certs.exists());
    let (_dir, good) = pod(&certificate, "node-1", &at);
    soon(good.ready()).await;
}

#[tokio::test]
async fn the_warning_has_the_error_of_a_failed_renewal() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let name = Name { cluster: authority.cluster(), role: Role::Agent, node: "node-1".into() };
    let old = authority.issue_from(&name, std::time::SystemTime::now() - crate::VALID * 9 / 10, crate::VALID);
    let certificate = authority.certificate().to_owned();
    let (_keep, at) = operator(authority).await;
    let (_dir, enrollment) = pod(&certificate, "Not A Node", &at);
    std::fs::create_dir_all(&enrollment.certs).unwrap();
    old.unwrap().save(&enrollment.certs).unwrap();
    let credentials = Credentials::load(&enrollment.certs).unwrap();
    tokio::spawn(enrollment.keep(Arc::clone(&credentials)));
    soon(async {
        while !credentials.health().warnings.iter().any(|one| one.message.contains("the operator refused")) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_key_goes_to_the_name_in_the_certificate() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let certificate = authority.certificate().to_owned();
    let (_keep, at) = operator(authority).await;
    let (_dir, enrollment) = pod(&certificate, "node-7", &at);
    soon(enrollment.ready()).await;
    let client = KeyClient { operator: at.clone(), who: Credentials::load(&enrollment.certs).unwrap() };
    assert_eq!(client.fetch(7).await.unwrap(), b"node-7");
    assert!(client.fetch(8).await.unwrap_err().to_string().ends_with("it has no pod"));

    let anonymous = identity::PendingEnrollment::new(certificate).unwrap().client().unwrap();
    let (name, stream) = ("operator".try_into().unwrap(), TcpStream::connect(&at).await.unwrap());
    let mut stream = tokio_rustls::TlsConnector::from(anonymous).connect(name, stream).await.unwrap();
    stream.write_all(br#"{"key_of_volume": 7}"#).await.unwrap();
    stream.shutdown().await.unwrap();
    assert!(matches!(crate::read::<KeyAnswer>(&mut stream).await.unwrap(), KeyAnswer::Refused(_)));
}

#[tokio::test]
async fn a_node_asks_for_the_policy_of_a_pod_with_its_certificate() {
    let authority = Authority::new(Uuid::new_v4()).unwrap();
    let certificate = authority.certificate().to_owned();
    let (_keep, at) = operator(authority).await;
    let (_dir, enrollment) = pod(&certificate, "node-7", &at);
    soon(enrollment.ready()).await;
    let client = KeyClient { operator: at, who: Credentials::load(&enrollment.certs).unwrap() };
    let named = |name: &str| PodName { namespace: "app".into(), name: name.into() };
    assert_eq!(client.fs_group_policy(named("node-7")).await.unwrap(), PolicyAnswer::Always);
    assert!(matches!(client.fs_group_policy(named("node-8")).await.unwrap(), PolicyAnswer::Refused(_)));
}
