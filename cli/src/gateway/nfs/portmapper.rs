//! Makes an NFS gateway's port known to clients: with its own portmapper, or through the machine's `rpcbind`.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use nfs::Exports;
use onc_rpc::portmap::{self, RPCBIND_SOCKET, Registration, Table};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::net::{TcpListener, UdpSocket};

use crate::args::NfsArgs;
use crate::gateway::Stop;

/// How often the entries are added again, because `rpcbind` may have restarted without them.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(30);

/// Takes the place of `--portmapper`. The operator uses it, because release 0.2 ignores a variable but refuses a flag.
const VARIABLE: &str = "HOLDFAST_PORTMAPPER";

/// The address that the user has asked for. Either flag overrides the variable.
fn requested(args: &NfsArgs) -> anyhow::Result<Option<SocketAddr>> {
    let setting = std::env::var_os(VARIABLE).unwrap_or_default();
    if args.portmapper.is_some() || args.no_portmapper || setting.is_empty() {
        return Ok(args.portmapper);
    }
    let at = setting.to_string_lossy().parse::<SocketAddr>();
    at.map(Some).with_context(|| {
        format!("invalid {VARIABLE} '{}'; set it to an address and a port", setting.display())
    })
}

/// Fails if the address of `--portmapper` cannot be used.
pub(super) fn check(args: &NfsArgs) -> anyhow::Result<()> {
    requested(args)?.map_or(Ok(()), |at| bind(at).map(drop).with_context(|| cannot_listen(at)))
}

/// Returns the task that runs until `stop` resolves. Without `--portmapper`, the gateway serves even if this fails.
pub(super) async fn start(
    args: &NfsArgs,
    table: Table,
    exports: Arc<Exports>,
    stop: Stop,
) -> anyhow::Result<BoxFuture<'static, ()>> {
    // A portmapper has room for one NFS server, so gateways on other ports leave it to the one on the standard port.
    let is_default = !args.no_portmapper && table.server.port() == nfs::PORT;
    let default = is_default.then(|| SocketAddr::new(table.server.ip(), portmap::PORT));
    let requested = requested(args)?;
    let Some(at) = requested.or(default) else { return Ok(async {}.boxed()) };
    match bind(at) {
        Ok(sockets) => Ok(portmap::serve(table, exports, adopt(sockets)?, stop).boxed()),
        Err(error) if requested.is_some() => Err(error).with_context(|| cannot_listen(at)),
        Err(error) => {
            let registration = Registration { socket: RPCBIND_SOCKET.into(), table };
            let mut registrar = Registrar::new(registration, at, error.kind());
            registrar.register().await;
            Ok(registrar.maintain(exports, stop).boxed())
        }
    }
}

fn cannot_listen(at: SocketAddr) -> String {
    format!("cannot listen on {at}; choose another address with --portmapper")
}

/// Binds the same address for TCP and UDP.
fn bind(at: SocketAddr) -> io::Result<(std::net::TcpListener, std::net::UdpSocket)> {
    let listener = rpc::listen(at)?;
    let at = listener.local_addr()?;
    let family = if at.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::DGRAM, flags, None)?;
    if at.is_ipv6() && at.ip().is_unspecified() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &at)?;
    Ok((listener, socket.into()))
}

/// Hands the sockets to the runtime, for the gateway's own portmapper.
fn adopt(
    (listener, socket): (std::net::TcpListener, std::net::UdpSocket),
) -> io::Result<(TcpListener, UdpSocket)> {
    tracing::info!(address = %listener.local_addr()?, "serving the portmapper");
    Ok((TcpListener::from_std(listener)?, UdpSocket::from_std(socket)?))
}

/// Keeps the gateway in the table of `rpcbind`. If another program had the port, takes it when it becomes free.
struct Registrar {
    registration: Registration,
    /// The address on which the gateway cannot listen itself, and why.
    at: SocketAddr,
    cause: ErrorKind,
    /// The problem of the last attempt, once there was an attempt. Only changes are logged.
    last: Option<Option<String>>,
    /// Whether `rpcbind` has ever answered. The port is then left free while `rpcbind` restarts.
    has_rpcbind: bool,
}

impl Registrar {
    fn new(registration: Registration, at: SocketAddr, cause: ErrorKind) -> Registrar {
        Registrar { registration, at, cause, last: None, has_rpcbind: false }
    }

    fn take_port(&self) -> Option<(TcpListener, UdpSocket)> {
        if self.has_rpcbind { None } else { bind(self.at).and_then(adopt).ok() }
    }

    async fn maintain(mut self, exports: Arc<Exports>, mut stop: Stop) {
        while tokio::time::timeout(REGISTRATION_INTERVAL, &mut stop).await.is_err() {
            self.register().await;
            if let Some(sockets) = self.take_port() {
                return portmap::serve(self.registration.table, exports, sockets, stop).await;
            }
        }
        if let Err(error) = self.registration.remove().await {
            tracing::debug!(%error, "cannot remove the entries from rpcbind");
        }
    }

    async fn register(&mut self) {
        let added = self.registration.add().await;
        self.has_rpcbind |= added.is_ok();
        let problem = match added {
            // A machine that is an NFS client has a lock manager of its own, which also refuses locks.
            Ok(taken) => taken.iter().find(|program| **program != nfs::v3::LOCK_MANAGER).map(|program| {
                format!("rpcbind lists another server for program {program}; stop that server")
            }),
            Err(error) => Some(format!("cannot listen on {} ({}), and {error}", self.at, self.cause)),
        };
        if self.last.as_ref() != Some(&problem) {
            match &problem {
                None => tracing::info!("registered with rpcbind"),
                Some(problem) => tracing::warn!(
                    "NFS 3 clients must be given the ports, because there is no portmapper for this gateway: {problem}"
                ),
            }
        }
        self.last = Some(problem);
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, ErrorKind, Registrar, Registration, Table, bind};

    #[tokio::test]
    async fn a_port_that_becomes_free_is_taken_unless_rpcbind_had_it() {
        // No other test binds this address.
        let other = bind("127.0.111.1:0".parse().unwrap()).unwrap();
        let at = other.0.local_addr().unwrap();
        let table = Table { server: at, programs: Vec::new() };
        let registration = Registration { socket: "/nonexistent".into(), table };
        let mut registrar = Registrar::new(registration, at, ErrorKind::AddrInUse);
        registrar.register().await;
        assert!(registrar.take_port().is_none());
        drop(other);
        // A child process of another test has the sockets until it has called exec.
        let is_taken = || {
            std::thread::sleep(Duration::from_millis(1));
            registrar.take_port().is_some()
        };
        assert!(std::iter::repeat_with(is_taken).take(10_000).any(|is_taken| is_taken));
        registrar.has_rpcbind = true;
        assert!(registrar.take_port().is_none());
    }
}
