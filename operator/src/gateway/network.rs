//! The Services and NetworkPolicies of a gateway.

use ipnet::IpNet;
use k8s_api::{Exposure, Gateway, Protocol, ServiceType};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::ObjectMeta;

use super::{data_servers, has_pnfs, server};
use crate::cluster::METRICS_PORT;
use crate::settings::Settings;
use crate::workload::Kind;
use crate::workload::objects::Workload;

/// The port on which a data server listens.
const DATA_PORT: u16 = 2050;

/// The protocol's standard port, which the Service has, and the unprivileged port of the pods.
pub fn ports(gateway: &Gateway) -> (u16, u16) {
    match gateway.spec.protocol {
        Protocol::S3 if gateway.spec.s3.as_ref().is_some_and(|s3| s3.no_tls) => (80, 9000),
        Protocol::S3 => (443, 9000),
        Protocol::Nfs => (2049, 2049),
        Protocol::Smb => (445, 4445),
    }
}

/// The allowed networks without host bits, which the API server refuses in a NetworkPolicy.
pub fn networks(gateway: &Gateway) -> Vec<String> {
    let canonical =
        |text: &String| text.parse().map_or_else(|_| text.clone(), |net: IpNet| net.trunc().to_string());
    gateway.spec.networks.iter().map(canonical).collect()
}

/// The Service that clients connect to.
pub fn service(gateway: &Gateway) -> Service {
    let exposure = gateway.spec.service.clone().unwrap_or_default();
    server(gateway).service(&exposure, ports(gateway), &networks(gateway))
}

/// The Service that gives each data server a port on its node. Unlike a host port, it needs no privileges and never conflicts.
pub fn data_service(gateway: &Gateway) -> Service {
    let exposure = Exposure { r#type: ServiceType::NodePort, ..Exposure::default() };
    data_servers(gateway).service(&exposure, (DATA_PORT, DATA_PORT), &networks(gateway))
}

/// Admits the allowed networks and the data servers to the protocol's port.
///
/// Policies add up, so it opens the metrics to anybody only if the chart's policies do not restrict them.
pub fn policy(gateway: &Gateway, workload: &Workload, settings: &Settings) -> NetworkPolicy {
    let block =
        |cidr| NetworkPolicyPeer { ip_block: Some(IPBlock { cidr, except: None }), ..Default::default() };
    let mut peers: Vec<NetworkPolicyPeer> = networks(gateway).into_iter().map(block).collect();
    if has_pnfs(gateway) {
        peers.push(NetworkPolicyPeer {
            pod_selector: Some(data_servers(gateway).selector()),
            ..Default::default()
        });
    }
    let port = if workload.kind == Kind::DataServer { DATA_PORT } else { ports(gateway).1 };
    let metrics = (!settings.restricted_metrics).then(|| rule(METRICS_PORT, Vec::new()));
    let spec = NetworkPolicySpec {
        pod_selector: Some(workload.selector()),
        policy_types: Some(vec!["Ingress".into()]),
        ingress: Some([rule(port, peers)].into_iter().chain(metrics).collect()),
        egress: None,
    };
    NetworkPolicy {
        metadata: ObjectMeta { name: Some(policy_name(workload)), ..workload.meta() },
        spec: Some(spec),
    }
}

/// The suffix keeps it apart from the chart's policies.
pub fn policy_name(workload: &Workload) -> String {
    format!("{}-clients", workload.name())
}

/// Without peers, it admits anybody.
fn rule(port: u16, peers: Vec<NetworkPolicyPeer>) -> NetworkPolicyIngressRule {
    let port = NetworkPolicyPort {
        port: Some(IntOrString::Int(port.into())),
        protocol: Some("TCP".into()),
        end_port: None,
    };
    NetworkPolicyIngressRule { from: Some(peers).filter(|peers| !peers.is_empty()), ports: Some(vec![port]) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Settings, policy, server};

    #[test]
    fn a_gateway_does_not_open_restricted_metrics() {
        let spec = json!({"protocol": "NFS", "networks": ["192.0.2.0/24"], "exports": []});
        let gateway = json!({"metadata": {"name": "files", "namespace": "storage"}, "spec": spec});
        let gateway = serde_json::from_value(gateway).expect("a gateway");
        for restricted_metrics in [false, true] {
            let settings = Settings { restricted_metrics, ..Settings::default() };
            let policy = json!(policy(&gateway, &server(&gateway), &settings)).to_string();
            assert_eq!(policy.contains("7490"), !restricted_metrics, "{policy}");
        }
    }
}
