//! The addresses of a lab, which has either IPv4 or IPv6.

/// The address plan of a lab. `{}` in a pattern stands for the number of a node, from 1 to 9.
pub struct Network {
    /// The API server, which is also the nodes' gateway.
    pub api: &'static str,
    /// The cluster IP of the API server's Service.
    pub api_service: &'static str,
    /// The range of cluster IPs.
    services: &'static str,
    /// The pattern of a node's address.
    node: &'static str,
    /// The prefix length of the nodes' network.
    node_prefix: u8,
    /// The range of all pods.
    pods: &'static str,
    /// The pattern of a node's pod range.
    node_pods: &'static str,
    /// The unspecified address, from which kube-proxy takes its family until it has read its Node.
    any: &'static str,
    /// The switch below /proc/sys that makes a namespace a router.
    forwarding: &'static str,
}

/// The plan of an IPv4-only lab.
pub const IPV4: Network = Network {
    api: "10.99.0.1",
    api_service: "10.96.0.1",
    services: "10.96.0.0/16",
    node: "10.99.0.1{}",
    node_prefix: 24,
    pods: "10.244.0.0/16",
    node_pods: "10.244.{}.0/24",
    any: "0.0.0.0",
    forwarding: "net/ipv4/ip_forward",
};

/// The plan of an IPv6-only lab.
pub const IPV6: Network = Network {
    api: "fd00:99::1",
    api_service: "fd00:96::1",
    services: "fd00:96::/112",
    node: "fd00:99::1{}",
    node_prefix: 64,
    pods: "fd00:244::/32",
    node_pods: "fd00:244:{}::/64",
    any: "::",
    forwarding: "net/ipv6/conf/all/forwarding",
};

impl Network {
    /// The URL of the API server inside the lab.
    pub fn api_url(&self) -> String {
        if self.api.contains(':') {
            format!("https://[{}]", self.api)
        } else {
            format!("https://{}", self.api)
        }
    }

    /// The plan as variables and functions for the lab's scripts.
    pub fn script(&self) -> String {
        let Network { api, api_service, services, node_prefix, pods, any, forwarding, .. } = self;
        let (node, node_pods) = (self.node.replace("{}", "${1}"), self.node_pods.replace("{}", "${1}"));
        format!(
            "api={api}\napi_service={api_service}\nservices={services}\nnode_prefix={node_prefix}\n\
             pods={pods}\nany={any}\nforwarding={forwarding}\n\
             address_of() {{ echo {node}; }}\npods_of() {{ echo {node_pods}; }}\n"
        )
    }
}
