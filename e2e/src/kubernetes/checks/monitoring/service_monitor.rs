//! Turns a ServiceMonitor into a scrape job and its targets.
//!
//! This stands in for the Prometheus Operator, and for Kubernetes service discovery, which Debian's Prometheus lacks.

use anyhow::Context;
use serde_json::{Value, json};

use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// The scrape job for the `spec` of a ServiceMonitor in Holdfast's namespace.
pub fn job(cluster: &Cluster, spec: &Value) -> anyhow::Result<Value> {
    let endpoint = &spec["endpoints"][0];
    let secret = &endpoint["authorization"]["credentials"];
    let output = format!("--output=go-template={{{{.data.{} | base64decode}}}}", text(&secret["key"]));
    let token = cluster.ask(&["get", "secret", text(&secret["name"]), "--namespace", NAMESPACE, &output])?;
    let relabel = |one: &Value| json!({"action": one["action"], "source_labels": one["sourceLabels"], "target_label": one["targetLabel"]});
    Ok(json!({
        "job_name": "service-monitor",
        "authorization": {"credentials": token.trim()},
        "scrape_interval": endpoint["interval"],
        "relabel_configs": items(&endpoint["relabelings"]).map(relabel).collect::<Vec<_>>(),
    }))
}

/// One target group for each endpoint that it selects now. EndpointSlices have the labels of their Services.
pub fn targets(cluster: &Cluster, spec: &Value) -> anyhow::Result<Vec<Value>> {
    let namespace = text(&spec["namespaceSelector"]["matchNames"][0]);
    let wanted = spec["selector"]["matchLabels"].as_object().context("the ServiceMonitor has no selector")?;
    let listed = cluster.ask(&["get", "endpointslices,pods", "--namespace", namespace, "--output=json"])?;
    let listed: Value = serde_json::from_str(&listed)?;
    let is_selected =
        |slice: &&Value| wanted.iter().all(|(key, value)| slice["metadata"]["labels"][key] == *value);
    let mut groups = Vec::new();
    for slice in items(&listed["items"]).filter(is_selected) {
        let port = items(&slice["ports"]).find(|port| port["name"] == spec["endpoints"][0]["port"]);
        let Some(port) = port else { continue };
        for endpoint in items(&slice["endpoints"]) {
            let pod =
                items(&listed["items"]).find(|pod| pod["metadata"]["uid"] == endpoint["targetRef"]["uid"]);
            let Some(pod) = pod else { continue };
            let mut labels = json!({
                "job": slice["metadata"]["labels"]["kubernetes.io/service-name"],
                "namespace": namespace,
                "pod": pod["metadata"]["name"],
                "__meta_kubernetes_pod_node_name": pod["spec"]["nodeName"],
            });
            for name in items(&spec["podTargetLabels"]).map(text) {
                labels[name.replace(['.', '/'], "_")] = pod["metadata"]["labels"][name].clone();
            }
            let address = std::net::SocketAddr::new(
                text(&endpoint["addresses"][0]).parse()?,
                port["port"].to_string().parse()?,
            );
            groups.push(json!({"targets": [address.to_string()], "labels": labels}));
        }
    }
    Ok(groups)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
