//! The custom resource `Gateway`: claims that are served over S3, NFS or SMB.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::condition::{Condition, condition_list};
use crate::{Exposure, Resources, Toleration};

/// The pattern of the names of Kubernetes objects and of hosts.
pub(crate) const DNS_NAME: &str = "^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$";

/// The desired state of a gateway.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Gateway",
    namespaced,
    status = "GatewayStatus",
    shortname = "hfg",
    category = "holdfast",
    derive = "PartialEq",
    doc = "A server that exports claims over S3, NFS or SMB. Deleting it deletes no data.",
    validation = Rule::new("self.metadata.name.matches('^[a-z][-a-z0-9]{0,39}$')")
        .message("the name of a Gateway must begin with a letter, and have at most 40 letters, digits and hyphens"),
    printcolumn(name = "Protocol", type_ = "string", json_path = ".spec.protocol"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type=='Ready')].status"),
    printcolumn(name = "Address", type_ = "string", json_path = ".status.address"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("self.protocol == oldSelf.protocol").message("protocol cannot be changed: create another Gateway"),
    validation = Rule::new("self.protocol == 'S3' || has(self.networks)")
        .message("NFS and SMB need networks: list the networks of the clients"),
    validation = Rule::new("!has(self.networks) || self.networks.all(network, isCIDR(network))")
        .message("networks must be in CIDR notation, for example 10.0.0.0/24 or 10.0.0.7/32"),
    validation = Rule::new("has(self.secret) == (self.protocol != 'NFS')")
        .message("S3 and SMB need a secret with their keys or users, and NFS takes none"),
    validation = Rule::new("!has(self.s3) || self.protocol == 'S3'").message("s3 applies only to the protocol S3"),
    validation = Rule::new("!has(self.nfs) || self.protocol == 'NFS'").message("nfs applies only to the protocol NFS"),
    validation = Rule::new("!has(self.smb) || self.protocol == 'SMB'").message("smb applies only to the protocol SMB"),
    validation = Rule::new("!has(self.s3) || !has(self.s3.tlsSecret) || !has(self.s3.noTLS) || !self.s3.noTLS")
        .message("set either s3.tlsSecret or s3.noTLS"),
)]
#[serde(rename_all = "camelCase")]
pub struct GatewaySpec {
    /// The protocol. `NFS` serves the versions 3 and 4.1. Immutable.
    pub protocol: Protocol,
    /// The claims to export. Each needs the label `gateway.holdfast.io/NAME=allow`, where NAME is this Gateway's name.
    #[schemars(length(min = 1, max = 256))]
    pub exports: Vec<Export>,
    /// Networks from which clients may connect, in CIDR notation. Required for NFS and SMB. For S3, only the
    /// NetworkPolicy and the load balancer enforce them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 1024), inner(length(max = 49)))]
    pub networks: Vec<String>,
    /// Name of the Secret with the entry `keys.json` (S3) or `users.json` (SMB), in this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DNS_NAME))]
    pub secret: Option<String>,
    /// Set to true to refuse all changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Settings of the Service. Default: type `ClusterIP`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Exposure>,
    /// Settings of S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Options>,
    /// Settings of NFS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nfs: Option<NfsOptions>,
    /// Settings of SMB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub smb: Option<SmbOptions>,
    /// Labels of the nodes on which the gateway can run. Default: all nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the gateway's pods. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub tolerations: Vec<Toleration>,
    /// Resource requests and limits of each pod. Default: requests of 100m CPU and 256Mi of memory.
    #[serde(default, skip_serializing_if = "Resources::is_default")]
    pub resources: Resources,
}

/// The protocol of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// The S3 API.
    S3,
    /// NFS 3 and 4.1.
    Nfs,
    /// SMB 3.
    Smb,
}

/// An exported claim.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Export {
    /// Namespace of the PersistentVolumeClaim.
    #[schemars(regex(pattern = DNS_NAME))]
    pub namespace: String,
    /// Name of the PersistentVolumeClaim. It needs the access mode `ReadWriteMany`, or `ReadOnlyMany` with `readOnly`.
    #[schemars(regex(pattern = DNS_NAME))]
    pub claim: String,
    /// Name of the bucket, NFS export or share. Default: the name of the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = DNS_NAME))]
    pub name: Option<String>,
    /// For an encrypted volume whose Secret is in another namespace: the name of a copy in this namespace. SMB needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DNS_NAME))]
    pub key_secret: Option<String>,
}

impl Export {
    /// The name that clients use.
    pub fn name(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.claim)
    }
}

/// The settings of an S3 gateway.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Options {
    /// Number of pods, which all serve at once. Default: 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 256))]
    pub replicas: Option<i32>,
    /// DNS name that you have given the gateway. The generated certificate includes it, and buckets can also be
    /// addressed as `BUCKET.DOMAIN`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = DNS_NAME))]
    pub domain: Option<String>,
    /// Name of a Secret with `tls.crt` and `tls.key`. Default: the operator issues and renews a certificate; see `status.caBundle`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DNS_NAME))]
    pub tls_secret: Option<String>,
    /// Set to true to serve plain HTTP, for example behind an Ingress.
    #[serde(rename = "noTLS", default, skip_serializing_if = "std::ops::Not::not")]
    pub no_tls: bool,
}

/// The settings of an NFS gateway.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NfsOptions {
    /// Which users are mapped to the anonymous user: `root`, `all` or `none`. Default: `root`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(root|all|none)$"))]
    pub squash: Option<String>,
    /// ID of the anonymous user. Default: 65534.
    #[serde(rename = "anonymousUID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 4_294_967_294_i64))]
    pub anonymous_uid: Option<i64>,
    /// ID of the anonymous group. Default: 65534.
    #[serde(rename = "anonymousGID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 4_294_967_294_i64))]
    pub anonymous_gid: Option<i64>,
    /// Set to true to accept source ports above 1023. Any user of a client machine can then act as any other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unprivileged_ports: bool,
    /// Set to true to let `networks` include addresses of this cluster's nodes or pods. Any pod can then act as any user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_cluster_networks: bool,
    /// Set to true to run a pNFS data server on each storage node. Clients must be able to reach the nodes' addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pnfs: bool,
    /// How the Service offers the portmapper on port 111, which `showmount` and NFS 3 clients use: `TCP`, `TCPAndUDP` or
    /// `None`. Default: `TCPAndUDP` for a `ClusterIP`, `TCP` for a new `LoadBalancer`, and `None` for a `NodePort`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(TCP|TCPAndUDP|None)$"))]
    pub portmapper: Option<String>,
}

/// The settings of an SMB gateway.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SmbOptions {
    /// Options of `smb.conf` for all shares, such as `hide dot files: "no"`. Those that could weaken access control or
    /// consistency with pods are refused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// The observed state of a gateway.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GatewayStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// A problem, and what to do about it. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Host and port for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Ready and desired pods, for example `2/2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pods: Option<String>,
    /// Ready and desired pNFS data servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_servers: Option<String>,
    /// Certificate of the CA that has signed the generated S3 certificate, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_bundle: Option<String>,
    /// State of each export.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exports: Vec<ExportStatus>,
    /// Conditions for `kubectl wait` and other tools. `Ready` is true while all claims are accepted and a pod with this spec is ready.
    /// `Degraded` is true while a pod or data server is not ready, or NFS admits nodes or pods without `nfs.allowClusterNetworks`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "condition_list")]
    pub conditions: Vec<Condition>,
}

/// The observed state of an export.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExportStatus {
    /// Name of the bucket, NFS export or share.
    pub name: String,
    /// The command with which a client mounts or lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Why it is not exported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}
