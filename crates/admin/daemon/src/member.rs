//! Cluster membership: this process's identity and its connection to the metadata service.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use clock::SystemClock;
use enroll::join::Membership;
use enroll::{Enrollment, KeyClient};
use identity::{Credentials, Name, Role};
use meta_client::{MetaService, Remote};
use remote::{Map, MetadataWire, PartitionLinks, changing_places, node_number, places};
use rpc::{Limits, Link};

use crate::data_dir::DataDir;
use crate::local_access::LocalAccess;

/// How a process finds its cluster and authenticates to it.
#[derive(Clone, Debug)]
pub enum ClusterOptions {
    /// By `--metadata` and `--certs`.
    Given {
        /// The addresses of the metadata replicas, as `HOST:PORT`.
        metadata: Vec<String>,
        /// The directory that contains this process's certificate.
        certs: PathBuf,
        /// Where the certificate comes from, on Kubernetes.
        enroll: Option<EnrollOptions>,
    },
    /// By what it stored when it joined with a token.
    Joined(Membership),
}

/// How a pod gets its certificate from the operator.
#[derive(Clone, Debug)]
pub struct EnrollOptions {
    /// The operator's address, as `HOST:PORT`.
    pub operator: String,
    /// The directory that contains the pod's token and the CAs to trust.
    pub proof: PathBuf,
}

impl EnrollOptions {
    /// Whether the operator reports the cluster as initialized. Initializing it again would reuse existing volume IDs.
    pub fn has_begun(&self) -> bool {
        self.proof.join("begun").exists()
    }
}

/// A process of a cluster that is not its metadata service.
pub struct Member {
    who: Arc<Credentials>,
    metadata: Arc<Link>,
    partitions: Arc<PartitionLinks>,
    /// The address of the operator that has signed its certificate, for the name that Kubernetes has for this node.
    operator: Option<String>,
    /// It has joined with a token.
    has_joined: bool,
}

impl Member {
    /// Loads the certificate and starts connecting to the metadata service. Requires a tokio runtime.
    #[border::boxed]
    pub async fn load(options: &ClusterOptions) -> anyhow::Result<Member> {
        let (who, replicas) = match options {
            ClusterOptions::Given { metadata, certs, enroll } => {
                (credentials(enroll.as_ref(), certs).await?, places(metadata.clone()))
            }
            ClusterOptions::Joined(membership) => {
                let name = membership.name()?.context("this process has not joined a cluster")?;
                membership.ready(&name).await.context("cannot renew the certificate")?;
                let who = credentials(None, membership.certs()).await?;
                let (tell, addresses) = tokio::sync::watch::channel(membership.addresses()?);
                tokio::spawn(membership.clone().keep(Arc::clone(&who), Vec::new(), tell));
                (who, changing_places(addresses))
            }
        };
        let operator = match options {
            ClusterOptions::Given { enroll: Some(enroll), .. } => Some(enroll.operator.clone()),
            _ => None,
        };
        let has_joined = matches!(options, ClusterOptions::Joined(_));
        let partitions = PartitionLinks::new(replicas.clone(), Arc::clone(&who));
        let metadata = Link::among(replicas, Role::Metadata, Arc::clone(&who), Limits::default());
        Ok(Member { who, metadata, partitions, operator, has_joined })
    }

    /// The same for a gateway beside the standalone `holdfast up` that serves `data`.
    pub fn beside(data: &Path, node: &str) -> anyhow::Result<Member> {
        let access = LocalAccess::of(data);
        let addresses = access.addresses()?;
        let who = access.credentials(Role::Client, node).context("cannot issue the gateway's certificate")?;
        let partitions = PartitionLinks::new(addresses.clone(), Arc::clone(&who));
        let metadata = Link::among(addresses, Role::Metadata, Arc::clone(&who), Limits::default());
        Ok(Member { who, metadata, partitions, operator: None, has_joined: false })
    }

    /// The identity in its certificate.
    pub fn name(&self) -> &Name {
        self.who.name()
    }

    /// The number of this node in the cluster.
    pub fn node(&self) -> u64 {
        node_number(self.name())
    }

    /// The certificate.
    pub fn credentials(&self) -> &Arc<Credentials> {
        &self.who
    }

    /// The source of the volume keys that a KMS wraps, on Kubernetes.
    pub fn key_client(&self) -> Option<KeyClient> {
        self.operator.clone().map(|operator| KeyClient { operator, who: Arc::clone(&self.who) })
    }

    /// The connection to the metadata service.
    pub fn metadata(&self) -> &Arc<Link> {
        &self.metadata
    }

    /// Whether this node created the data directory under an earlier name. Only a certificate from the operator can
    /// distinguish that from a wrong directory.
    pub fn is_renamed(&self, dir: &DataDir) -> bool {
        let identity = dir.identity();
        self.operator.is_some() && identity.cluster == self.name().cluster && identity.node != self.node()
    }

    /// Refuses a data directory of another cluster or node.
    pub fn must_be_of(&self, dir: &DataDir) -> anyhow::Result<()> {
        let (name, identity) = (self.name(), dir.identity());
        must_be_of_cluster(name, dir)?;
        ensure!(
            identity.node == self.node(),
            "{} was created by another node, not by {}; set --data to a directory of this node",
            dir.path().display(),
            name.node
        );
        Ok(())
    }

    /// Waits for a connection to the metadata service. Fails if either side rejects the other's certificate.
    #[border::boxed]
    pub async fn meet(&self) -> anyhow::Result<()> {
        let met = self.metadata.meet().await;
        let hint = if self.has_joined {
            "; if it has missed a rotation of the CA, add --join with a new token"
        } else {
            ""
        };
        met.map_err(|why| anyhow!("cannot connect to the metadata service as {}: {why}{hint}", self.name()))
    }

    /// The metadata service. Calls wait while it is unavailable.
    pub fn service(&self) -> Arc<dyn MetaService> {
        let wire = Arc::new(MetadataWire(Arc::clone(&self.metadata), Arc::clone(&self.partitions)));
        Arc::new(Remote::new(wire, Arc::new(SystemClock::new())))
    }

    /// The disks of the cluster, once the metadata service has told of them.
    #[border::boxed]
    pub async fn placement(&self) -> anyhow::Result<Arc<Map>> {
        let map = Map::follow(Arc::clone(&self.metadata), Arc::clone(&self.who), Limits::default()).await;
        map.context("cannot get the disk map from the metadata service")
    }
}

/// Loads the certificate in `certs`, and starts the task that warns before it expires. With `enroll`, waits for a
/// certificate from the operator first, and keeps renewing it.
#[border::boxed]
pub async fn credentials(enroll: Option<&EnrollOptions>, certs: &Path) -> anyhow::Result<Arc<Credentials>> {
    let enrollment = enroll.map(|EnrollOptions { operator, proof }| Enrollment {
        operator: operator.clone(),
        proof: proof.clone(),
        certs: certs.to_owned(),
    });
    if let Some(enrollment) = &enrollment {
        enrollment.ready().await;
    }
    let who = Credentials::load(certs)
        .with_context(|| format!("cannot load the certificate from {}", certs.display()))?;
    if let Some(enrollment) = enrollment {
        who.note_renewal(None);
        tokio::spawn(enrollment.keep(Arc::clone(&who)));
    }
    tokio::spawn(enroll::monitor(Arc::clone(&who)));
    Ok(who)
}

/// Refuses a data directory of another cluster.
pub fn must_be_of_cluster(name: &Name, dir: &DataDir) -> anyhow::Result<()> {
    let cluster = dir.identity().cluster;
    ensure!(
        cluster == name.cluster,
        "{} belongs to cluster {cluster}, but the certificate is for cluster {}; use a certificate for \
         the directory's cluster (`holdfast cert create-ca --cluster {cluster}` creates a CA for it)",
        dir.path().display(),
        name.cluster
    );
    Ok(())
}
