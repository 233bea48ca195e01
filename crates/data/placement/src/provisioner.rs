//! A wrapper of the metadata service through which every new volume passes. It refuses a placement that the disks do not allow, makes
//! the volume narrow by default, decides a redundancy and a tier that nobody chose, and creates its placement groups.
//!
//! It also keeps options that an older release cannot read out of the log while that release is in use.

use std::sync::Arc;

use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Command, Envelope, PolicyChange, Query, Reply, SnapshotChange, VolumeInfo};
use types::limits::LimitKind;
use types::{Errno, Feature, OptionStorage, Tier, VolumeId, VolumeOption, VolumeOptions};

use crate::admin::growth::can_grow;
use crate::driver::clone_classes::is_faster;
use crate::{Driver, DriverError};

/// A refusal names at most this many nodes.
const NAMED_MAX: usize = 10;

/// Wraps the metadata service so that a new volume has placement groups, and is writable at once.
pub struct GroupProvisioner {
    service: Arc<dyn MetaService>,
    driver: Arc<Driver>,
}

impl GroupProvisioner {
    /// Wraps `service`. `volumes` are the existing ones.
    #[border::boxed]
    pub async fn start(
        service: Arc<dyn MetaService>,
        driver: Arc<Driver>,
        volumes: &[VolumeInfo],
    ) -> Arc<GroupProvisioner> {
        let existing = volumes.iter().filter(|volume| volume.holds_data()).map(|volume| &volume.options);
        let existing: Vec<_> = existing.filter(|options| options.redundancy.is_some()).collect();
        if !existing.is_empty() {
            provide(&driver, &existing).await;
        }
        Arc::new(GroupProvisioner::new(service, driver))
    }

    /// Wraps a service whose existing volumes have their groups.
    pub fn new(service: Arc<dyn MetaService>, driver: Arc<Driver>) -> GroupProvisioner {
        GroupProvisioner { service, driver }
    }

    /// Whether the command would create a volume with a tier, although there is no bucket.
    fn lacks_bucket(&self, command: &Command) -> bool {
        match command {
            Command::CreateWithOptions { options, .. }
            | Command::Snapshot(SnapshotChange::Clone { options, .. }) => {
                options.tier != Tier::Local && !self.driver.offload().is_configured
            }
            _ => false,
        }
    }

    /// Replies `EOPNOTSUPP` while an old replica could not decode the command, or an old client could not mount the clone.
    fn snapshot(&self, mut change: SnapshotChange, is_promised: bool) -> MetaFuture<Reply> {
        let (service, driver) = (Arc::clone(&self.service), Arc::clone(&self.driver));
        Box::pin(async move {
            if let SnapshotChange::Clone { options, .. } = &mut change {
                decide_tier(&driver, options).await;
            }
            let is_supported = match &change {
                // Deleting a volume must not raise the feature level, which would prevent rolling back an upgrade.
                SnapshotChange::Trash { .. } => driver.has(Feature::Snapshots),
                SnapshotChange::Clone { options, .. } if !options.extensions().is_empty() => {
                    options_blocker(&driver, Levels::of_volume(options)).await.is_none()
                }
                _ => driver.require_level_of(change.level()).await.is_ok(),
            };
            let rolls_back = match &change {
                SnapshotChange::Rollback { to, .. } => Some(to.volume),
                _ => None,
            };
            let envelope = Envelope { slot: None, command: Command::Snapshot(change) };
            let send =
                |envelope| if is_promised { service.call_promised(envelope) } else { service.call(envelope) };
            let reply = match is_supported {
                true => admit(&driver, envelope, send).await,
                false => Ok(Reply::Failed(Errno::EOPNOTSUPP)),
            };
            driver.hints().to_review.extend(rolls_back);
            reply
        })
    }
}

async fn provide(driver: &Driver, volumes: &[&VolumeOptions]) {
    if let Err(error) = driver.provide_for_all(volumes).await {
        tracing::warn!(%error, "cannot create the placement groups of a volume yet");
    }
}

/// Mirrors a new volume that names no tier, if there is a bucket. During an upgrade that cannot store its tier or encrypt its blobs
/// yet, the volume gets none, and the status asks for one.
async fn decide_tier(driver: &Driver, options: &mut VolumeOptions) {
    let has_bucket = driver.offload().is_configured;
    if options.is_local_chosen {
        options.is_local_chosen = driver.has(Feature::ChosenLocalTier)
            && options_blocker(driver, Levels::all(Feature::ChosenLocalTier.level())).await.is_none();
    } else if !options.has_tier()
        && has_bucket
        && driver.has(Feature::EncryptedBlobs)
        && options_blocker(driver, Levels::all(Feature::Bucket.level())).await.is_none()
    {
        options.tier = Tier::Mirror;
    }
}

/// The name and the options of the volume or clone that a command creates.
fn new_volume(command: &Command) -> Option<(String, VolumeOptions)> {
    let (name, options) = match command {
        Command::CreateVolume { name, .. } => (name, VolumeOptions::default()),
        Command::CreateWithOptions { name, options, .. }
        | Command::Snapshot(SnapshotChange::Clone { name, options, .. }) => (name, options.clone()),
        _ => return None,
    };
    Some((String::from_utf8_lossy(name).into_owned(), options))
}

/// The same creation with other options.
fn with_options(command: Command, options: VolumeOptions) -> Command {
    match command {
        Command::CreateVolume { name, limit, hash_key, mode, cred }
        | Command::CreateWithOptions { name, limit, hash_key, mode, cred, .. } => {
            match options.is_default() {
                // Every release reads this command.
                true => Command::CreateVolume { name, limit, hash_key, mode, cred },
                false => Command::CreateWithOptions { options, name, limit, hash_key, mode, cred },
            }
        }
        Command::Snapshot(SnapshotChange::Clone { source, name, limit, .. }) => {
            Command::Snapshot(SnapshotChange::Clone { source, name, limit, options })
        }
        other => other,
    }
}

/// Sends a command. If it creates a volume, that is checked first, gets the cluster's defaults, and has groups on return.
async fn admit(
    driver: &Driver,
    mut envelope: Envelope,
    send: impl Fn(Envelope) -> MetaFuture<Reply>,
) -> Result<Reply, CallError> {
    let Some((name, mut options)) = new_volume(&envelope.command) else { return send(envelope).await };
    if options.check_placement().is_err() {
        return Ok(Reply::Failed(Errno::EINVAL));
    }
    let source = match &envelope.command {
        Command::Snapshot(SnapshotChange::Clone { source, .. }) => Some(source.volume),
        _ => None,
    };
    if source.is_none() && options.is_encrypted() && can_encrypt_attributes(driver).await {
        options.encrypts_attributes = true;
        envelope.command = with_options(envelope.command, options.clone());
    }
    let initial = if source.is_none() { driver.initial_redundancy(&options).await } else { None };
    options.redundancy = options.redundancy.or(initial);
    // A volume that may grow is created without its redundancy. Whenever this leader fails, the next one then knows that nobody chose.
    let growing = initial.filter(|_| can_grow(&options));
    if initial.is_some() && growing.is_none() {
        envelope.command = with_options(envelope.command, options.clone());
    }
    if let Err(why) = driver.check_new_volume(&options, source.is_some()) {
        // A repeated request finds its volume, even if the node has filled up since.
        return match driver.volume_by_name(&name).await {
            Ok(Some(_)) => send(envelope).await,
            Err(DriverError::Ask(error)) => Err(error),
            _ => Ok(Reply::Unplaceable(why)),
        };
    }
    let mut narrow = options.clone();
    narrow.set_cluster_defaults(None);
    let is_supported = driver.presence().is_cluster() && driver.level() >= narrow.level();
    let mut reply = Reply::Failed(Errno::EOPNOTSUPP);
    if is_supported && options_blocker(driver, Levels::of_volume(&narrow)).await.is_none() {
        driver.choose_home(&mut narrow);
        narrow.redundancy.take_if(|_| growing.is_some());
        let command = with_options(envelope.command.clone(), narrow);
        reply = send(Envelope { command, ..envelope.clone() }).await?;
    }
    // The volume stays wide also if only its partition has not reached the feature level yet.
    if reply == Reply::Failed(Errno::EOPNOTSUPP) {
        reply = send(envelope).await?;
    }
    if let Reply::Volume(volume) = reply
        && !options.is_read_only
    {
        if let Some(redundancy) = growing
            && let Err(error) = driver.begin_growth(volume, redundancy).await
        {
            tracing::warn!(%error, %volume, "cannot record the redundancy of a new volume; it has the default until the cluster grows");
        }
        provide(driver, &[&options]).await;
        // A source that is too new to be known may have any class.
        let class_of =
            |source: VolumeId| driver.schemes().volumes.get(&source).and_then(VolumeOptions::device_class);
        if source.is_some_and(|source| is_faster(options.device_class(), class_of(source))) {
            driver.hints().unlabeled_clones.insert(volume);
        }
    }
    Ok(reply)
}

/// Whether every process can use a volume with encrypted attributes. It raises no level, which would prevent rolling back an upgrade.
async fn can_encrypt_attributes(driver: &Driver) -> bool {
    let feature = Feature::EncryptedAttributes;
    let blocker = match driver.has(feature) {
        true => options_blocker(driver, Levels::all(feature.level())).await,
        false => Some("the upgrade has not reached feature level 4".to_owned()),
    };
    if let Some(why) = &blocker {
        tracing::warn!(
            why,
            "a new encrypted volume keeps its link targets and attribute values in plaintext"
        );
    }
    blocker.is_none()
}

/// The options whose values differ, except the redundancy.
pub(crate) fn changed_options(old: &VolumeOptions, new: &VolumeOptions) -> Vec<&'static VolumeOption> {
    let all = VolumeOption::stored_in(OptionStorage::Volume)
        .filter(|option| option.name != VolumeOptions::REDUNDANCY);
    let is_first_tier =
        |option: &VolumeOption| option.name == VolumeOptions::TIER && old.has_tier() != new.has_tier();
    all.filter(|option| old.value(option) != new.value(option) || is_first_tier(option)).collect()
}

/// The feature levels that some options need.
#[derive(Clone, Copy)]
pub(crate) struct Levels {
    /// That of the cluster. An old replica could not decode the log entry.
    cluster: u32,
    /// That of the clients, which do not hold back the cluster's. An old one would not follow the options.
    clients: u32,
}

impl Levels {
    /// The same level for the cluster and its clients.
    pub(crate) fn all(level: u32) -> Levels {
        Levels { cluster: level, clients: level }
    }

    /// What a change of a volume's options needs; `None` if they differ at most in the redundancy.
    pub(crate) fn of_change(old: &VolumeOptions, new: &VolumeOptions) -> Option<Levels> {
        match new.is_local_chosen && !old.is_local_chosen {
            true => Some(Levels::all(Feature::ChosenLocalTier.level())),
            false => Levels::of_options(&changed_options(old, new)),
        }
    }

    /// What these options need; `None` if there are none.
    fn of_options(options: &[&VolumeOption]) -> Option<Levels> {
        let cluster = options.iter().map(|option| option.level).max()?;
        let binding = options.iter().filter(|option| !is_optional_for_clients(option.name));
        Some(Levels { cluster, clients: binding.map(|option| option.level).max().unwrap_or(0) })
    }

    fn of_volume(options: &VolumeOptions) -> Levels {
        let set = options.extensions().into_iter().filter_map(|(name, _)| VolumeOption::named(name));
        let set = Levels::of_options(&set.collect::<Vec<_>>());
        match set {
            Some(set) if options.paths.classes.is_empty() => Levels { cluster: options.level(), ..set },
            _ => Levels::all(options.level()),
        }
    }
}

/// A client of release 0.2 has no read cache and ignores limits. One such client must not keep the others from having them.
fn is_optional_for_clients(name: &str) -> bool {
    name == VolumeOptions::READ_CACHE || LimitKind::ALL.iter().any(|kind| kind.option() == name)
}

/// Why a volume cannot have options that need these levels yet. On one machine, this raises the feature level.
pub(crate) async fn options_blocker(driver: &Driver, levels: Levels) -> Option<String> {
    if let Err(error) = driver.require_level_of(levels.cluster).await {
        return Some(error.to_string());
    }
    debug_assert!(levels.clients <= 4, "the driver does not track the clients of level {}", levels.clients);
    let mut nodes = driver.old_clients().await;
    if nodes.is_empty() && levels.clients >= 2 {
        nodes = driver.hints().clients_below(2).to_vec();
    }
    if nodes.is_empty() && levels.clients >= Feature::Repacking.level() {
        nodes = driver.clients_without_carriers();
    }
    if nodes.is_empty() && levels.clients >= 4 {
        nodes = driver.hints().clients_below(4).to_vec();
    }
    let (named, others) = nodes.split_at(nodes.len().min(NAMED_MAX));
    let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    (!named.is_empty()).then(|| format!("the clients on {}{others} run an older release", named.join(", ")))
}

impl MetaService for GroupProvisioner {
    fn call(&self, mut envelope: Envelope) -> MetaFuture<Reply> {
        if self.lacks_bucket(&envelope.command) {
            return Box::pin(std::future::ready(Ok(Reply::Failed(Errno::ENODEV))));
        }
        match &envelope.command {
            Command::CreateWithOptions { .. }
            | Command::CreateVolume { .. }
            | Command::Policy(_, _, PolicyChange::CheckOptions) => {}
            Command::Snapshot(change) => return self.snapshot(change.clone(), false),
            // The state machine would raise the generation of the policies, which restarts a running review.
            Command::Policy(volume, _, PolicyChange::ReviewPaths) => {
                self.driver.hints().to_review.insert(*volume);
                return Box::pin(std::future::ready(Ok(Reply::Done)));
            }
            _ => return self.service.call(envelope),
        }
        let (service, driver) = (Arc::clone(&self.service), Arc::clone(&self.driver));
        Box::pin(async move {
            let levels = match new_volume(&envelope.command) {
                Some((_, mut options)) => {
                    decide_tier(&driver, &mut options).await;
                    let levels = Levels::of_volume(&options);
                    envelope.command = with_options(envelope.command, options);
                    levels
                }
                None => Levels::all(Feature::Policies.level()),
            };
            if levels.cluster > 0
                && let Some(why) = options_blocker(&driver, levels).await
            {
                tracing::warn!(why, "cannot give a volume new options yet");
                return Ok(Reply::Failed(Errno::EOPNOTSUPP));
            }
            admit(&driver, envelope, |envelope| service.call(envelope)).await
        })
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        match envelope.command {
            Command::CreateWithOptions { .. } | Command::CreateVolume { .. } => self.call(envelope),
            Command::Snapshot(change) => self.snapshot(change, true),
            _ => self.service.call_promised(envelope),
        }
    }

    fn read_only(&self) -> Option<String> {
        self.service.read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.service.read(query)
    }
}
