//! Where a gateway's volumes are: in a cluster, or in a `holdfast up` on this machine.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use daemon::member::{ClusterOptions, Member};
use identity::{GATEWAY_SUFFIX, Role};

use super::Protocol;
use crate::args::{CommonGatewayArgs, JoinArgs};
use crate::join;
use crate::serve::cluster_options;

pub(super) enum Source {
    Cluster(ClusterOptions),
    Standalone { data: PathBuf, node: String },
}

impl Source {
    /// Joins the cluster if that is needed. Must not run in a tokio runtime.
    pub(super) fn prepare(args: &CommonGatewayArgs, protocol: Protocol) -> anyhow::Result<Source> {
        let has_own_data = args.join.is_some() || args.data.as_deref().is_some_and(join::is_client);
        ensure!(
            args.reads.bytes() == 0 || args.reads.read_cache_dir.is_some() || has_own_data,
            "this gateway has no data directory of its own for --read-cache; add --read-cache-dir"
        );
        if let Some(cluster) = &args.cluster {
            return Ok(Source::Cluster(cluster_options(cluster)));
        }
        let data = args.data.clone().context("give --data, or --metadata and --certs")?;
        let node = args.node.clone().unwrap_or_else(|| format!("{}{GATEWAY_SUFFIX}", protocol.name));
        let has_joined = join::is_client(&data);
        if args.join.is_none() && !has_joined {
            return Ok(Source::Standalone { data, node });
        }
        let joining = JoinArgs { join: args.join.clone(), node: (!has_joined).then_some(node) };
        Ok(Source::Cluster(ClusterOptions::Joined(join::prepare(&data, &joining, Role::Client)?)))
    }

    /// Whether `--data` belongs to the gateway, and not to a `holdfast up`.
    pub(super) fn has_own_data(&self) -> bool {
        matches!(self, Source::Cluster(ClusterOptions::Joined(_)))
    }

    /// Waits for the metadata service.
    pub(super) async fn connect(&self, args: &CommonGatewayArgs) -> anyhow::Result<Member> {
        let member = match self {
            Source::Cluster(options) => Member::load(options).await?,
            Source::Standalone { data, node } => Member::beside(data, node)?,
        };
        let name = member.name();
        // With the name of a machine it would close the sessions of that machine's mounts.
        ensure!(
            name.node.ends_with(GATEWAY_SUFFIX) && matches!(name.role, Role::Client | Role::Operator),
            "the certificate is for the {} of node {}, but a gateway needs its own; use --join with an empty --data directory, or \
             `holdfast cert create --role client --node NAME{GATEWAY_SUFFIX}`",
            name.role,
            name.node
        );
        ensure!(
            args.node.as_ref().is_none_or(|node| *node == name.node),
            "the certificate is for {}; omit --name",
            name.node
        );
        member.meet().await?;
        Ok(member)
    }

    /// Keeps a deleted pod whose container restarts from taking the sessions back: it cannot enroll again.
    pub(super) fn give_up_certificate(&self) {
        if let Source::Cluster(ClusterOptions::Given { certs, enroll: Some(_), .. }) = self
            && let Err(error) = std::fs::remove_file(certs.join("tls.crt"))
        {
            tracing::warn!(%error, "cannot delete the certificate");
        }
    }
}
