//! Answers the requests of `holdfast volume`: list, create, clone, change, delete and recover.

pub(crate) mod errors;
mod modify;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use meta_client::{Affinity, MetaService};
use namespace::{Retention, VOLUME_NAME_MAX, VolumeInfo, is_volume_name};
use status::admin::AdminAnswer;
use status::volume::{VolumeChange, VolumeReport, VolumeRequest};
use types::{ByteSize, COPIES_MAX, Redundancy, VolumeChanges, VolumeId, VolumeOptions};
use volume_api::{ErrorCode, Refusal, Settings};

use crate::block;
use crate::create::{checked_options, make_volume, volume_named};
use crate::sessions;
use crate::size::{FixedSizes, allowed_capacity, capacity_for, in_blocks, size_of};
use crate::snapshots::catalog::{self, Entry};
use crate::snapshots::clones::{self, NewClone};
use crate::snapshots::early_purge::{DiskSpace, TrashOwners};
use crate::snapshots::held::{FigureReader, Figures, Measurements};
use crate::snapshots::taking::has_level;
use crate::snapshots::{text, trash};

const MANAGED: &str = "Kubernetes manages these volumes; create, expand or delete the PersistentVolumeClaim or the Volume \
                       resource instead, or add --bypass-kubernetes for a volume that has neither";

const NO_KMS: &str =
    "a KMS needs Kubernetes, because only the operator calls it; use a key file, and the kmsKey none";

const NO_MASTER_KEY: &str = "an encrypted volume could not be mounted, because `holdfast up` has no key; restart it with \
                             --key-file first, and with --allow-unencrypted if it mounts volumes that are not encrypted";

/// The kind of installation that the volumes belong to.
pub struct InstallationInfo {
    /// On one machine, the volumes that do not follow the size of the disks. `None` in a cluster.
    pub fixed_sizes: Option<FixedSizes>,
    /// Whether an operator or a CSI driver creates and deletes the volumes.
    pub is_kubernetes: bool,
    /// Whether it is known that no process that could mount a volume has a master key.
    pub lacks_master_key: bool,
    /// The name of a node by its number, if it is known.
    pub node_name: Box<dyn Fn(u64) -> Option<String> + Send + Sync>,
}

/// The volumes, as an administrator manages them.
pub struct VolumeAdmin<'a> {
    /// The metadata service. It must not fence silent nodes: a volume that is mounted on one must not be deleted.
    pub service: &'a dyn MetaService,
    /// The installation.
    pub installation: &'a InstallationInfo,
    /// The number of copies of volumes that set none.
    pub default_copies: u8,
    /// The number of nodes with disks, or of disks on one machine.
    pub failure_domains: usize,
    /// Whether the cluster is in stretch mode, where new volumes get two copies in each data center.
    pub is_stretched: bool,
    /// The state of the disks.
    pub disks: DiskSpace,
    /// Knows the nodes and classes of the disks. Without it, the size `max` counts all disks.
    pub driver: Option<&'a placement::Driver>,
    /// What the snapshots of large volumes hold. Without it, a listing leaves that open.
    pub measurements: Option<&'a Measurements>,
    /// Where the owners of the volumes in the trash are noted. Without it, they are ignored.
    pub trash_owners: Option<&'a TrashOwners>,
}

impl VolumeAdmin<'_> {
    /// Carries out a request by the user `by`.
    #[border::boxed]
    pub async fn handle(&self, by: &str, request: VolumeRequest) -> AdminAnswer {
        let answer = match request {
            VolumeRequest::List => self.list(false).await,
            VolumeRequest::ListDeleted => self.list(true).await,
            VolumeRequest::ListAvailableDeleted => self.list_available_deleted().await,
            VolumeRequest::Find { name } => self.list_named(&name).await,
            VolumeRequest::TrashOwners { owners } => {
                if let Some(known) = self.trash_owners {
                    known.set(&owners);
                }
                Ok(AdminAnswer::Done)
            }
            VolumeRequest::Change { bypass_kubernetes: false, .. } if self.installation.is_kubernetes => {
                return AdminAnswer::refused(MANAGED);
            }
            VolumeRequest::Change { name, change, .. } => {
                let changed = self.change(&name, change.clone()).await;
                changed.inspect(|_| tracing::info!(volume = name, by, ?change, "changed a volume on request"))
            }
        };
        answer.unwrap_or_else(|error| errors::refusal(&error))
    }

    async fn list(&self, deleted: bool) -> anyhow::Result<AdminAnswer> {
        let mut volumes = catalog::volumes(self.service).await?;
        // A volume of a partition that cannot be read may have been deleted since, and callers take the list of the trash
        // for complete.
        let unreachable = volumes.iter().find(|volume| deleted && !self.service.is_reachable(volume.id));
        if let Some(volume) = unreachable {
            Entry::of(self.service, volume.clone()).await?;
        }
        volumes.retain(|volume| volume.is_deleted() == deleted);
        self.listing(volumes).await
    }

    async fn list_available_deleted(&self) -> anyhow::Result<AdminAnswer> {
        let mut volumes = catalog::available(self.service).await?;
        volumes.retain(VolumeInfo::is_deleted);
        self.listing(volumes).await
    }

    async fn list_named(&self, name: &str) -> anyhow::Result<AdminAnswer> {
        let volume = volume_named(self.service, name).await?.filter(VolumeInfo::holds_data);
        self.listing(Vec::from_iter(volume)).await
    }

    async fn listing(&self, rows: Vec<VolumeInfo>) -> anyhow::Result<AdminAnswer> {
        let (mut volumes, mut reader) = (Vec::new(), FigureReader::new(self.service, self.measurements));
        for row in rows {
            let described = async {
                let Some(entry) = Entry::of(self.service, row.clone()).await? else { return Ok(None) };
                let Figures { measurement, age_seconds } = reader.read(&entry).await?;
                anyhow::Ok(Some(VolumeReport {
                    held_bytes: measurement.as_ref().map_or(0, |measurement| measurement.space.total),
                    held_age_seconds: age_seconds,
                    held_pending: measurement.is_none(),
                    stale: !self.service.is_reachable(row.id),
                    ..self.describe(&entry).await?
                }))
            };
            match described.await {
                Err(_) if !self.service.is_reachable(row.id) => {
                    volumes.push(VolumeReport { unread: true, ..self.outline(&row) });
                }
                described => volumes.extend(described?),
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(AdminAnswer::Volumes { volumes })
    }

    async fn change(&self, name: &str, change: VolumeChange) -> anyhow::Result<AdminAnswer> {
        if let VolumeChange::Delete { id, purge } = change {
            return self.delete(name, VolumeId(id), purge).await.map(|()| AdminAnswer::Done);
        }
        check_name(name)?;
        match change {
            VolumeChange::Create { bytes, copies, consistency, options, partition } => {
                let names_kms_key = options.get(VolumeOptions::KMS_KEY).is_some_and(|key| key != "none");
                ensure!(self.installation.is_kubernetes || !names_kms_key, "{NO_KMS}");
                let consistency = consistency.map(|mode| mode.parse()).transpose()?;
                let wanted = VolumeOptions { consistency, ..VolumeOptions::with_copies(copies) };
                self.create(
                    name,
                    bytes,
                    wanted,
                    options,
                    partition.map_or(Affinity::Any, Affinity::Partition),
                )
                .await?;
            }
            VolumeChange::Resize { .. } | VolumeChange::Set { .. } => {
                let changes = VolumeChanges::parse(&change.changes().unwrap_or_default())?;
                self.apply(self.check(name, &changes).await?).await?;
            }
            VolumeChange::Delete { .. } => unreachable!("it was handled above"),
            VolumeChange::Undelete { id } => {
                trash::undelete(self.service, &Entry::by_id(self.service, VolumeId(id)).await?, name).await?
            }
            VolumeChange::Clone { source, snapshot, bytes, consistency, read_only, placement } => {
                // An earlier clone of this name would pass for a fresh one.
                ensure!(
                    volume_named(self.service, name).await?.is_none(),
                    exists(format!("volume {name} already exists; choose another name"))
                );
                let source = Entry::named(self.service, &source).await?;

                let snapshot = snapshot
                    .map(|name| source.snapshot_named(&name).map(|snapshot| snapshot.number))
                    .transpose()?;
                let consistency = consistency.map(|mode| mode.parse()).transpose()?;
                block::check_consistency(&source.volume.options, consistency)?;
                let consistency = consistency.or(source.volume.options.consistency);
                let mut options = VolumeOptions {
                    redundancy: None,
                    consistency,
                    is_read_only: read_only,
                    ..source.volume.options.clone()
                };
                for (option, value) in &placement {
                    ensure!(
                        VolumeOptions::PLACEMENT.contains(&option.as_str()),
                        "{option:?} is not an option of a clone's placement"
                    );
                    options.set(option, value)?;
                }
                let new = NewClone { name, snapshot, bytes: bytes.map(in_blocks).transpose()?, options };
                let id = clones::create(self.service, &source, new).await?;
                if let Some(driver) = self.driver {
                    driver.inherit_growth(&source.volume, id).await.with_context(|| {
                        format!("the clone {name} was created, but gets more copies only from `holdfast policy set`")
                    })?;
                }
                self.fix_size(
                    id,
                    bytes.is_some()
                        || self
                            .installation
                            .fixed_sizes
                            .as_ref()
                            .is_some_and(|sizes| sizes.has(source.volume.id)),
                )?;
            }
            VolumeChange::Flatten => {
                clones::flatten(self.service, &Entry::named(self.service, name).await?).await?
            }
        }
        Ok(AdminAnswer::Volume(self.report(&self.find(name).await?).await?))
    }

    /// Creates a volume as [`VolumeChange::Create`] does, in the partition that `affinity` selects.
    #[border::boxed]
    pub async fn create_near(
        &self,
        name: &str,
        bytes: u64,
        options: BTreeMap<String, String>,
        affinity: Affinity,
    ) -> AdminAnswer {
        let created = async {
            self.create(name, Some(bytes), VolumeOptions::with_copies(None), options, affinity).await?;
            self.report(&self.find(name).await?).await
        };
        created.await.map_or_else(|error| errors::refusal(&error), AdminAnswer::Volume)
    }

    /// `options` are added to `wanted`.
    async fn create(
        &self,
        name: &str,
        bytes: Option<u64>,
        mut wanted: VolumeOptions,
        options: BTreeMap<String, String>,
        affinity: Affinity,
    ) -> anyhow::Result<()> {
        let (settings, options): (BTreeMap<_, _>, _) =
            options.into_iter().partition(|(name, _)| Settings::NAMES.contains(&name.as_str()));
        let settings = &Settings::among(&VolumeChanges::parse(&settings)?);
        // `wanted` does not keep the default mode when that is set by name.
        let consistency = options.get(VolumeOptions::CONSISTENCY).and_then(|mode| mode.parse().ok());
        let consistency = consistency.or(wanted.consistency);
        options.iter().try_for_each(|(name, value)| wanted.set(name, value))?;
        block::check_consistency(&wanted, consistency)?;
        ensure!(!wanted.is_read_only, "only a clone can be read-only");
        ensure!(wanted.paths.generation == 0, "a new volume has no path policies");
        let wanted = checked_options(wanted)?;
        let partition = if let Affinity::Partition(number) = affinity { Some(number) } else { None };
        let bytes = bytes.map(in_blocks).transpose()?;
        block::check_size(&wanted, bytes)?;
        let is_new = volume_named(self.service, name).await?.is_none();
        if is_new {
            ensure!(!(wanted.is_encrypted() && self.installation.lacks_master_key), "{NO_MASTER_KEY}");
            if wanted.cold_redundancy.is_some() {
                self.redundancy(wanted.cold_redundancy)?;
            }
            let options = VolumeOptions { redundancy: self.redundancy(wanted.redundancy)?, ..wanted.clone() };
            let size = self.size(bytes, &options).await?;
            // The driver adds copies later only if it has decided their number itself.
            let is_left_to_driver = self.driver.is_some_and(placement::Driver::grows_redundancy);
            let options = if is_left_to_driver { wanted.clone() } else { options };
            make_volume(self.service, name, size, options, affinity).await?;
        }
        // This also catches a volume that another caller has created in the meantime.
        let volume = self.find(name).await?;
        block::check_same_mode(name, &volume.options, &wanted)?;
        let VolumeReport { size_bytes, redundancy, partition: home, inodes, snapshots, .. } =
            self.report(&volume).await?;
        ensure!(
            partition.is_none_or(|wanted| wanted == home),
            exists(format!("volume {name} already exists in metadata partition {home}, and cannot move"))
        );
        ensure!(
            bytes.is_none_or(|bytes| bytes == size_bytes),
            exists(format!(
                "volume {name} already exists with size {}; change it with `holdfast volume resize`",
                ByteSize(size_bytes)
            ))
        );
        ensure!(
            wanted.redundancy.is_none_or(|wanted| wanted.to_string() == redundancy),
            exists(format!(
                "volume {name} already exists with {redundancy}; change it with `holdfast policy set`"
            ))
        );
        let mode = volume.options.consistency.unwrap_or_default();
        ensure!(
            wanted.consistency.is_none_or(|wanted| wanted == mode),
            exists(format!(
                "volume {name} already exists with consistency {mode}, which cannot be changed; override it with \
             `holdfast up --consistency`"
            ))
        );
        // A volume without a tier is `local` too.
        let existing = VolumeOptions { is_local_chosen: true, ..volume.options.clone() };
        for (option, value) in wanted.values() {
            ensure!(
                option == VolumeOptions::REDUNDANCY || existing.get(&option) == Some(value),
                exists(format!(
                    "volume {name} already exists with another {option}; `holdfast policy get` shows it"
                ))
            );
        }
        // The settings are a second step, which a repeated request completes. They can delete snapshots, so a volume that has been
        // used keeps its own.
        let entry = Entry::by_id(self.service, volume.id).await?;
        let retention = &entry.catalog.retention;
        let is_empty = if wanted.is_block() { volume.used == 0 } else { inodes <= 1 };
        let is_unused = is_new || (is_empty && snapshots == 0);
        ensure!(
            (is_unused && *retention == Retention::default())
                || trash::changed(retention.clone(), settings)? == *retention,
            exists(format!(
                "volume {name} already exists with other settings of snapshots or the trash; change them with `holdfast volume set`"
            ))
        );
        if bytes.is_some() {
            self.fix_size(volume.id, true)?;
        }
        trash::modify(self.service, &entry, settings).await.with_context(|| {
            format!("volume {name} was created without its settings of snapshots and the trash (repeat the request to add them)")
        })
    }

    /// The redundancy of a new volume; `None` if it is that of the data directory.
    fn redundancy(&self, wanted: Option<Redundancy>) -> anyhow::Result<Option<Redundancy>> {
        let (domains, is_alone) = (self.failure_domains, self.installation.fixed_sizes.is_some());
        let default = Redundancy::copies(if is_alone {
            self.default_copies
        } else if self.is_stretched {
            status::stretch::Stretch::COPIES
        } else {
            let most = domains.clamp(1, status::growth::COPIES_MAX.into()) as u8;
            self.driver.map_or(most, |driver| driver.placeable_copies(most))
        });
        let (redundancy, width) = (wanted.unwrap_or(default), wanted.unwrap_or(default).width());
        ensure!(
            redundancy.is_coded() || (1..=COPIES_MAX.into()).contains(&width),
            "invalid redundancy; use replica:1 to replica:{COPIES_MAX}"
        );
        let what = if is_alone { "disks" } else { "storage nodes" };
        ensure!(domains > 0, "there are no {what} yet; start the agents first");
        ensure!(
            width <= domains,
            "{redundancy} needs {width} {what}, but the cluster has {domains}; add {what} or choose a lower --redundancy"
        );
        Ok((!is_alone || redundancy != default).then_some(redundancy))
    }

    /// The requested size, or else the capacity of the disks that the volume may use.
    async fn size(&self, bytes: Option<u64>, options: &VolumeOptions) -> anyhow::Result<u64> {
        if let Some(bytes) = bytes {
            return in_blocks(bytes);
        }
        if options.tier.offloads() {
            return Ok(crate::size::OFFLOADING_SIZE);
        }
        let redundancy = options.redundancy.unwrap_or(Redundancy::copies(self.default_copies));
        // On one machine, `up` resizes a volume to all disks anyway.
        if let Some(driver) = self.driver.filter(|_| self.installation.fixed_sizes.is_none()) {
            let capacity = allowed_capacity(self.service, driver, options, redundancy).await?;
            // Without any, the driver refuses a new volume and gives the exact reason.
            if capacity > 0 {
                return Ok(capacity);
            }
        }
        let capacity = capacity_for(self.service, redundancy).await?;
        ensure!(capacity > 0, "there are too few disks for {redundancy}; add disks, or give a size");
        Ok(capacity)
    }

    async fn delete(&self, name: &str, id: VolumeId, purge: bool) -> anyhow::Result<()> {
        let Some(volume) = volume_named(self.service, name).await? else {
            // A repeated request finds its volume deleted.
            let live = Entry::get(self.service, id).await?.filter(|entry| !entry.volume.is_deleted());
            let Some(live) = live else { return Ok(()) };
            bail!("nothing was deleted: the volume with ID {id} is called {}, not {name}", live.name());
        };
        ensure!(
            volume.id == id,
            "volume {name} was deleted and created again in the meantime; the new volume is unchanged"
        );
        let Some(entry) = Entry::of(self.service, volume).await? else { return Ok(()) };
        match trash::delete(self.service, &entry, purge).await {
            // A volume in the trash keeps its chosen size.
            Ok(()) => {
                if purge {
                    self.fix_size(id, false)
                } else {
                    Ok(())
                }
            }
            Err(refusal) if refusal.kind == ErrorCode::InUse && !self.mounted_on(id).await?.is_empty() => {
                let why = format!(
                    "cannot delete volume {name} while it is mounted on {}; unmount it first, or use `holdfast session \
                 evict` if that node is gone",
                    self.mounted_on(id).await?.join(", ")
                );
                bail!(Refusal::new(ErrorCode::InUse, why))
            }
            Err(refusal) => Err(refusal.into()),
        }
    }

    fn fix_size(&self, volume: VolumeId, is_fixed: bool) -> anyhow::Result<()> {
        self.installation.fixed_sizes.as_ref().map_or(Ok(()), |sizes| sizes.set(volume, is_fixed))
    }

    async fn find(&self, name: &str) -> anyhow::Result<VolumeInfo> {
        let volume = volume_named(self.service, name).await?;
        let why = || format!("volume {name} does not exist; `holdfast volume list` shows the volumes");
        Ok(volume.ok_or_else(|| Refusal::new(ErrorCode::NotFound, why()))?)
    }

    async fn mounted_on(&self, volume: VolumeId) -> anyhow::Result<Vec<String>> {
        let name = |node| (self.installation.node_name)(node).unwrap_or_else(|| format!("{node:016x}"));
        let open = sessions::of_volume(self.service, volume).await?;
        Ok(open.iter().map(|open| name(open.info.node)).collect::<BTreeSet<_>>().into_iter().collect())
    }

    async fn report(&self, volume: &VolumeInfo) -> anyhow::Result<VolumeReport> {
        self.describe(&Entry::by_id(self.service, volume.id).await?).await
    }

    /// The snapshot that a clone reads, and whether all mounts flushed for it.
    async fn source(&self, Entry { catalog, .. }: &Entry) -> anyhow::Result<Option<(String, bool)>> {
        let Some(id) = catalog.source.filter(|_| catalog.depth > 0) else { return Ok(None) };
        let Some(source) = Entry::get(self.service, id.volume).await? else { return Ok(None) };
        let snapshot = source.catalog.snapshots.iter().find(|snapshot| snapshot.number == id.number);
        Ok(snapshot
            .map(|snapshot| (format!("{}@{}", source.name(), text(&snapshot.name)), snapshot.is_flushed)))
    }

    /// The report without `held_bytes`, which takes time to measure.
    async fn describe(&self, entry: &Entry) -> anyhow::Result<VolumeReport> {
        let Entry { volume, catalog } = entry;
        let trash_retention_seconds = if has_level(self.service).await? { entry.trash_seconds() } else { 0 };
        let uses_trash = catalog.trashed.is_some() || !volume.is_deleted() && trash_retention_seconds > 0;
        let (source, is_flushed) = self.source(entry).await?.unzip();
        Ok(VolumeReport {
            snapshots: entry.snapshots().count() as u64,
            source,
            source_unflushed: is_flushed == Some(false),
            flattening: catalog.is_flattening,
            rolling_back: catalog.is_rolling_back,
            snapshot_schedule: entry.schedule().to_string(),
            snapshot_limit_bytes: catalog.retention.held_limit,
            trash_retention_seconds,
            early_purge: self.disks.outlook(entry).filter(|_| uses_trash),
            deleted_at: catalog.trashed.map(|trashed| trashed.since.unix_secs()),
            trash_seconds_left: catalog.trashed.map(|trashed| trashed.seconds_left),
            size_bytes: size_of(self.service, volume.id).await?.unwrap_or(volume.limit),
            mounted_on: self.mounted_on(volume.id).await?,
            ..self.outline(volume)
        })
    }

    /// The part of the report that follows from the volume's row.
    fn outline(&self, volume: &VolumeInfo) -> VolumeReport {
        VolumeReport {
            name: String::from_utf8_lossy(&volume.name).into_owned(),
            id: volume.id.0,
            partition: self.service.partition_of(volume.id),
            block: volume.options.is_block(),
            read_only: volume.options.is_read_only,
            size_bytes: volume.limit,
            limit_inodes: volume.inode_limit(),
            limit_bytes: volume.limit,
            used_bytes: volume.reported_used(),
            inodes: volume.inodes,
            redundancy: volume
                .options
                .redundancy
                .unwrap_or(Redundancy::copies(self.default_copies))
                .to_string(),
            consistency: volume.options.consistency.unwrap_or_default().to_string(),
            ..VolumeReport::default()
        }
    }
}

fn check_name(name: &str) -> anyhow::Result<()> {
    ensure!(
        is_volume_name(name.as_bytes()),
        "invalid volume name {name:?}; use 1 to {VOLUME_NAME_MAX} lowercase letters, digits and hyphens"
    );
    Ok(())
}

fn exists(why: String) -> Refusal {
    Refusal::new(ErrorCode::Exists, why)
}

#[cfg(test)]
mod tests;
