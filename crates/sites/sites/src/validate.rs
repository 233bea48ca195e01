//! The rules for names, addresses and settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use identity::ForeignTrust;
use one_way::Error;
use status::replication::{BANDWIDTH_LIMIT_MIN, RPO_SECONDS, ReplicationSpec, SiteSpec};
use types::ByteSize;

use crate::refused;

const NAME_MAX: usize = 63;

/// Room for the namespace and the name of a claim.
const PAIR_NAME_MAX: usize = 320;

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

/// The settings to store for a new replication.
///
/// Messages address a volume by its position, and a site fills or merges whatever is at that position. So both sites sort the
/// volumes by the names of their pairs, and their replicators compare these names first.
pub(crate) fn paired(mut spec: ReplicationSpec) -> Result<ReplicationSpec, Error> {
    let given = std::mem::take(&mut spec.pair_names);
    if spec.volumes.len() == 1 {
        return Ok(spec);
    }
    let (names, mut pairs) = (if given.is_empty() { spec.volumes.clone() } else { given }, BTreeMap::new());
    require(names.len() == spec.volumes.len(), "give one pair name for each volume, or none")?;
    for (name, volume) in names.into_iter().zip(std::mem::take(&mut spec.volumes)) {
        require(
            (1..=PAIR_NAME_MAX).contains(&name.len()),
            format!("the pair name of volume {volume} must have 1 to {PAIR_NAME_MAX} characters"),
        )?;
        let why = format!("two volumes have the pair name {name}; give each its own");
        require(pairs.insert(name, volume).is_none(), why)?;
    }
    (spec.pair_names, spec.volumes) = pairs.into_iter().unzip();
    Ok(spec)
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
    use super::{ReplicationSpec, is_address, paired};

    fn spec(volumes: &str, pair_names: &str) -> ReplicationSpec {
        let list = |text: &str| text.split_whitespace().map(String::from).collect();
        ReplicationSpec { volumes: list(volumes), pair_names: list(pair_names), ..ReplicationSpec::default() }
    }

    #[test]
    fn volumes_are_stored_in_the_order_of_their_pairs() {
        for (asked, stored) in [
            (spec("mail docs", ""), Some(spec("docs mail", "docs mail"))),
            (spec("a b", "mail docs"), Some(spec("b a", "docs mail"))),
            (spec("a", "docs"), Some(spec("a", ""))),
            (spec("a b", "docs docs"), None),
            (spec("a b", "docs"), None),
        ] {
            assert_eq!(paired(asked.clone()).ok(), stored, "{asked:?}");
        }
    }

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
