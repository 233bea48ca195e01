//! Value parsers that several commands share.

use std::net::{Ipv6Addr, SocketAddr};

use types::spelling;

/// Parses `replica:N`.
pub fn copies(text: &str) -> Result<u8, String> {
    types::copies(text).ok_or("expected replica:1 to replica:8".to_string())
}

/// A parser for 1 to `max` days.
pub fn days_up_to(max: u16) -> impl Fn(&str) -> Result<u16, String> + Clone {
    move |text| {
        up_to(max, spelling::days(text))
            .ok_or_else(|| format!("expected 1 to {max} whole days, for example 14, 2w or 1mo"))
    }
}

/// Parses how long a backup is protected.
pub(super) fn protected_days(text: &str) -> anyhow::Result<u16> {
    let days = spelling::days(text).and_then(|days| u16::try_from(days).ok()).filter(|days| *days <= 3_650);
    days.ok_or_else(|| anyhow::anyhow!("expected 0 to 3650 whole days, for example 14, 2w or 1mo"))
}

/// A parser for 1 to `max` minutes.
pub(super) fn minutes_up_to(max: u16) -> impl Fn(&str) -> Result<u16, String> + Clone {
    move |text| {
        up_to(max, spelling::minutes(text))
            .ok_or_else(|| format!("expected 1 to {max} whole minutes, for example 120, 120min or 2h"))
    }
}

fn up_to(max: u16, number: Option<u64>) -> Option<u16> {
    u16::try_from(number?).ok().filter(|number| (1..=max).contains(number))
}

/// Parses an IP address with a port.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    text.trim()
        .parse()
        .map_err(|_| "expected an IP address and port, for example 127.0.0.1:7490 or [::1]:7490".to_string())
}

/// Parses a network in CIDR notation.
pub fn network(text: &str) -> anyhow::Result<ipnet::IpNet> {
    let network = text.trim().parse::<ipnet::IpNet>().ok().filter(|network| network.prefix_len() > 0);
    let network = network.map(|network| network.trunc());
    network.ok_or_else(|| anyhow::anyhow!("expected a network, for example 192.168.50.0/24 or fd00:50::/64"))
}

/// The value of an agent's `--advertise`.
#[derive(Clone, Copy, Debug)]
pub struct Advertised {
    at: SocketAddr,
    /// An IPv6 address without brackets, as Kubernetes expands `$(POD_IP):7401`.
    lacks_brackets: bool,
}

impl Advertised {
    /// The address. Without brackets, the last group could also be part of an address whose port was forgotten, so it counts as
    /// the port only if it is that of `--listen`.
    pub fn address(self, listen: SocketAddr) -> anyhow::Result<SocketAddr> {
        anyhow::ensure!(
            !self.lacks_brackets || self.at.port() == listen.port(),
            "--advertise is ambiguous; put the IPv6 address in brackets and add the port, as in [fd00::2]:7401"
        );
        Ok(self.at)
    }
}

/// Parses `--advertise`.
pub fn advertised(text: &str) -> Result<Advertised, String> {
    let without_brackets = || {
        let (ip, port) = text.rsplit_once(':')?;
        let at = SocketAddr::from((ip.parse::<Ipv6Addr>().ok()?, port.parse().ok()?));
        Some(Advertised { at, lacks_brackets: true })
    };
    address(text)
        .map(|at| Advertised { at, lacks_brackets: false })
        .or_else(|why| without_brackets().ok_or(why))
}

/// An advertised address whose port may differ from that of `--listen`, as a NodePort does.
pub fn forwarded(text: &str) -> Result<SocketAddr, String> {
    advertised(text).map(|advertised| advertised.at)
}

/// Checks a name or an address with a port.
pub fn host_and_port(text: &str) -> Result<String, String> {
    let text = text.trim();
    // The resolver also takes an IPv6 address without brackets, and a zone such as `%eth0`.
    let is_host = |host: &str| match host.contains([':', '[', ']']) {
        true => {
            text.parse::<SocketAddr>().is_ok()
                || host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok())
        }
        false => !host.is_empty(),
    };
    match text.rsplit_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok() => Ok(text.to_string()),
        _ => Err("expected a host and port, for example 10.0.0.1:7400 or [fd00::1]:7400".to_string()),
    }
}

/// One address, or the last of a set and the first of the next.
pub(super) fn servers_around_slash(text: &str) -> anyhow::Result<String> {
    let addresses = text.split('/').map(host_and_port).collect::<Result<Vec<_>, _>>();
    Ok(addresses.map_err(anyhow::Error::msg)?.join("/"))
}

pub(super) fn hosts_and_ports(text: &str) -> Result<String, String> {
    Ok(text.split(',').map(host_and_port).collect::<Result<Vec<_>, _>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::{advertised, host_and_port};

    #[test]
    fn an_ipv6_host_needs_a_port() {
        for good in ["a:1", "10.0.0.1:7400", "[fd00::1]:7400", "fd00::1:7400", "fe80::1%eth0:7400"] {
            assert_eq!(host_and_port(good).as_deref(), Ok(good));
        }
        for bad in ["fd00::1", "::1", "[fd00::1]", "[fd00::1:7400", "[a]:7400", ":7400"] {
            assert!(host_and_port(bad).is_err_and(|why| why.contains("[fd00::1]:7400")), "{bad}");
        }
    }

    #[test]
    fn an_advertised_address_may_lack_brackets_only_with_the_listening_port() {
        let listen = "0.0.0.0:7401".parse().expect("an address");
        let read = |text| Some(advertised(text).ok()?.address(listen).ok()?.to_string());
        assert_eq!(read("fd00:10:244::5:7401").as_deref(), Some("[fd00:10:244::5]:7401"));
        assert_eq!(read("1:2:3:4:5:6:7:8:7401").as_deref(), Some("[1:2:3:4:5:6:7:8]:7401"));
        for same in ["[fd00::5]:9", "10.0.0.5:9"] {
            assert_eq!(read(same).as_deref(), Some(same));
        }
        for without_port in ["fd00::5", "fd00::5:10", "10.0.0.5"] {
            assert_eq!(read(without_port), None, "{without_port}");
        }
    }
}
