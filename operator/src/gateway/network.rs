//! The Services and NetworkPolicies of a gateway.

use ipnet::IpNet;
use k8s_api::{Exposure, Gateway, Protocol, ServiceType};
use k8s_openapi::api::core::v1::{Service, ServicePort};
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

/// The portmapper's standard port, which the Service has, and its unprivileged port in the pod.
pub const PORTMAPPER_PORTS: (u16, u16) = (111, 2111);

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

/// The protocols over which clients reach the portmapper.
fn portmapper_protocols(gateway: &Gateway) -> &'static [&'static str] {
    let default = match gateway.spec.service.as_ref().map(|service| service.r#type).unwrap_or_default() {
        ServiceType::ClusterIP => "TCPAndUDP",
        // Some load balancers refuse a Service with both protocols.
        ServiceType::LoadBalancer => "TCP",
        // Clients ask only port 111, and a node port has another number.
        ServiceType::NodePort => "None",
    };
    let chosen = gateway.spec.nfs.as_ref().and_then(|nfs| nfs.portmapper.as_deref()).unwrap_or(default);
    match (gateway.spec.protocol, chosen) {
        (Protocol::Nfs, "TCP") => &["TCP"],
        (Protocol::Nfs, "TCPAndUDP") => &["TCP", "UDP"],
        _ => &[],
    }
}

/// Whether a Service is a load balancer without the portmapper.
fn is_balancer_with_one_port(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer") && spec.ports.as_ref().is_some_and(|all| all.len() == 1)
    })
}

/// The Service that clients connect to. The protocol's own port comes first.
///
/// An `existing` load balancer gets the portmapper only on request. Some providers rebuild a load balancer whose ports change, some
/// take the port on every node, and a quota may refuse another node port.
pub fn service(gateway: &Gateway, existing: Option<&Service>) -> Service {
    let exposure = gateway.spec.service.clone().unwrap_or_default();
    let mut service = server(gateway).service(&exposure, ports(gateway), &networks(gateway));
    let is_default = gateway.spec.nfs.as_ref().is_none_or(|nfs| nfs.portmapper.is_none());
    if is_default && is_balancer_with_one_port(&service) && existing.is_some_and(is_balancer_with_one_port) {
        return service;
    }
    let all = service.spec.get_or_insert_default().ports.get_or_insert_default();
    for protocol in portmapper_protocols(gateway) {
        // Several ports need names.
        all[0].name = Some("nfs".into());
        all.push(ServicePort {
            name: Some(format!("portmapper-{}", protocol.to_lowercase())),
            port: PORTMAPPER_PORTS.0.into(),
            target_port: Some(IntOrString::Int(PORTMAPPER_PORTS.1.into())),
            protocol: Some((*protocol).into()),
            ..ServicePort::default()
        });
    }
    service
}

/// The Service that gives each data server a port on its node. Unlike a host port, it needs no privileges and never conflicts.
pub fn data_service(gateway: &Gateway) -> Service {
    let exposure = Exposure { r#type: ServiceType::NodePort, ..Exposure::default() };
    data_servers(gateway).service(&exposure, (DATA_PORT, DATA_PORT), &networks(gateway))
}

/// Admits the allowed networks and the data servers to the protocol's port, and to the portmapper.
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
    let open = if workload.kind == Kind::DataServer {
        vec![(DATA_PORT, "TCP")]
    } else {
        let portmapper = portmapper_protocols(gateway).iter().map(|protocol| (PORTMAPPER_PORTS.1, *protocol));
        [(ports(gateway).1, "TCP")].into_iter().chain(portmapper).collect()
    };
    let metrics = (!settings.restricted_metrics).then(|| rule(&[(METRICS_PORT, "TCP")], Vec::new()));
    let spec = NetworkPolicySpec {
        pod_selector: Some(workload.selector()),
        policy_types: Some(vec!["Ingress".into()]),
        ingress: Some([rule(&open, peers)].into_iter().chain(metrics).collect()),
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
fn rule(ports: &[(u16, &str)], peers: Vec<NetworkPolicyPeer>) -> NetworkPolicyIngressRule {
    let port = |&(port, protocol): &(u16, &str)| NetworkPolicyPort {
        port: Some(IntOrString::Int(port.into())),
        protocol: Some(protocol.into()),
        end_port: None,
    };
    NetworkPolicyIngressRule {
        from: Some(peers).filter(|peers| !peers.is_empty()),
        ports: Some(ports.iter().map(port).collect()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Settings, policy, server, service};

    #[test]
    fn the_service_and_the_policy_offer_the_portmapper() {
        for (protocol, kind, portmapper, expected) in [
            ("NFS", "ClusterIP", None, &["TCP", "UDP"][..]),
            ("NFS", "LoadBalancer", None, &["TCP"]),
            ("NFS", "LoadBalancer", Some("TCPAndUDP"), &["TCP", "UDP"]),
            ("NFS", "LoadBalancer", Some("None"), &[]),
            ("NFS", "NodePort", None, &[]),
            ("SMB", "ClusterIP", None, &[]),
        ] {
            let spec = json!({"protocol": protocol, "exports": [], "service": {"type": kind}, "nfs": {"portmapper": portmapper}});
            let gateway = json!({"metadata": {"name": "files"}, "spec": spec});
            let gateway = serde_json::from_value(gateway).expect("a gateway");
            let offered = json!(service(&gateway, None))["spec"]["ports"].take();
            let policy = json!(policy(&gateway, &server(&gateway), &Settings::default()));
            let [offered, admitted] = [&offered, &policy["spec"]["ingress"][0]["ports"]]
                .map(|ports| ports.as_array().expect("ports"));
            assert_eq!([offered.len(), admitted.len()], [1 + expected.len(); 2], "{protocol} {kind}");
            for ((offered, admitted), protocol) in offered.iter().zip(admitted).skip(1).zip(expected) {
                assert_eq!((&offered["port"], &offered["protocol"]), (&json!(111), &json!(protocol)));
                assert_eq!(*admitted, json!({"port": offered["targetPort"], "protocol": protocol}));
            }
            assert!(expected.is_empty() || offered.iter().all(|port| port["name"].is_string()));
        }
    }

    #[test]
    fn an_existing_load_balancer_gets_the_portmapper_only_on_request() {
        let gateway = |kind: &str, portmapper: Option<&str>| -> k8s_api::Gateway {
            let spec = json!({"protocol": "NFS", "exports": [], "service": {"type": kind}, "nfs": {"portmapper": portmapper}});
            serde_json::from_value(json!({"metadata": {"name": "files"}, "spec": spec})).expect("a gateway")
        };
        for (before, after, expected) in [
            (("LoadBalancer", Some("None")), ("LoadBalancer", None), 1),
            (("LoadBalancer", Some("None")), ("LoadBalancer", Some("TCP")), 2),
            (("LoadBalancer", None), ("LoadBalancer", None), 2),
            (("NodePort", None), ("LoadBalancer", None), 2),
            (("ClusterIP", Some("None")), ("ClusterIP", None), 3),
        ] {
            let existing = service(&gateway(before.0, before.1), None);
            let applied = json!(service(&gateway(after.0, after.1), Some(&existing)));
            assert_eq!(
                applied["spec"]["ports"].as_array().expect("ports").len(),
                expected,
                "{before:?} {after:?}"
            );
        }
    }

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
