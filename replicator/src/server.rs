//! Startup and shutdown.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use daemon::data_dir::{SetupState, admin_socket, socket_path};
use daemon::member::{ClusterOptions, Member};
use daemon::registration::register;
use daemon::signals::Signals;
use daemon::starting::Starting;
use daemon::startup::{self, bind_metrics, listen, must_have_role, open_data_dir};
use daemon::stdout::notify;
use daemon::{http, stats};
use identity::Role;

use crate::backups::Backups;
use crate::pages::ReplicatorPages;
use crate::port::Port;
use crate::storage::{KeySource, LocalStorage};
use crate::supervisor::Supervisor;

/// The options of the replicator process.
pub struct Options {
    /// The directory of its identity and admin socket, which is created if it does not exist.
    pub data: PathBuf,
    /// The cluster to join.
    pub cluster: ClusterOptions,
    /// The address on which other sites are served.
    pub listen: SocketAddr,
    /// The master keys of encrypted volumes.
    pub keys: Option<KeySource>,
    /// The address of `/metrics`, `/healthz` and `/readyz`.
    pub metrics: Option<SocketAddr>,
}

/// Serves until SIGINT or SIGTERM. Stopping waits for no transfer, because each of them resumes after a crash.
pub fn run(options: &Options) -> anyhow::Result<()> {
    startup::run(async {
        let (mut signals, mut backups) = (Signals::take()?, None);
        tokio::select! {
            signal = signals.next() => tracing::info!(signal, "stopping"),
            failed = serve(options, &mut backups) => failed?,
        }
        if let Some(backups) = backups {
            backups.stop().await;
        }
        Ok(())
    })
}

/// Leaves the worker of volume backups in `backups`, so that it can be stopped after this future is dropped.
async fn serve(options: &Options, backups: &mut Option<Backups>) -> anyhow::Result<()> {
    let since = Instant::now();
    if let Some(read) = &options.keys {
        process::forbid_core_dumps();
        read()?;
    }
    let member = Member::load(&options.cluster).await?;
    must_have_role(member.name(), Role::Replicator)?;
    let (listener, at) = listen(options.listen)?;
    let metrics = options.metrics.map(bind_metrics).transpose()?;
    let mut dir = open_data_dir(&options.data, member.name(), member.node())?;
    member.must_be_of(&dir)?;
    dir.update(|identity| identity.state = SetupState::Ready)?;

    let starting = Starting::announce(&dir, "waiting for the metadata service");
    let port = Port::new(&member);
    let pages = ReplicatorPages { port: Arc::clone(&port), starts: dir.identity().starts, since };
    http::serve_all(&socket_path(admin_socket(&options.data)), metrics, Arc::new(pages))?;
    member.meet().await?;
    let service = member.service();
    register(&mut dir, service.as_ref()).await?;
    let placement = member.placement().await?;
    let uplink = placement.uplink();
    let storage = LocalStorage {
        service,
        placement: placement.clone(),
        keys: options.keys.clone(),
        key_client: member.key_client(),
    };
    let site = storage.into_site(member.node(), dir.identity().starts);
    let backups = backups.insert(Backups::new(site.clone(), Arc::clone(&port), options.keys.is_some()));
    let mut supervisor = Supervisor::new(site, placement, port, listener.into_std()?);
    supervisor.check_in().await?;
    drop(starting);
    let (node, took) = (&member.name().node, since.elapsed().as_secs_f64());
    notify(&format!("ready: replicator of {node} on {at} (started in {took:.1} s)"));
    tokio::join!(supervisor.run(), backups.run(), stats::keep_reporting(&uplink, member.credentials()));
    Ok(())
}
