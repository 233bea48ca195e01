//! Startup steps that servers share: the runtime, listening sockets, the certificate's role, the data directory.

use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use identity::{Name, Role};
use tokio::net::TcpListener;

use crate::data_dir::{DataDir, Found, SetupState, inspect};
use crate::member::must_be_of_cluster;
use crate::runtime::on_workers;

/// Runs a process that serves until it is told to stop.
pub fn run(serve: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    // Before any other thread is started. A mount of the same node may wait for this process to store its pages.
    process::exempt_from_dirty_throttling();
    let runtime = on_workers()?;
    let served = runtime.block_on(serve);
    runtime.shutdown_background();
    served
}

/// Binds `--listen` and returns the actual address, because the system may choose the port. Call it in a tokio runtime.
pub fn listen(at: SocketAddr) -> anyhow::Result<(TcpListener, SocketAddr)> {
    let listener = rpc::listen(at).and_then(TcpListener::from_std);
    let listener = listener.with_context(|| format!("cannot listen on --listen {at}"))?;
    let at = listener.local_addr().context("cannot get the listening address")?;
    Ok((listener, at))
}

/// Refuses a certificate that was made for another kind of process.
pub fn must_have_role(name: &Name, role: Role) -> anyhow::Result<()> {
    anyhow::ensure!(
        name.role == role,
        "the certificate is for {name}, but this command needs one created with --role {role}"
    );
    Ok(())
}

/// Opens or creates the data directory of a cluster process.
pub fn open_data_dir(path: &Path, name: &Name, node: u64) -> anyhow::Result<DataDir> {
    let mut dir = match inspect(path)? {
        Found::Ours(_) => DataDir::open(path)?,
        Found::Blank => DataDir::create(path, node)?,
    };
    crate::private::restrict_data_dir(path);
    if dir.identity().state == SetupState::Creating {
        dir.clear_unfinished()?;
        dir.update(|identity| (identity.cluster, identity.node) = (name.cluster, node))?;
    }
    must_be_of_cluster(name, &dir)?;
    dir.update(|identity| identity.starts += 1)?;
    Ok(dir)
}

/// Binds the address of `--metrics`.
pub fn bind_metrics(at: SocketAddr) -> anyhow::Result<std::net::TcpListener> {
    rpc::listen(at).with_context(|| {
        format!("cannot listen on --metrics {at}; choose another port, or stop the process that uses it")
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::bind_metrics;

    #[test]
    fn a_taken_port_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let at = taken.local_addr().expect("its address");
        let text = format!("{:#}", bind_metrics(at).expect_err("must be refused"));
        assert!(text.contains(&format!("cannot listen on --metrics {at}; choose another port")), "{text}");
    }
}
