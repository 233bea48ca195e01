//! The connections' part of the status document, and the setting that turns RDMA off.

use std::ffi::OsStr;

use anyhow::bail;
use rpc::{LinkState, Traffic, Transport, Transports};
use status::Report;
use status::network::{LinkReport, LinkTransport, NetworkReport, TransportReport};

/// Applies `HOLDFAST_RDMA`. Call it before the process opens a connection.
pub fn configure() -> anyhow::Result<()> {
    if !allows_rdma(&std::env::var_os("HOLDFAST_RDMA").unwrap_or_default())? {
        rpc::disable_rdma();
    }
    Ok(())
}

fn allows_rdma(setting: &OsStr) -> anyhow::Result<bool> {
    match setting.to_str() {
        Some("" | "auto") => Ok(true),
        Some("off") => Ok(false),
        _ => bail!("invalid HOLDFAST_RDMA '{}'; set it to auto or off", setting.display()),
    }
}

/// Adds the connections of this process to its report, if it is part of a cluster.
pub(crate) fn with_network(report: Report) -> Report {
    let network = report.certificate.is_some().then(|| describe(rpc::transports()));
    Report { network, ..report }
}

fn describe(Transports { links, accepted, traffic, fallbacks, locked_bytes }: Transports) -> NetworkReport {
    let [tcp, rdma] = Transport::ALL.map(|transport| {
        let Traffic { sent, received } = traffic[transport as usize];
        TransportReport { accepted: accepted[transport as usize], sent_bytes: sent, received_bytes: received }
    });
    let mut links: Vec<_> = links.into_iter().map(link).collect();
    links.sort_by(|a, b| (&a.role, a.peer()).cmp(&(&b.role, b.peer())));
    NetworkReport { links, tcp, rdma, rdma_fallbacks: fallbacks, rdma_locked_bytes: locked_bytes }
}

fn link(LinkState { role, node, address, transport, fallback, traffic }: LinkState) -> LinkReport {
    let [tcp_bytes, rdma_bytes] = traffic.map(|Traffic { sent, received }| sent + received);
    LinkReport {
        role: role.to_string(),
        node,
        address: address.map(|address| address.to_string()),
        transport: match transport {
            Some(Transport::Tcp) => LinkTransport::Tcp,
            Some(Transport::Rdma) => LinkTransport::Rdma,
            None => LinkTransport::None,
        },
        reason: fallback.as_ref().map(|fallback| fallback.reason.as_str().to_owned()),
        why: fallback.map(|fallback| fallback.why),
        tcp_bytes,
        rdma_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::allows_rdma;

    #[test]
    fn the_setting_is_auto_or_off() {
        let read = |text: &str| allows_rdma(text.as_ref()).ok();
        assert_eq!(["", "auto", "off", "0"].map(read), [Some(true), Some(true), Some(false), None]);
    }
}
