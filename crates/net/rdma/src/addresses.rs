//! The IP addresses of this machine, and socket addresses in C.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ptr;

use libc::{sockaddr, sockaddr_in, sockaddr_in6};

use crate::sys::check;

/// The addresses of the interfaces that are up, IPv4 first. Other machines cannot use loopback and link-local addresses,
/// so those are left out.
pub fn of_this_machine() -> io::Result<Vec<IpAddr>> {
    let mut list = ptr::null_mut();
    // SAFETY: `list` is a valid place for the result.
    check("list the network interfaces", unsafe { libc::getifaddrs(&raw mut list) })?;
    let (mut found, mut next) = (Vec::new(), list);
    // SAFETY: each `ifa_next` is null or an entry of the list, which is freed only below.
    while let Some(entry) = unsafe { next.as_ref() } {
        if entry.ifa_flags & libc::IFF_RUNNING as u32 != 0 && !entry.ifa_addr.is_null() {
            // SAFETY: `ifa_addr` points to an address of the family that it names.
            found.extend(unsafe { from_c(entry.ifa_addr) }.map(|address| address.ip()));
        }
        next = entry.ifa_next;
    }
    // SAFETY: the list came from getifaddrs, and no reference to it is left.
    unsafe { libc::freeifaddrs(list) };
    found.retain(|ip| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    });
    found.sort();
    found.dedup();
    Ok(found)
}

/// Reads an IPv4 or IPv6 socket address.
///
/// # Safety
/// `address` points to a socket address of the family that it names.
pub unsafe fn from_c(address: *const sockaddr) -> Option<SocketAddr> {
    // SAFETY: every socket address starts with its family, and by the caller's promise the rest has that family's type.
    unsafe {
        match i32::from((*address).sa_family) {
            libc::AF_INET => {
                let v4 = address.cast::<sockaddr_in>().read_unaligned();
                Some((Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr)), u16::from_be(v4.sin_port)).into())
            }
            libc::AF_INET6 => {
                let v6 = address.cast::<sockaddr_in6>().read_unaligned();
                Some((Ipv6Addr::from(v6.sin6_addr.s6_addr), u16::from_be(v6.sin6_port)).into())
            }
            _ => None,
        }
    }
}
