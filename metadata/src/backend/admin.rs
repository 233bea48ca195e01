//! Dispatches administrative requests to the placement driver, the scrub or the metadata service.

use std::sync::Arc;

use anyhow::Context;
use meta_client::MetaService;
use namespace::{EarlierKey, VolumeInfo};
use placement::{Driver, GroupProvisioner, ScrubControl};
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::modify::ModifyVolume;
use status::problem::Code;
use status::volume::VolumeRequest;
use volumes::{InstallationInfo, SnapshotAdmin, VolumeAdmin};

use crate::Service;
use crate::node_access::Table;

/// Answers administrative requests. It does not borrow the [`Backend`](super::Backend), so a slow request delays neither
/// a shutdown nor a change of leader.
pub struct Admin {
    pub(super) service: Arc<Service>,
    pub(super) driver: Arc<Driver>,
    /// The service as mounts use it, once they are served.
    pub(super) leases: Option<Arc<dyn MetaService>>,
    /// It knows the names of nodes.
    pub(super) lease_server: Option<Arc<lease_server::LeaseServer>>,
    pub(super) scrub: ScrubControl,
    pub(super) meter: Arc<volumes::Meter>,
    pub(super) measurements: Arc<volumes::Measurements>,
    pub(super) trash_owners: Arc<volumes::TrashOwners>,
    pub(super) protector: Option<Arc<crate::protection::Protector>>,
    pub(super) readability: Arc<placement::check::Monitor>,
    pub(super) volume_backups: Option<Arc<backup_plans::Registry>>,
    pub(super) installation: InstallationInfo,
    /// The grants of the nodes, in a cluster.
    pub(crate) grants: Arc<Table>,
}

/// Runs a request in its own task, so that it finishes even if the caller disconnects.
pub(crate) async fn to_its_end(request: impl Future<Output = AdminAnswer> + Send + 'static) -> AdminAnswer {
    let answer = tokio::spawn(request).await;
    answer.unwrap_or_else(|error| AdminAnswer::later(format!("the request was interrupted: {error}")))
}

impl Admin {
    /// Carries out a request. It runs to its end even if the caller disconnects.
    #[border::boxed]
    pub async fn call(self, call: AdminCall) -> AdminAnswer {
        to_its_end(self.dispatch(call)).await
    }

    async fn dispatch(self, call: AdminCall) -> AdminAnswer {
        match call.request {
            AdminRequest::Scrub(request) => self.scrub.handle(&call.by, request).await,
            AdminRequest::Backups(request) => match &self.protector {
                Some(protector) => protector.handle(&call.by, request).await,
                None => AdminAnswer::later("the server is starting; try again"),
            },
            AdminRequest::VolumeBackup(request) => match &self.volume_backups {
                Some(registry) => registry.handle(&call.by, request, self.installation.is_kubernetes).await,
                None => AdminAnswer::later("the server is starting; try again"),
            },
            AdminRequest::Volume(request) => self.volume(&call.by, request).await,
            AdminRequest::ModifyVolume(request) => self.modify(&call.by, request).await,
            AdminRequest::Snapshot(request) => {
                let service = self.service().await;
                let (installation, measurements) = (&self.installation, Some(self.measurements.as_ref()));
                let admin = SnapshotAdmin { service: service.as_ref(), installation, measurements };
                let mut answer = admin.handle(&call.by, request).await;
                if let AdminAnswer::Snapshots { snapshots } = &mut answer {
                    self.readability.describe(snapshots);
                }
                answer
            }
            AdminRequest::Conflict(request) => {
                let service = self.service().await;
                match volumes::sessions::volumes(service.as_ref()).await {
                    Ok(volumes) => {
                        two_way::conflicts::handle(service.as_ref(), volumes, &call.by, request).await
                    }
                    Err(error) => AdminAnswer::later(format!("{error:#}")),
                }
            }
            AdminRequest::Keys(request) => self
                .keys(&call.by, request)
                .await
                .unwrap_or_else(|error| AdminAnswer::later(format!("{error:#}"))),
            AdminRequest::WrappedKeys(request) => self
                .wrapped_keys(request)
                .await
                .unwrap_or_else(|error| AdminAnswer::later(format!("{error:#}"))),
            AdminRequest::DamagedFiles => AdminAnswer::Checked(self.readability.damaged_files()),
            AdminRequest::Policy { volume } => self.policy(&volume).await,
            _ => self.driver.admin(call).await,
        }
    }

    pub(super) async fn service(&self) -> Arc<dyn MetaService> {
        match self.leases.clone() {
            Some(leases) => leases,
            None => GroupProvisioner::start(self.service.clone(), Arc::clone(&self.driver), &[]).await,
        }
    }

    async fn volume_admin<'a>(&'a self, service: &'a dyn MetaService) -> anyhow::Result<VolumeAdmin<'a>> {
        let failure_domains = self.driver.nodes().await.context("cannot list the disks")?;
        let (installation, default_copies) = (&self.installation, self.driver.default_copies());
        let disks = volumes::DiskSpace::of(&self.driver);
        let (is_stretched, driver) = (self.driver.is_stretched(), Some(self.driver.as_ref()));
        Ok(VolumeAdmin {
            service,
            installation,
            default_copies,
            failure_domains,
            is_stretched,
            disks,
            driver,
            measurements: Some(&self.measurements),
            trash_owners: Some(&self.trash_owners),
        })
    }

    pub(super) async fn volume(&self, by: &str, request: VolumeRequest) -> AdminAnswer {
        let service = self.service().await;
        let mut answer = match self.volume_admin(service.as_ref()).await {
            Ok(admin) => admin.handle(by, request).await,
            Err(error) => AdminAnswer::later(format!("{error:#}")),
        };
        if let (AdminAnswer::Volumes { volumes }, Some(registry)) = (&mut answer, &self.volume_backups) {
            let mut coverage = registry.coverage();
            for volume in volumes {
                volume.backups = Some(coverage.remove(&volume.id).unwrap_or_default());
            }
        }
        answer
    }

    async fn modify(&self, by: &str, request: ModifyVolume) -> AdminAnswer {
        let service = self.service().await;
        let call = AdminCall { by: by.to_owned(), request: AdminRequest::ModifyVolume(request.clone()) };
        match self.volume_admin(service.as_ref()).await {
            Ok(admin) => admin.modify(by, &request, self.driver.admin(call)).await,
            Err(error) => AdminAnswer::later(format!("{error:#}")),
        }
    }

    /// `wrapped` and `earlier` are the volume's [keys](Service::wrapped_keys).
    pub(super) fn policy_of(
        &self,
        volume: &VolumeInfo,
        (wrapped, earlier): (Vec<u8>, Vec<EarlierKey>),
    ) -> status::admin::Policy {
        let options = &volume.options;
        let redundancy =
            options.redundancy.unwrap_or(types::Redundancy::copies(self.driver.default_copies()));
        let is_only_read = || self.grants.is_only_read(volume.id);
        status::admin::Policy {
            redundancy: redundancy.to_string(),
            growth: self.driver.growth_of(volume),
            compression: options.compression.to_string(),
            encryption: options.encryption.to_string(),
            has_plaintext_attributes: options.is_encrypted() && !options.encrypts_attributes,
            dedupe: options.dedupe,
            tier: options.tier.to_string(),
            needs_tier: self.driver.needs_tier(options),
            cold_redundancy: options.cold_redundancy.map(|redundancy| redundancy.to_string()),
            options: Some(options.values()),
            key_version: super::keys::version_of(&wrapped),
            wrapped_by: super::keys::kms_key_of(&wrapped),
            rotation_blocker: super::keys::rotation_blocker(
                self.driver.level(),
                wrapped,
                earlier,
                is_only_read,
            )
            .map(Box::new),
            data_size: self.meter.of(volume.id),
            stored: self.readability.stored(volume.id),
        }
    }

    async fn policy(&self, name: &str) -> AdminAnswer {
        match volumes::volume_named(self.service().await.as_ref(), name).await {
            Ok(Some(volume)) if volume.holds_data() => {
                self.readability.refresh(&volume).await;
                match self.service.wrapped_keys(&volume).await {
                    Ok(keys) => AdminAnswer::Policy(Box::new(self.policy_of(&volume, keys))),
                    Err(error) => {
                        AdminAnswer::later(format!("cannot read the key of volume {name}: {error}"))
                    }
                }
            }
            Ok(_) => AdminAnswer::coded(
                Code::NotFound,
                format!("volume {name} does not exist; `holdfast volume list` shows the volumes"),
            ),
            Err(error) => AdminAnswer::later(format!("{error:#}")),
        }
    }
}
