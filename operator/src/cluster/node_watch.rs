//! Triggers a reconcile as soon as a Node changes in a way that matters, for example when it is cordoned.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use futures_util::{Stream, StreamExt as _, stream};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::runtime::watcher::Event;
use tokio::sync::watch;

use crate::cache::Cache;
use crate::cluster::departure::{self, Departure};
use crate::cluster::nodes;

/// The last departure, override and readiness of each node, and a hash of its labels and taints. Kubelets update other fields all the time.
type Seen = BTreeMap<String, (Departure, bool, bool, u64)>;

/// A future that keeps the cache in sync, and a stream that yields after each relevant change. They are separate because a
/// controller stops polling its triggers while any of its own watches fails.
pub fn changes(cache: &Cache<Node>) -> (impl Future<Output = ()>, impl Stream<Item = ()> + Send + use<>) {
    let ((sender, receiver), mut seen) = (watch::channel(()), Seen::new());
    let keep = cache.follow().1.for_each(move |event| {
        if note(&mut seen, &event) {
            sender.send_replace(());
        }
        std::future::ready(())
    });
    let next =
        |mut changes: watch::Receiver<()>| async { changes.changed().await.ok().map(|()| ((), changes)) };
    (keep, stream::unfold(receiver, next))
}

/// Records an event, and returns whether it needs a reconcile.
fn note(seen: &mut Seen, event: &Event<Node>) -> bool {
    match event {
        Event::Apply(node) | Event::InitApply(node) => {
            let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            let keys: Vec<&String> = taints.map(|taint| &taint.key).collect();
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((node.labels(), keys));
            let now = (Departure::of(node), departure::is_overridden(node), nodes::is_node_ready(node), hash);
            seen.insert(node.name_any(), now) != Some(now) && matches!(event, Event::Apply(_))
        }
        Event::Delete(node) => {
            seen.remove(&node.name_any());
            true
        }
        Event::Init => {
            seen.clear();
            false
        }
        Event::InitDone => true,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use kube::runtime::watcher::Event;
    use serde_json::json;

    use super::{Seen, note};

    #[test]
    fn only_relevant_changes_trigger_a_reconcile() {
        let node = |is_cordoned: bool| -> Node {
            let node = json!({"metadata": {"name": "a"}, "spec": {"unschedulable": is_cordoned}});
            serde_json::from_value(node).expect("a node")
        };
        let mut seen = Seen::new();
        let events = [
            Event::InitApply(node(false)),
            Event::InitDone,
            Event::Apply(node(false)),
            Event::Apply(node(true)),
            Event::Apply(node(true)),
            Event::Delete(node(true)),
        ];
        assert_eq!(events.map(|event| note(&mut seen, &event)), [false, true, false, true, false, true]);
    }
}
