//! The rules for names, addresses and settings.

use std::net::SocketAddr;

use identity::ForeignTrust;
use one_way::Error;
use status::replication::{BANDWIDTH_LIMIT_MIN, RPO_SECONDS, ReplicationSpec, SiteSpec};
use types::ByteSize;

use crate::refused;

const NAME_MAX: usize = 63;

/// Room for more than ten CAs.
const BUNDLE_BYTES_MAX: usize = 8 << 10;

/// With these limits, a replicator's assignment fits one message.
pub(crate) const SITES_MAX: usize = 64;
pub(crate) const REPLICATED_VOLUMES_MAX: usize = 4096;

/// Fails with `why` unless `holds`.
pub(crate) fn require(holds: bool, why: impl ToString) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(refused(why)) }
}

pub(crate) fn site(SiteSpec { name, identity, bandwidth_limit }: &SiteSpec) -> Result<(), Error> {
    check_name(name)?;
    require(
        is_address(&identity.address),
        format!("invalid address {:?}: expected HOST:PORT", identity.address),
    )?;
    require(
        bandwidth_limit.is_none_or(|limit| limit >= BANDWIDTH_LIMIT_MIN),
        format!("the bandwidth limit must be at least {} per second", ByteSize(BANDWIDTH_LIMIT_MIN)),
    )?;
    require(
        identity.ca_bundle.len() <= BUNDLE_BYTES_MAX,
        "the CA bundle is too large; remove the CAs that are no longer used",
    )?;
    ForeignTrust::new([(identity.cluster, identity.ca_bundle.as_str())]).map(drop).map_err(refused)
}

pub(crate) fn replication(
    ReplicationSpec { name, volumes, rpo_seconds, .. }: &ReplicationSpec,
) -> Result<(), Error> {
    check_name(name)?;
    require(!volumes.is_empty(), "a replication needs at least one volume")?;
    let mut seen = std::collections::BTreeSet::new();
    volumes
        .iter()
        .try_for_each(|volume| require(seen.insert(volume), format!("volume {volume} is listed twice")))?;
    require(
        RPO_SECONDS.contains(rpo_seconds),
        "the recovery point objective must be from 30 seconds to 7 days",
    )
}

fn check_name(name: &str) -> Result<(), Error> {
    require(
        name.len() <= NAME_MAX && !name.contains('.') && identity::check_node(name).is_ok(),
        format!("invalid name {name:?}: expected up to {NAME_MAX} lowercase letters, digits and hyphens"),
    )
}

fn is_address(text: &str) -> bool {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return !address.ip().is_unspecified() && address.port() != 0;
    }
    text.rsplit_once(':').is_some_and(|(host, port)| {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        identity::check_node(&host).is_ok() && port.parse().is_ok_and(|port: u16| port != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::is_address;

    #[test]
    fn an_address_must_be_one_that_can_be_dialed() {
        for good in ["10.0.0.2:7402", "[fd00::2]:7402", "West.example.:443"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["", "west", "west:0", "west:70000", "0.0.0.0:7402", "fd00::2", "https://west:1", "a\nb:1"]
        {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
