//! The filesystems that the workloads compare. Each is mounted only for its turn, and starts that turn with empty caches.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;

use super::cluster::{Cluster, Setup};
use super::{Run, files, usage};
use crate::bench::shared::juicefs::JuiceFs;
use crate::harness::net::{Link, Proxy};
use crate::harness::s3::{BUCKET, S3};

/// The names of the subjects besides Holdfast's binaries.
pub const JUICEFS: &str = "JuiceFS";
pub const PLAIN: &str = "plain";

/// A filesystem.
pub enum Subject {
    Holdfast(Box<Cluster>),
    JuiceFs(Box<Peer>),
    Plain(PathBuf),
}

/// JuiceFS with one mount.
pub struct Peer {
    juicefs: JuiceFs,
    /// The directory with its data.
    pub objects: PathBuf,
    /// With delay: the proxy of Redis, and the S3 server with its proxy.
    remote: Option<(Proxy, S3, Proxy)>,
}

/// What a mounted subject has used so far.
#[derive(Clone, Copy)]
pub struct Usage {
    /// The bytes that the client received and sent, or that the disk read and wrote for a plain directory.
    pub received: f64,
    pub sent: f64,
    /// The bytes that the disk read.
    pub disk_read: f64,
    /// The processor time of the client and the agent. NaN for a plain directory.
    pub seconds: f64,
}

impl Peer {
    fn start(run: &Run<'_>, program: &Path, link: Option<&Arc<Link>>) -> anyhow::Result<Peer> {
        let dir = run.home(JUICEFS);
        let Some(link) = link else {
            let juicefs = JuiceFs::format(&dir, program, None)?;
            return Ok(Peer { juicefs, objects: dir.join("objects"), remote: None });
        };
        // Local files cannot be delayed.
        let objects = run.home("s3");
        let s3 = S3::start(&objects, false)?;
        let bucket = Proxy::start(link, s3.address())?;
        let juicefs = JuiceFs::format(&dir, program, Some(&format!("http://{}/{BUCKET}", bucket.address)))?;
        let redis = Proxy::start(link, juicefs.redis)?;
        Ok(Peer { juicefs, objects, remote: Some((redis, s3, bucket)) })
    }

    /// A counter of the object store, from the mount's statistics. It is absent until its first use.
    fn object_bytes(&self, method: &str) -> anyhow::Result<f64> {
        let stats = fs::read_to_string(self.juicefs.mounts()[0].join(".stats")).context("read .stats")?;
        let name = format!("juicefs_object_request_data_bytes_{method}");
        let samples = stats.lines().filter(|line| line.starts_with(&name));
        Ok(samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }
}

impl Subject {
    /// Starts all subjects, with this build first. All but the plain directory use the link, if there is one.
    pub fn all(run: &Run<'_>, link: Option<&Arc<Link>>) -> anyhow::Result<Vec<(&'static str, Subject)>> {
        let clusters = Cluster::of_each_binary(run, &Setup { link: link.cloned(), ..Setup::default() })?;
        let mut subjects: Vec<_> = clusters
            .into_iter()
            .map(|(name, cluster)| (name, Subject::Holdfast(Box::new(cluster))))
            .collect();
        if let Some(program) = run.juicefs {
            subjects.push((JUICEFS, Subject::JuiceFs(Box::new(Peer::start(run, program, link)?))));
        }
        fs::create_dir(run.home(PLAIN))?;
        subjects.push((PLAIN, Subject::Plain(run.home(PLAIN))));
        Ok(subjects)
    }

    /// Works on a new mount without a disk cache, with none of the subject's data in the page cache. Agents use `O_DIRECT`.
    pub fn mounted<T>(
        &mut self,
        work: impl FnOnce(&Subject, &Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.mounted_with(&[], &["--cache-size=0"], work)
    }

    /// The same with these flags for a mount of Holdfast, and those for one of JuiceFS.
    pub fn mounted_with<T>(
        &mut self,
        holdfast_flags: &[String],
        juicefs_flags: &[&str],
        work: impl FnOnce(&Subject, &Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mount = match self {
            Subject::Holdfast(cluster) => cluster.mount_with(holdfast_flags)?,
            Subject::JuiceFs(peer) => {
                files::evict(&peer.objects)?;
                let redis = peer.remote.as_ref().map_or(peer.juicefs.redis, |(proxy, ..)| proxy.address);
                peer.juicefs.mount(0, redis, &[juicefs_flags, &["--backup-meta=0"]].concat())?
            }
            Subject::Plain(dir) => files::evict(dir).map(|()| dir.clone())?,
        };
        let result = work(self, &mount)?;
        match self {
            Subject::Holdfast(cluster) => cluster.unmount()?,
            Subject::JuiceFs(peer) => {
                peer.juicefs.unmount();
                // It does not sync its objects, and the kernel would write them during another subject's turn.
                files::evict(&peer.objects)?;
            }
            Subject::Plain(_) => {}
        }
        Ok(result)
    }

    /// Reads the counters.
    pub fn usage(&self) -> anyhow::Result<Usage> {
        // This process reads the plain directory, and runs the S3 server.
        let own = [std::process::id()];
        let own_reads = usage::disk_read_bytes(&own)? as f64;
        let (pids, received, sent) = match self {
            Subject::Holdfast(cluster) => (
                cluster.data_pids(),
                cluster.client_metric("holdfast_rpc_received_bytes_total")?,
                cluster.client_metric("holdfast_rpc_sent_bytes_total")?,
            ),
            Subject::JuiceFs(peer) => (
                usage::family(peer.juicefs.last_pid()?),
                peer.object_bytes("GET")?,
                peer.object_bytes("PUT")?,
            ),
            Subject::Plain(_) => (Vec::new(), own_reads, usage::disk_written_bytes(&own)? as f64),
        };
        let seconds = if pids.is_empty() { f64::NAN } else { usage::processor_seconds(&pids)? };
        Ok(Usage { received, sent, disk_read: own_reads + usage::disk_read_bytes(&pids)? as f64, seconds })
    }
}
