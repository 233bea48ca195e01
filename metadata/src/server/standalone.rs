//! Serves the metadata and the disks of a standalone `holdfast up --shared` to gateways on the same machine.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use daemon::data_dir::DataDir;
use daemon::local_access::LocalAccess;
use daemon::startup::listen;
use extents::Placement;
use identity::Role;
use meta_client::MetaService;
use remote::{AgentServer, MetadataServer, Nodes};
use rpc::Limits;
use store::{DiskId, FragmentStore};
use tokio::task::JoinSet;

use crate::backend::Backend;
use crate::server::handlers::{LeaderServices, RpcHandlers, VolumeHandler};
use crate::{Fencing, MetaRpcService};

/// The node name in the certificates of both servers.
const NODE: &str = "localhost";

/// The two servers, on loopback ports that the system chooses. Dropping this stops them.
pub struct GatewayServers {
    /// The metadata service. The local mounts must use it too, so that a dead gateway does not keep its locks.
    pub service: Arc<dyn MetaService>,
    /// The gateways that were heard.
    pub nodes: Arc<Nodes>,
    _tasks: JoinSet<()>,
}

impl GatewayServers {
    /// Starts them. `service` must include the lease server.
    pub fn start(
        dir: &DataDir,
        backend: &Backend,
        service: Arc<dyn MetaService>,
        disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
        clock: Arc<dyn Clock>,
    ) -> anyhow::Result<GatewayServers> {
        let (access, mut tasks) = (LocalAccess::of(dir.path()), JoinSet::new());
        access.prepare(dir.identity().cluster)?;
        let (metadata, agent) =
            (access.credentials(Role::Metadata, NODE)?, access.credentials(Role::Agent, NODE)?);
        let nodes = Nodes::start(Arc::clone(&backend.driver), Arc::clone(&metadata), Limits::default())?;

        let disks = AgentServer::new(disks, Arc::clone(&agent), Limits::default(), drop);
        if let Some((_, mover)) = backend.driver.movers().into_iter().flatten().next() {
            disks.set_mover(mover);
        }
        let (listener, at) = listen((Ipv4Addr::LOCALHOST, 0).into())?;
        nodes.publish_own_disks(at, Arc::clone(&disks));
        tasks.spawn(rpc::serve(listener, agent, Limits::default().for_disks(), disks));

        // All mounts are this process's own, so none is ever silent.
        let fencing = Fencing::new(service, |_| Duration::ZERO);
        let volume_handler = Arc::new(VolumeHandler::new(metadata.name()));
        volume_handler.serve(Some(LeaderServices {
            service: fencing.clone(),
            driver: Arc::clone(&backend.driver),
            fencing: fencing.clone(),
        }));
        let (store, watched) = (Arc::clone(&backend.service), Arc::clone(&fencing));
        let served = MetaRpcService::new(fencing.clone(), move || store.out_of_room());
        let (forwarded, pages, refusals) = Default::default();
        let sites =
            sites::Registry::new(fencing.clone(), backend.driver.clone(), metadata.clone(), clock.clone());
        let answers = Arc::new(RpcHandlers {
            served,
            monitor: backend.monitor(),
            sites,
            volume_backups: None,
            forwarded,
            volume_handler,
            pages,
            refusals,
        });
        let (listener, at) = listen((Ipv4Addr::LOCALHOST, 0).into())?;
        tasks.spawn(rpc::serve(
            listener,
            metadata,
            Limits::default(),
            MetadataServer::new(answers, Arc::clone(&nodes)),
        ));
        tasks.spawn(async move { watched.watch(clock, Default::default).await });
        access.publish(at)?;
        Ok(GatewayServers { service: fencing, nodes, _tasks: tasks })
    }
}
