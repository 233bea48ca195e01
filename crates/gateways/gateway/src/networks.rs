//! The addresses from which clients may connect.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

/// A network in CIDR notation, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(pub IpNet);

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Network, String> {
        let parsed =
            text.parse().or_else(|_| text.parse().map(|address: IpAddr| address.to_canonical().into()));
        parsed.map(Network).map_err(|_| "expected an IP address or a network such as 10.0.0.0/24".to_owned())
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A list of allowed networks. An empty one allows nobody.
#[derive(Clone, Debug, Default)]
pub struct Networks(pub Vec<Network>);

impl Networks {
    /// Whether a peer is allowed. An IPv4 peer of an IPv6 socket counts as IPv4.
    pub fn contains(&self, peer: IpAddr) -> bool {
        self.0.iter().any(|network| network.0.contains(&peer.to_canonical()))
    }
}
