//! The status of a Gateway.

use k8s_api::{ExportStatus, Gateway, GatewayStatus, Protocol};

use super::network;
use crate::api::set;
use crate::workload::observe::{Address, Count};
use crate::workload::{Obstacle, set_readiness};

/// With these options, Linux gives up a connection to a lost node after 15 seconds instead of 3 minutes.
const NFS_OPTIONS: &str = "vers=4.1,timeo=50";
const SMB_OPTIONS: &str = "username=USER,hard,echo_interval=5";

/// What a reconcile has found.
#[derive(Default, Debug)]
pub(super) struct Observed {
    /// For each export, why it is not served.
    pub refused: Vec<Option<Obstacle>>,
    /// Why the spec could not be applied.
    pub obstacle: Option<Obstacle>,
    /// Why some pods are not ready.
    pub shortage: Option<Obstacle>,
    /// How a running NFS gateway admits nodes or pods without having asked for it.
    pub overlap: Option<Obstacle>,
    pub address: Option<Address>,
    pub ca_bundle: Option<String>,
    pub pods: Option<Count>,
    pub data_servers: Option<Count>,
}

/// The status after a complete reconcile.
pub(super) fn of(gateway: &Gateway, observed: &Observed) -> GatewayStatus {
    let exports = gateway.spec.exports.iter().zip(&observed.refused).map(|(export, refused)| ExportStatus {
        name: export.name().to_owned(),
        command: observed
            .address
            .as_ref()
            .filter(|_| refused.is_none())
            .map(|at| command(gateway, at, export.name())),
        problem: refused.as_ref().map(|refused| refused.message.clone()),
    });
    let degraded = observed.shortage.as_ref().or(observed.overlap.as_ref());
    let mut status = GatewayStatus {
        observed_generation: gateway.metadata.generation,
        message: degraded.map(|why| why.message.clone()),
        address: observed.address.as_ref().map(Address::to_string),
        pods: observed.pods.as_ref().map(Count::to_string),
        data_servers: observed.data_servers.as_ref().map(Count::to_string),
        ca_bundle: observed.ca_bundle.clone(),
        exports: exports.collect(),
        conditions: gateway.status.clone().unwrap_or_default().conditions,
    };
    let Obstacle { reason, message } =
        degraded.cloned().unwrap_or(Obstacle::new("Complete", "no pod is missing"));
    set(&mut status.conditions, "Degraded", degraded.is_some(), reason.into(), message);
    with_readiness(status, obstacle(observed))
}

/// The status if nothing could be observed. It keeps the previous values.
pub(super) fn blocked(gateway: &Gateway, obstacle: Obstacle) -> GatewayStatus {
    let before = gateway.status.clone().unwrap_or_default();
    with_readiness(
        GatewayStatus { observed_generation: gateway.metadata.generation, ..before },
        Some(obstacle),
    )
}

fn obstacle(observed: &Observed) -> Option<Obstacle> {
    let has_no_pod = matches!(observed.pods, Some(Count(0, _)));
    let no_address = "the load balancer has no address yet; if the cluster has none, change service.type";
    let mut all = observed.obstacle.iter().chain(observed.refused.iter().flatten());
    let first = all.next().or(observed.shortage.as_ref().filter(|_| has_no_pod)).cloned();
    first.or_else(|| observed.address.is_none().then(|| Obstacle::new("NoAddress", no_address)))
}

fn with_readiness(mut status: GatewayStatus, obstacle: Option<Obstacle>) -> GatewayStatus {
    status.message =
        set_readiness(&mut status.conditions, obstacle, "all exports are served").or(status.message);
    status
}

/// What a client runs to use an export.
pub(super) fn command(gateway: &Gateway, address: &Address, export: &str) -> String {
    let Address { host, port } = address;
    let other_port = if *port == network::ports(gateway).0 { String::new() } else { format!(",port={port}") };
    match gateway.spec.protocol {
        Protocol::S3 => {
            let s3 = gateway.spec.s3.clone().unwrap_or_default();
            let scheme = if s3.no_tls { "http" } else { "https" };
            let trust = if s3.no_tls || s3.tls_secret.is_some() { "" } else { " --ca-bundle ca.crt" };
            let address = Address { host: s3.domain.unwrap_or_else(|| host.clone()), port: *port };
            format!("aws --endpoint-url {scheme}://{address}{trust} s3 ls s3://{export}")
        }
        Protocol::Nfs => {
            let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            format!("mount -t nfs -o {NFS_OPTIONS}{other_port} {host}:/{export} /mnt")
        }
        Protocol::Smb => format!("mount -t cifs -o {SMB_OPTIONS}{other_port} //{host}/{export} /mnt"),
    }
}
