//! The parts of `holdfast volume` that involve claims on Kubernetes: the listing, and expansion.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use operator::Tunnel;
use serde::Serialize;
use status::volume::{VolumeReport, VolumeRequest};
use types::{ByteSize, NewSize};

use super::{ask_list, deleted, find, list, or_available, table};
use crate::advice::keep_context;
use crate::args::VolumeTarget;
use crate::job::Watch;
use crate::output::print;
use crate::server::{Server, print_json};

/// How long the command waits for Kubernetes to expand a claim.
const EXPANDED_WITHIN: Duration = Duration::from_secs(120);

/// An entry of `volume list --json`.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    volume: &'a VolumeReport,
    #[serde(skip_serializing_if = "Option::is_none")]
    claim: Option<&'a String>,
}

/// The claims that the volumes in the trash had, by their IDs.
pub(super) async fn former(server: &Server) -> anyhow::Result<BTreeMap<u32, String>> {
    match server.kubernetes() {
        Some(tunnel) => tunnel.deleted_claims().await,
        None => Ok(BTreeMap::new()),
    }
}

pub(super) async fn print_list(server: &Server, of_deleted: bool, json: bool) -> anyhow::Result<()> {
    let (full, available) =
        (list(server, of_deleted).await, ask_list(server, VolumeRequest::ListAvailableDeleted));
    let (mut volumes, outcome) = or_available(full, of_deleted && !json, available).await?;
    let claims = if of_deleted {
        former(server).await?
    } else {
        let mut named = server.claims().await?;
        volumes.iter().filter_map(|volume| Some((volume.id, named.remove(&volume.name)?))).collect()
    };
    volumes.sort_by_key(|volume| claims.get(&volume.id));
    let claims = volumes.iter().map(|volume| claims.get(&volume.id));
    if json {
        return print_json(&Vec::from_iter(
            volumes.iter().zip(claims).map(|(volume, claim)| Listed { volume, claim }),
        ));
    }
    let table = if of_deleted { deleted::table(&volumes) } else { table(&volumes) };
    print(table.led_by("CLAIM", claims.collect()))?;
    outcome
}

/// The expansion of a claim, which the command makes with the user's own permissions.
pub(super) struct Expansion<'a> {
    server: &'a Server,
    tunnel: &'a Tunnel,
    namespace: String,
    claim: String,
    volume: String,
    bytes: u64,
}

impl<'a> Expansion<'a> {
    /// Checks the new size of a volume that has a claim. `None` if the server is to resize the volume itself.
    pub(super) async fn check(
        server: &'a Server,
        target: &VolumeTarget,
        NewSize(bytes): NewSize,
    ) -> anyhow::Result<Option<Expansion<'a>>> {
        let Some(tunnel) = server.kubernetes().filter(|_| !target.bypass_kubernetes) else { return Ok(None) };
        let found = server.claim(&target.name).await?;
        let Some((namespace, claim)) = found.namespace.zip(found.claim) else { return Ok(None) };
        let bytes = bytes.filter(|bytes| *bytes >= found.requested_bytes);
        let bytes = bytes.with_context(|| {
            format!("a claim can only grow; give a --size above {}", ByteSize(found.requested_bytes))
        })?;
        Ok(Some(Expansion { server, tunnel, namespace, claim, volume: found.volume, bytes }))
    }

    /// Edits the claim, and waits for the volume to follow.
    pub(super) async fn run(self) -> anyhow::Result<VolumeReport> {
        let Expansion { server, tunnel, namespace, claim, volume, bytes } = self;
        tunnel.expand(&namespace, &claim, bytes).await?;
        let (watch, began) = (Watch::start(), Instant::now());
        watch.line.show("waiting for Kubernetes to expand the claim");
        loop {
            let found = watch.poll(async || find(server, &volume).await).await?;
            if let Some(grown) = found.filter(|volume| volume.size_bytes >= bytes) {
                return Ok(grown);
            }
            if began.elapsed() >= EXPANDED_WITHIN {
                let mut describe = format!("kubectl -n {namespace} describe pvc {claim}");
                keep_context(&mut describe, tunnel.options());
                bail!("the claim was edited, but has not grown yet; see `{describe}`");
            }
        }
    }
}
