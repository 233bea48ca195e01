//! One request ID in the logs of a client, the metadata service and the agents.

use std::fs::File;
use std::sync::Arc;

use extents::{Extents, Placement};
use identity::Role;
use meta_client::Wire;
use request_id::RequestId;
use rpc::{Limits, Message, RetryPolicy};
use tracing::Level;
use types::{SessionId, VolumeId};

use super::{Cluster, agent, metadata, until};
use crate::{Map, MetadataWire, kind};

/// All nodes run on this thread and share its log. Servers get the ID only through their connections.
#[tokio::test]
async fn the_puts_and_the_commit_of_a_request_are_logged_with_its_id_on_both_sides() {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let writer = Arc::new(File::create(log.path()).expect("the log"));
    let subscriber =
        tracing_subscriber::fmt().json().with_max_level(Level::DEBUG).with_writer(writer).finish();
    // With a single subscriber, tracing asks only the thread that reaches an event first, which may be another test's.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _logging = tracing::subscriber::set_default(subscriber);
    let cluster = Cluster::new();
    let (_nodes, at) = metadata(&cluster).await;
    let _agents = [agent(&cluster, "a", at).await, agent(&cluster, "b", at).await];
    let link = cluster.link(at, Role::Metadata, Role::Operator);
    let who = cluster.credentials(Role::Operator, "other");
    let map = Map::follow(Arc::clone(&link), who, Limits::default()).await.expect("a map");
    until("a group", || map.groups().iter().any(|group| group.is_reachable())).await;
    let extents = Extents::new(VolumeId(1), SessionId(1), 1, map, Some(2));

    let id = RequestId::generate();
    id.scope(Box::pin(async {
        extents.seal(&[7; 300_000]).await.expect("two copies");
        let nowhere = tokio::sync::watch::channel(Vec::new()).1;
        let partitions = crate::PartitionLinks::new(nowhere, cluster.credentials(Role::Operator, "other"));
        MetadataWire(Arc::clone(&link), partitions).ask(b"commit".to_vec()).await.expect("an answer");
        let malformed = Message { kind: kind::LOST, head: vec![0xff], bulk: Vec::new() };
        link.call(malformed, RetryPolicy::UntilAnswered).await.expect_err("a refusal");
    }))
    .await;

    let text = std::fs::read_to_string(log.path()).expect("the log");
    for (message, call, expected) in [
        ("a call ended", "put", 2),
        ("served a call", "put", 2),
        ("a call ended", "metadata", 1),
        ("served a call", "metadata", 1),
        ("a call failed", "lost", 1),
        ("refused a call", "lost", 1),
    ] {
        let parts = [format!(r#""request_id":"{id}""#), format!(r#""call":"{call}""#)];
        let of_call = text.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        // On a busy machine, a call may be logged as slow instead.
        let slow = if message == "a call ended" { "a call was slow" } else { message };
        let found = of_call.filter(|line| line.contains(message) || line.contains(slow));
        assert_eq!(found.count(), expected, "{message}: {call} of {id} in\n{text}");
    }
}
