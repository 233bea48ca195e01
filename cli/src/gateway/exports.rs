//! The volumes of a gateway process: opening them, their keys and figures, and closing them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use client::mounts::arena_bytes;
use client::{DiskReservations, Keys, Memory, RunningVolume, SessionOptions, StartError, read_key_file};
use clock::SystemClock;
use codec::MasterKeys;
use daemon::activity::{Activity, ActivityMeter, MountedVolume};
use daemon::member::Member;
use daemon::stats;
use extents::{ExtentCache, Placement};
use gateway::{Gateway, Options};
use meta_client::{MetaService, OpenSessionError};
use namespace::GATEWAY_INCARNATION;
use remote::Map;
use status::members::{MemberStats, MountStats, Traffic};
use types::Feature;

use super::Protocol;
use super::source::Source;
use crate::args::{CommonGatewayArgs, ExportArg, KeySource};
use crate::read_cache;

/// How often key files are read again, and missing volumes are tried.
const RETRY: Duration = Duration::from_secs(5);

/// A new cluster raises its feature level within a few seconds.
const LEVEL_CHECKS: u32 = 100;
const LEVEL_PAUSE: Duration = Duration::from_millis(100);

/// The exported volumes.
pub(super) struct Exports<'a> {
    opener: Opener<'a>,
    gateway: Arc<Gateway>,
    open: Vec<(&'a ExportArg, RunningVolume)>,
}

/// What it takes to open a volume.
struct Opener<'a> {
    args: &'a CommonGatewayArgs,
    member: Member,
    service: Arc<dyn MetaService>,
    placement: Arc<Map>,
    memory: Arc<Memory>,
    read_cache: Option<ExtentCache>,
    reservations: Arc<DiskReservations>,
}

pub(super) fn check_distinct(exports: &[ExportArg]) -> anyhow::Result<()> {
    for (at, ExportArg { name, volume }) in exports.iter().enumerate() {
        ensure!(
            exports[..at].iter().all(|other| other.volume != *volume),
            "volume {volume} is given twice; export it once"
        );
        ensure!(
            exports[..at].iter().all(|other| other.name != *name),
            "two volumes are exported as {name}; rename one"
        );
    }
    Ok(())
}

impl<'a> Exports<'a> {
    pub(super) async fn open(
        protocol: Protocol,
        args: &'a CommonGatewayArgs,
        source: &Source,
    ) -> anyhow::Result<Exports<'a>> {
        let member = source.connect(args).await?;
        let (service, placement) = (member.service(), member.placement().await?);
        require_level(&placement).await?;
        let mut gateway = Gateway::new(Options {
            name: member.name().node.clone(),
            cluster: member.name().cluster.into_bytes(),
            service: Arc::clone(&service),
            fails_over: protocol.fails_over,
            is_read_only: args.read_only,
        });
        let (read_cache, memory) = read_cache::Setup {
            args: &args.reads,
            data: args.data.as_deref().filter(|_| source.has_own_data()),
            name: &format!("{}.{}", read_cache::NAME, member.name().node),
            cluster: member.name().cluster,
            is_bucket_only: false,
        }
        .open();
        let (memory, reservations) = (Arc::new(memory), Arc::default());
        let opener = Opener { args, member, service, placement, memory, read_cache, reservations };
        // All are opened first, so that a mistyped name does not fence a running gateway.
        let open = opener.open_all().await?;
        for (export, volume) in &open {
            let exported =
                gateway.export(&export.name, volume.shared().context("the mount is not shared")?).await;
            exported.with_context(|| format!("cannot export volume {}", export.volume))?;
        }
        for ExportArg { name, .. } in &args.volumes {
            gateway.metrics().set_available(name, gateway.volume(name).is_some());
        }
        Ok(Exports { opener, gateway: Arc::new(gateway), open })
    }

    pub(super) fn gateway(&self) -> Arc<Gateway> {
        Arc::clone(&self.gateway)
    }

    /// A function that reads the counters of the read cache, and of the volumes' limits and waits.
    pub(super) fn activity(&self) -> impl Fn() -> Activity + Send + Sync + use<> {
        let (gateway, cache) = (self.gateway(), self.opener.read_cache.clone());
        let exports: Vec<ExportArg> = self.open.iter().map(|(export, _)| (*export).clone()).collect();
        move || {
            let mounts = exports.iter().filter_map(|export| {
                let (volume, name) = (gateway.volume(&export.name)?, export.volume.clone());
                Some(MountedVolume { id: volume.id(), name, throttle: volume.throttle_stats() })
            });
            Activity::gather(cache.as_ref(), mounts)
        }
    }

    /// Reports to the leader, handles its requests and follows the key files. Resolves when a missing volume can be opened.
    pub(super) async fn maintain(&self) {
        let retrying = async {
            loop {
                tokio::time::sleep(RETRY).await;
                self.rewrap_keys().await;
                if self.can_open_more().await {
                    return;
                }
            }
        };
        let (uplink, cache) = (self.opener.placement.uplink(), &self.opener.read_cache);
        let relayed = |request: Vec<u8>| async move {
            daemon::cache::relayed(cache.clone(), &request).await.unwrap_or_default()
        };
        tokio::select! {
            () = retrying => {}
            () = uplink.serve(relayed) => {}
            () = self.keep_reporting() => {}
        }
    }

    async fn rewrap_keys(&self) {
        for (export, volume) in &self.open {
            // The file may be in the middle of an edit.
            if let Ok(Some(master)) = self.opener.master_keys(&export.volume)
                && let Err(error) = volume.rewrap(&master).await
            {
                tracing::warn!(volume = export.volume, %error, "cannot wrap the volume's key with the new master key");
            }
        }
    }

    async fn can_open_more(&self) -> bool {
        for export in
            self.opener.args.volumes.iter().filter(|export| self.gateway.volume(&export.name).is_none())
        {
            if let Ok(volume) = self.opener.open(&export.volume).await {
                return volume.stop().await.is_ok();
            }
        }
        false
    }

    async fn keep_reporting(&self) {
        let mut earlier = vec![(0, 0); self.open.len()];
        let (activity, mut meter) = (self.activity(), ActivityMeter::default());
        loop {
            let mounts = self.open.iter().zip(&mut earlier).map(|((export, _), earlier)| {
                let now = self.gateway.volume(&export.name).map_or((0, 0), gateway::Volume::transferred);
                let (before, seconds) = (std::mem::replace(earlier, now), stats::INTERVAL.as_secs());
                let traffic = Traffic {
                    read_bytes_per_second: (now.0 - before.0) / seconds,
                    written_bytes_per_second: (now.1 - before.1) / seconds,
                    ..Traffic::default()
                };
                MountStats { volume: export.volume.clone(), traffic, ..MountStats::default() }
            });
            let process = stats::of_process(Some(self.opener.member.credentials()));
            let own = MemberStats { mounts: mounts.collect(), ..process };
            self.opener.placement.uplink().report(meter.measure(activity(), own));
            tokio::time::sleep(stats::INTERVAL).await;
        }
    }

    /// Flushes the volumes and closes their sessions, except those that hold locks.
    pub(super) async fn close(&self) -> anyhow::Result<()> {
        self.gateway.stop().await;
        stop_all(&self.open).await
    }
}

impl<'a> Opener<'a> {
    async fn open_all(&self) -> anyhow::Result<Vec<(&'a ExportArg, RunningVolume)>> {
        let (mut open, mut errors) = (Vec::new(), Vec::new());
        for export in &self.args.volumes {
            match self.open(&export.volume).await {
                Ok(volume) => open.push((export, volume)),
                Err(error) => errors.push(error),
            }
        }
        for error in errors {
            if open.is_empty() || !self.args.allow_missing_volumes {
                return stop_all(&open).await.and(Err(error));
            }
            tracing::error!(error = format!("{error:#}"), "a volume is not exported; retrying");
        }
        Ok(open)
    }

    async fn open(&self, volume: &str) -> anyhow::Result<RunningVolume> {
        let master = self.master_keys(volume)?;
        // A pod gets the Secret of each PersistentVolume, which cannot be changed. `doctor` reports those that do not use it.
        let is_pod = self.args.cluster.as_ref().is_some_and(|cluster| cluster.enroll.enroll.is_some());
        if master.is_some() && !is_pod && !self.args.unencrypted.is_allowed() {
            client::require_encrypted(self.service.as_ref(), volume).await?;
        }
        let options = SessionOptions {
            keys: Some(Keys::without_holder(master, self.member.key_client())?),
            volume: volume.to_owned(),
            arena_bytes: arena_bytes(self.memory.plan),
            memory: Arc::clone(&self.memory),
            service: Arc::clone(&self.service),
            placement: self.placement.clone(),
            read_cache: self.read_cache.clone(),
            reservations: Arc::clone(&self.reservations),
            node: self.member.node(),
            incarnation: GATEWAY_INCARNATION,
            patience: Duration::ZERO,
            clock: Arc::new(SystemClock::new()),
            consistency: None,
        };
        match client::open_for_gateway(options).await {
            Err(StartError::Session { source: OpenSessionError::Busy { node }, .. }) => {
                let node = remote::node_name(self.member.metadata(), node)
                    .await
                    .unwrap_or_else(|| "another node".to_owned());
                bail!(
                    "volume {volume} is mounted exclusively on {node}; restart `holdfast up` there with --shared, or use a \
                     ReadWriteMany claim"
                )
            }
            Err(error @ StartError::NoVolume(_)) => {
                Err(anyhow!("{error}; `holdfast volume list` shows the volumes"))
            }
            opened => Ok(opened?),
        }
    }

    fn master_keys(&self, volume: &str) -> anyhow::Result<Option<MasterKeys>> {
        let source_for =
            |volume| self.args.key_files.iter().find(|source| source.volume.as_deref() == volume);
        source_for(Some(volume))
            .or_else(|| source_for(None))
            .map(|source| read_key_file(&source.path))
            .transpose()
    }
}

/// Refuses a key for a volume that is not exported, because the volume that it was meant for may store plaintext.
pub(super) fn check_key_names(exports: &[ExportArg], keys: &[KeySource]) -> anyhow::Result<()> {
    let volumes: Vec<&str> = exports.iter().map(|export| export.volume.as_str()).collect();
    match keys.iter().filter_map(|key| key.volume.as_deref()).find(|name| !volumes.contains(name)) {
        Some(name) => bail!(
            "--key-file names the volume {name}, which is not exported; name one of these volumes: {}",
            volumes.join(", ")
        ),
        None => Ok(()),
    }
}

async fn stop_all(open: &[(&ExportArg, RunningVolume)]) -> anyhow::Result<()> {
    let mut all = Ok(());
    for (export, volume) in open {
        all = all.and(volume.stop().await.with_context(|| format!("cannot flush volume {}", export.volume)));
    }
    all
}

async fn require_level(placement: &Map) -> anyhow::Result<()> {
    for _ in 0..LEVEL_CHECKS {
        if placement.metadata_features().has(Feature::Gateways) {
            return Ok(());
        }
        tokio::time::sleep(LEVEL_PAUSE).await;
    }
    bail!(
        "gateways need feature level 1; finish the upgrade of the cluster, whose state `holdfast status` shows"
    )
}

#[cfg(test)]
mod tests {
    use super::{ExportArg, KeySource, check_key_names};

    #[test]
    fn a_key_must_name_an_exported_volume_and_not_its_export() {
        let exports = [ExportArg { name: "data".into(), volume: "default".into() }];
        for (name, is_accepted) in [(None, true), (Some("default"), true), (Some("data"), false)] {
            let keys = [KeySource { volume: name.map(Into::into), path: "keys".into() }];
            assert_eq!(check_key_names(&exports, &keys).is_ok(), is_accepted, "{name:?}");
        }
    }
}
