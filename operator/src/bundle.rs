//! The Kubernetes part of a support bundle: resources, events, logs and metrics.
//!
//! The command collects it with the user's permissions, so it needs no operator. Only the kinds in [`KINDS`] are read. Secrets
//! and ConfigMaps are not among them, nor are the pods of applications.

mod sanitize;

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use hyper::Request;
use kube::Client;
use serde_json::Value;

use crate::DRIVER;
use crate::diagnosis::{OURS, answer};

/// The content of a file of the bundle.
pub enum Content {
    /// A JSON document.
    Document(Value),
    /// A log, or metrics.
    Text(String),
}

/// The most lines and bytes of one log.
pub const LOG_LINES_MAX: u64 = 20_000;
/// See [`LOG_LINES_MAX`].
pub const LOG_BYTES_MAX: u64 = 16 << 20;

/// The objects in one page of a list, and the most pages.
const PAGE: usize = 500;
const PAGES_MAX: usize = 100;

/// The number of logs that are read at a time.
const CONCURRENT: usize = 8;

/// Which objects of a kind belong in the bundle.
#[derive(Clone, Copy, PartialEq)]
enum Scope {
    /// All in Holdfast's namespace.
    Namespace,
    /// Those in Holdfast's namespace that have its label.
    Labeled,
    /// All in the Kubernetes cluster.
    All,
    /// Those in the Kubernetes cluster that name Holdfast's driver, or an object collected before them.
    Related,
}

/// The allowed sources: the API group and the resource.
const KINDS: [(&str, &str, Scope); 23] = [
    ("apis/holdfast.io/v1alpha1", "clusters", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "volumes", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "snapshots", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "gateways", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "sites", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "replications", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "backupplans", Scope::Namespace),
    ("apis/holdfast.io/v1alpha1", "backupsources", Scope::All),
    ("api/v1", "nodes", Scope::All),
    ("api/v1", "pods", Scope::Labeled),
    ("api/v1", "services", Scope::Labeled),
    ("apis/apps/v1", "deployments", Scope::Labeled),
    ("apis/apps/v1", "statefulsets", Scope::Labeled),
    ("apis/apps/v1", "daemonsets", Scope::Labeled),
    ("apis/policy/v1", "poddisruptionbudgets", Scope::Labeled),
    ("apis/networking.k8s.io/v1", "networkpolicies", Scope::Namespace),
    ("apis/storage.k8s.io/v1", "csinodes", Scope::All),
    ("apis/storage.k8s.io/v1", "csistoragecapacities", Scope::Namespace),
    ("apis/storage.k8s.io/v1", "csidrivers", Scope::Related),
    ("apis/storage.k8s.io/v1", "storageclasses", Scope::Related),
    ("api/v1", "persistentvolumes", Scope::Related),
    ("api/v1", "persistentvolumeclaims", Scope::Related),
    ("api/v1", "events", Scope::Related),
];

/// Passes each file's path to `add`, with its content or the reason why it is missing. Stops only if `add` fails.
pub async fn collect(
    client: &Client,
    namespace: &str,
    add: &mut impl FnMut(&str, Result<Content, String>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    match document(client, "/version").await {
        Ok(version) => add("resources/version.json", Ok(Content::Document(version)))?,
        Err(why) => return add("resources/, logs/ and metrics/", Err(why)),
    }
    let (mut known, mut down, mut requests) =
        (BTreeSet::from([DRIVER.to_owned()]), BTreeSet::new(), Vec::new());
    for (group, kind, scope) in KINDS {
        let url = match scope {
            Scope::Namespace => format!("/{group}/namespaces/{namespace}/{kind}?limit={PAGE}"),
            Scope::Labeled => {
                format!("/{group}/namespaces/{namespace}/{kind}?limit={PAGE}&labelSelector={OURS}")
            }
            Scope::All | Scope::Related => format!("/{group}/{kind}?limit={PAGE}"),
        };
        let mut listed =
            list(client, &url, |object| scope != Scope::Related || is_related(object, &known, namespace))
                .await;
        for object in listed.iter_mut().flatten() {
            let name = text(object, "/metadata/name").to_owned();
            known.extend(object["metadata"]["uid"].as_str().map(str::to_owned));
            match kind {
                "persistentvolumes" | "storageclasses" => known.extend([name]),
                "nodes" if !is_ready(object) => down.extend([name]),
                "pods" if down.contains(text(object, "/spec/nodeName")) => {
                    add(
                        &format!("logs/{name}/"),
                        Err(format!("its node {} is NotReady", text(object, "/spec/nodeName"))),
                    )?;
                }
                "pods" => requests.extend(requests_of(object, namespace)),
                _ => {}
            }
            sanitize::object(object);
        }
        if let ("pods", Err(why)) = (kind, &listed) {
            add("logs/ and metrics/", Err(why.clone()))?;
        }
        add(&format!("resources/{kind}.json"), listed.map(|objects| Content::Document(objects.into())))?;
    }
    let reads = stream::iter(requests).map(|(path, url)| async move { (path, get(client, &url).await) });
    let mut reads = reads.buffer_unordered(CONCURRENT);
    while let Some((path, read)) = reads.next().await {
        add(&path, read.map(Content::Text))?;
    }
    Ok(())
}

async fn get(client: &Client, url: &str) -> Result<String, String> {
    answer(client.request_text(Request::get(url).body(Vec::new()).map_err(|error| error.to_string())?)).await
}

async fn document(client: &Client, url: &str) -> Result<Value, String> {
    serde_json::from_str(&get(client, url).await?)
        .map_err(|error| format!("cannot parse the answer: {error}"))
}

async fn list(client: &Client, url: &str, keep: impl Fn(&Value) -> bool) -> Result<Vec<Value>, String> {
    let (mut kept, mut next) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        let page = document(client, &format!("{url}&continue={next}")).await?;
        kept.extend(items(&page, "/items").filter(|object| keep(object)).cloned());
        next = admin_api::url_part(text(&page, "/metadata/continue"));
        if next.is_empty() {
            return Ok(kept);
        }
    }
    Err(format!("there are more than {} objects", PAGE * PAGES_MAX))
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn items<'a>(object: &'a Value, pointer: &str) -> std::slice::Iter<'a, Value> {
    object.pointer(pointer).and_then(Value::as_array).map(|items| items.iter()).unwrap_or_default()
}

fn is_ready(node: &Value) -> bool {
    items(node, "/status/conditions")
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// `known` has the driver's name, the names of its classes and volumes, and the UIDs of the collected objects.
fn is_related(object: &Value, known: &BTreeSet<String>, namespace: &str) -> bool {
    let references = [
        "/provisioner",
        "/spec/csi/driver",
        "/spec/storageClassName",
        "/spec/volumeName",
        "/involvedObject/uid",
    ];
    // The events of pods that are gone matter too.
    let is_about_us = text(object, "/involvedObject/namespace") == namespace
        && text(object, "/involvedObject/name").starts_with("holdfast");
    is_about_us
        || object["metadata"]["name"] == DRIVER
        || object["metadata"]["labels"]["app.kubernetes.io/name"] == "holdfast"
        || object["involvedObject"]["kind"] == "Node"
        || references.iter().any(|pointer| known.contains(text(object, pointer)))
        || (matches!(text(object, "/reason"), "FailedMount" | "FailedMapVolume")
            && text(object, "/message").split('"').any(|name| known.contains(name)))
}

/// The paths and URLs of a pod's logs and metrics.
fn requests_of(pod: &Value, namespace: &str) -> Vec<(String, String)> {
    let name = text(pod, "/metadata/name");
    let (url, mut requests) = (format!("/api/v1/namespaces/{namespace}/pods/{name}"), Vec::new());
    for container in items(pod, "/spec/initContainers").chain(items(pod, "/spec/containers")) {
        if !sanitize::is_ours(container) {
            continue;
        }
        let own = text(container, "/name");
        let log = format!("{url}/log?container={own}&tailLines={LOG_LINES_MAX}&limitBytes={LOG_BYTES_MAX}");
        let mut statuses =
            items(pod, "/status/initContainerStatuses").chain(items(pod, "/status/containerStatuses"));
        if statuses.any(|status| status["name"] == own && status["restartCount"].as_u64() > Some(0)) {
            requests.push((format!("logs/{name}/{own}.previous.log"), format!("{log}&previous=true")));
        }
        requests.push((format!("logs/{name}/{own}.log"), log));
        if let Some(port) = items(container, "/ports").find(|port| port["name"] == "metrics") {
            requests.push((
                format!("metrics/{name}.txt"),
                format!("{url}:{}/proxy/metrics", port["containerPort"]),
            ));
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::{Content, collect};
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn foreign_values_stay_out_and_a_dead_node_leaves_a_note() {
        let (api, operator) = MockApi::start().await;
        api.reply("GET /version", json!({}));
        api.list("nodes", json!([{"metadata": {"name": "dead", "annotations": {"note": "PLANTED"}}}]));
        let env = json!([{"name": "X", "value": "PLANTED"}, {"name": "HOLDFAST_LOG", "value": "debug"}]);
        let containers = json!([{"name": "agent", "command": ["holdfast"], "env": env}, {"name": "mesh", "args": ["PLANTED"]}]);
        let pod = |name: &str| {
            let statuses = json!([{"name": "agent", "restartCount": 1}]);
            json!({"metadata": {"name": name}, "spec": {"nodeName": name, "containers": containers}, "status": {"containerStatuses": statuses}})
        };
        api.list("pods", json!([pod("dead"), pod("live")]));
        api.reply("GET pods/live/log", json!("a line"));
        api.list(
            "persistentvolumes",
            json!([{"metadata": {"name": "PLANTED"}, "spec": {"csi": {"driver": "other"}}}]),
        );
        api.list("events", json!([{"involvedObject": {"namespace": "apps"}, "message": "PLANTED"}]));
        let mut files = BTreeMap::new();
        let mut add = |path: &str, content: Result<Content, String>| {
            let text = content.map(|content| match content {
                Content::Document(document) => document.to_string(),
                Content::Text(text) => text,
            });
            files.insert(path.to_owned(), text);
            Ok(())
        };
        collect(&operator.client, "storage", &mut add).await.expect("collected");
        let all = format!("{files:?}");
        assert!(!all.contains("PLANTED") && all.contains("debug"), "{all}");
        let logs: Vec<_> = files
            .iter()
            .filter_map(|(path, read)| Some((path.strip_prefix("logs/")?, read.is_ok())))
            .collect();
        assert_eq!(logs, [("dead/", false), ("live/agent.log", true), ("live/agent.previous.log", true)]);
        assert!(files["resources/services.json"].is_err());
    }
}
