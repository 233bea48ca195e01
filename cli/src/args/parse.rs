//! Value parsers that several commands share.

use std::net::SocketAddr;

pub(super) fn copies(text: &str) -> Result<u8, String> {
    types::copies(text).ok_or("expected replica:1 to replica:8".to_string())
}

pub(super) fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| "expected an IP address and port, for example 127.0.0.1:7490".to_string())
}

pub(super) fn host_and_port(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_string()),
        _ => Err("expected a host and port, for example 10.0.0.1:7400".to_string()),
    }
}

pub(super) fn hosts_and_ports(text: &str) -> Result<String, String> {
    text.split(',').try_for_each(|one| host_and_port(one).map(drop)).map(|()| text.to_string())
}
