//! Listening sockets that behave the same on IPv4, IPv6 and dual-stack hosts.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// The length of the accept queue. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// The address for [`listen`] that accepts both IPv4 and IPv6 connections to `port`.
pub fn all_addresses(port: u16) -> SocketAddr {
    (Ipv6Addr::UNSPECIFIED, port).into()
}

/// Binds a non-blocking listener.
///
/// `[::]` accepts IPv4 connections too, whatever `net.ipv6.bindv6only` says, and falls back to `0.0.0.0` if the kernel has no
/// IPv6. Any other address, including `0.0.0.0`, accepts only its own family.
pub fn listen(at: SocketAddr) -> io::Result<TcpListener> {
    listen_with(at, tcp_socket)
}

fn tcp_socket(family: AddressFamily) -> Result<OwnedFd, Errno> {
    rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)
}

fn listen_with(
    at: SocketAddr,
    open: impl Fn(AddressFamily) -> Result<OwnedFd, Errno>,
) -> io::Result<TcpListener> {
    let is_dual_stack = at.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let socket = match open(if at.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET }) {
        Err(Errno::AFNOSUPPORT) if is_dual_stack => {
            return listen_with((Ipv4Addr::UNSPECIFIED, at.port()).into(), open);
        }
        socket => socket?,
    };
    if is_dual_stack {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // A restarted server must not wait for its old connections to leave TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &at)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr, TcpStream};

    use rustix::io::Errno;
    use rustix::net::{AddressFamily, sockopt};

    use super::{all_addresses, listen, listen_with, tcp_socket};

    #[test]
    fn all_addresses_accepts_both_families_even_with_bindv6only() {
        let bindv6only = |family| {
            let socket = tcp_socket(family)?;
            if family == AddressFamily::INET6 {
                sockopt::set_ipv6_v6only(&socket, true)?;
            }
            Ok(socket)
        };
        let listener = listen_with(all_addresses(0), bindv6only).unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("IPv4");
        // The machine that runs this test may have no IPv6.
        if listen((Ipv6Addr::LOCALHOST, 0).into()).is_ok() {
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).expect("IPv6");
        }
    }

    #[test]
    fn without_ipv6_only_all_addresses_falls_back_to_ipv4() {
        let no_ipv6 = |family| {
            if family == AddressFamily::INET6 { Err(Errno::AFNOSUPPORT) } else { tcp_socket(family) }
        };
        let listener = listen_with(all_addresses(0), no_ipv6).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        let refused = listen_with((Ipv6Addr::LOCALHOST, 0).into(), no_ipv6).unwrap_err();
        assert_eq!(Errno::from_io_error(&refused), Some(Errno::AFNOSUPPORT));
    }

    #[test]
    fn the_ipv4_wildcard_is_not_opened_to_ipv6() {
        let listener = listen((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
        assert!(listener.local_addr().unwrap().is_ipv4());
    }
}
