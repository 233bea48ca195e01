//! Both ends explain an invalid certificate, and new files take effect without a restart.

use std::sync::Arc;
use std::time::SystemTime;

use identity::{Authority, Credentials, Role};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{Cluster, DAY, ECHO, Service, Shown, message, quick, soon, until};
use crate::{Link, RetryPolicy, serve};

/// Gives the process with `role` a certificate of one day that starts at `from`, signed by another CA if `is_foreign`.
/// That process must then report `own`, and its peer `seen`.
async fn check(role: Role, from: SystemTime, is_foreign: bool, own: &str, seen: &str) {
    let cluster = Cluster::new();
    let foreign = Authority::new(cluster.authority.cluster()).unwrap();
    let signer = if is_foreign { &foreign } else { &cluster.authority };
    let mut issued = signer.issue_from(&cluster.name(role), from, DAY).unwrap();
    issued.authority = cluster.authority.certificate().to_owned();
    let dir = cluster.dir.path().join(role.as_str());
    std::fs::create_dir(&dir).unwrap();
    issued.save(&dir).unwrap();
    let (agent, client) = (cluster.credentials(Role::Agent), cluster.credentials(Role::Client));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = watch::channel(listener.local_addr().ok()).1;
    tokio::spawn(serve(listener, Arc::clone(&agent), quick(), Arc::new(Shown(Service::new()))));
    let link = Link::new(to, Role::Agent, Arc::clone(&client), quick());
    let waiting = tokio::spawn(link.call(message(ECHO, b"waits"), RetryPolicy::UntilAnswered));

    let (bad, good) = if role == Role::Agent { (&agent, &client) } else { (&client, &agent) };
    let reports = |who: &Credentials, text: &str| who.health().handshake_failures.concat().contains(text);
    let seen = format!("the certificate of {role} node1 {seen}");
    until(&seen, || reports(good, &seen)).await;
    until(own, || reports(bad, &format!("rejected this process's certificate ({role} node1): {own}"))).await;
    assert_eq!((bad.health().warnings.len(), good.health().warnings.len()), (1, 0));

    cluster.authority.issue(&cluster.name(role), DAY).unwrap().save(&dir).unwrap();
    assert_eq!(soon(waiting).await.unwrap().unwrap().head, b"waits");
    assert_eq!(bad.health().warnings, []);
}

async fn check_both_ends(from: SystemTime, is_foreign: bool, own: &str, seen: &str) {
    tokio::join!(
        check(Role::Agent, from, is_foreign, own, seen),
        check(Role::Client, from, is_foreign, own, seen)
    );
}

#[tokio::test]
async fn expired() {
    let from = SystemTime::UNIX_EPOCH + 10 * DAY;
    let own = "it expired on 1970-01-12 00:00:00 UTC; issue a new one";
    check_both_ends(from, false, own, "expired on 1970-01-12 00:00:00 UTC").await;
}

#[tokio::test]
async fn not_yet_valid() {
    let own = "by the peer's clock it has expired or is not yet valid";
    check_both_ends(SystemTime::now() + DAY, false, own, "is not valid until").await;
}

#[tokio::test]
async fn signed_by_another_ca() {
    check_both_ends(SystemTime::now(), true, "it was signed by another CA", "was signed by another CA").await;
}
