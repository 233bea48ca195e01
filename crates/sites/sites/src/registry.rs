//! The replicated records of sites and replications, and the requests that change them.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use identity::Credentials;
use meta_client::MetaService;
use one_way::{Error, ErrorKind, Role, control};
use parking_lot::{Mutex, MutexGuard};
use placement::Driver;
use status::admin::AdminAnswer;
use status::problem::Code;
use status::replication::{
    ReplicationChange as Change, ReplicationRequest, ReplicationRole, ReplicationSpec, Requests, SiteSpec,
};
use two_way::Side;
use types::Feature;

use crate::live::{Live, Requested};
use crate::protocol::{Assignment, CheckIn, Record};
use crate::validate::{self, REPLICATED_VOLUMES_MAX, SITES_MAX, require};
use crate::{refused, unavailable};

/// The prefixes of the records. The name follows.
const SITE: &str = "site/";
const REPLICATION: &str = "replication/";

/// How long a change waits for an earlier one. This bounds the queue.
const TURN_MAX: Duration = Duration::from_secs(10);

/// The sites and replications of a cluster, for one leadership.
pub struct Registry {
    pub(crate) service: Arc<dyn MetaService>,
    pub(crate) who: Arc<Credentials>,
    pub(crate) clock: Arc<dyn Clock>,
    driver: Arc<Driver>,
    /// Held while records are checked and changed.
    turn: tokio::sync::Mutex<()>,
    live: Mutex<Live>,
}

impl Registry {
    /// `service` must be the one that mounts use, so that changes recall their leases.
    pub fn new(
        service: Arc<dyn MetaService>,
        driver: Arc<Driver>,
        who: Arc<Credentials>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Registry> {
        Arc::new(Registry { service, who, clock, driver, turn: Default::default(), live: Mutex::default() })
    }

    /// Carries out a request, durably.
    #[border::boxed]
    pub async fn handle(&self, by: &str, request: ReplicationRequest) -> AdminAnswer {
        let (what, done) = match request {
            ReplicationRequest::Status => return AdminAnswer::Sites(self.report().await),
            ReplicationRequest::PutSite(spec) => {
                (format!("put site {}", spec.name), self.put_site(spec).await)
            }
            ReplicationRequest::RemoveSite { name } => {
                (format!("remove site {name}"), self.remove_site(&name).await)
            }
            ReplicationRequest::Create { spec, role } => {
                (format!("create {} as {role}", spec.name), self.create(spec, role).await)
            }
            ReplicationRequest::Change { name, change } => {
                (format!("{change:?} {name}"), self.change(&name, change).await)
            }
        };
        if let Err(Error { kind, message }) = done {
            let code = match kind {
                ErrorKind::Unavailable => Code::Unavailable,
                ErrorKind::NotFound => Code::NotFound,
                ErrorKind::NoSpace => Code::Full,
                ErrorKind::SplitBrain => Code::SplitBrain,
                _ => Code::Refused,
            };
            return AdminAnswer::coded(code, message);
        }
        tracing::info!(by, what, "handled a request about replication");
        AdminAnswer::Sites(self.report().await)
    }

    /// Answers the periodic call of the replicator on `node`.
    pub fn check_in(&self, node: &str, report: CheckIn) -> Assignment {
        let (sites, records) = (self.sites(), self.records());
        let mut live = self.live();
        match live.check_in(node, report, self.clock.elapsed()) {
            Ok(()) => {
                let tasks = records.into_iter().map(|record| live.task(record)).collect();
                Assignment { standby_for: None, sites, tasks, feature_level: self.driver.level() }
            }
            Err(other) => Assignment { standby_for: Some(other), ..Assignment::default() },
        }
    }

    async fn put_site(&self, spec: SiteSpec) -> Result<(), Error> {
        validate::site(&spec)?;
        let (name, cluster) = (&spec.name, spec.identity.cluster);
        require(
            cluster != self.who.name().cluster,
            "that is this cluster's own ID; use the export of the other site",
        )?;
        let _turn = self.turn().await?;
        let (known, others): (Vec<_>, Vec<_>) = self.sites().into_iter().partition(|site| site.name == *name);
        require(
            known.iter().all(|site| site.identity.cluster == cluster),
            format!("site {name} is another cluster than {cluster}; remove it first, or choose another name"),
        )?;
        if let Some(twin) = others.iter().find(|site| site.identity.cluster == cluster) {
            return Err(refused(format!("cluster {cluster} is already known as site {}", twin.name)));
        }
        require(others.len() < SITES_MAX, format!("there are {SITES_MAX} sites already; remove one first"))?;
        self.driver.put_record(&format!("{SITE}{name}"), &spec).await.map_err(unavailable)
    }

    async fn remove_site(&self, name: &str) -> Result<(), Error> {
        let _turn = self.turn().await?;
        if let Some(user) = self.records().iter().find(|record| record.spec.site == name) {
            return Err(refused(format!("replication {} uses site {name}; delete it first", user.spec.name)));
        }
        match self.has_site(name) {
            true => self.driver.delete_record(&format!("{SITE}{name}")).await.map_err(unavailable),
            false => Ok(()),
        }
    }

    async fn create(&self, asked: ReplicationSpec, role: ReplicationRole) -> Result<(), Error> {
        validate::replication(&asked)?;
        let _turn = self.turn().await?;
        let two_way = matches!(role, ReplicationRole::Arbiter | ReplicationRole::Member);
        let spec = validate::paired(asked.clone())?;
        if let Some(known) = self.record(&spec.name) {
            // Release 0.4 stored the request as it was.
            let is_same = (known.spec == spec || known.spec == asked) && known.two_way == two_way;
            require(is_same, format!("replication {} already exists with other settings", spec.name))?;
            return self.enlist(&known, role).await;
        }
        require(
            self.has_site(&spec.site),
            format!("site {} does not exist; add it with `holdfast site add`", spec.site),
        )?;
        require(
            spec.pair_names.is_empty() || Feature::NamedPairs.is_in(self.driver.level()),
            "pairing several volumes by name needs feature level 4; finish the upgrade, or create one replication for each volume",
        )?;
        let id = self.number_after(self.records().iter().map(|record| record.id).max().unwrap_or(0));
        let record = Record { id, volume_ids: self.free_volumes(&spec.volumes).await?, spec, two_way };
        // The record comes first, so that an interrupted creation is listed, and can be repeated or deleted.
        self.put(&record).await?;
        let enlisted = self.enlist(&record, role).await;
        if enlisted.as_ref().is_err_and(|error| error.kind != ErrorKind::Unavailable) {
            self.forget(&record).await?;
        }
        enlisted
    }

    /// The IDs of volumes, which must not belong to a replication yet.
    async fn free_volumes(&self, names: &[String]) -> Result<Vec<u32>, Error> {
        let (records, mut ids) = (self.records(), Vec::new());
        let total = names.len() + records.iter().map(|record| record.volume_ids.len()).sum::<usize>();
        require(
            total <= REPLICATED_VOLUMES_MAX,
            format!("at most {REPLICATED_VOLUMES_MAX} volumes can be replicated"),
        )?;
        for name in names {
            let found = volumes::volume_named(self.service.as_ref(), name).await.map_err(unavailable)?;
            let id =
                found.ok_or_else(|| refused(format!("volume {name} does not exist; create it first")))?.id.0;
            if let Some(owner) = records.iter().find(|record| record.volume_ids.contains(&id)) {
                return Err(refused(format!(
                    "volume {name} already belongs to replication {}",
                    owner.spec.name
                )));
            }
            ids.push(id);
        }
        Ok(ids)
    }

    /// Gives the volumes their first role.
    async fn enlist(&self, record: &Record, role: ReplicationRole) -> Result<(), Error> {
        let (service, name, volumes) = (self.service.as_ref(), &record.spec.name, record.volumes());
        match role {
            ReplicationRole::Primary => control::create(service, name, &volumes, Role::Primary).await,
            ReplicationRole::Secondary => control::create(service, name, &volumes, Role::Secondary).await,
            ReplicationRole::Arbiter => two_way::control::create(service, &volumes, Side::Arbiter).await,
            ReplicationRole::Member => two_way::control::create(service, &volumes, Side::Member).await,
            ReplicationRole::Unknown => {
                Err(refused("the role must be primary, secondary, arbiter or member"))
            }
        }
    }

    async fn change(&self, name: &str, change: Change) -> Result<(), Error> {
        let turn = self.turn().await?;
        let Some(mut record) = self.record(name) else {
            let why = format!("replication {name} does not exist; see `holdfast replication status`");
            return require(change == Change::Delete, why);
        };
        match change {
            Change::Set { rpo_seconds, paused } => {
                record.spec.rpo_seconds = rpo_seconds.unwrap_or(record.spec.rpo_seconds);
                record.spec.paused = paused.unwrap_or(record.spec.paused);
                validate::replication(&record.spec)?;
                self.put(&record).await
            }
            Change::Delete => {
                match record.two_way {
                    true => two_way::control::delete(self.service.as_ref(), &record.volumes()).await?,
                    false => control::delete(self.service.as_ref(), name).await?,
                }
                self.forget(&record).await
            }
            _ => {
                // A long rollback must not delay the failover of other replications.
                drop(turn);
                self.operate(&record, change).await
            }
        }
    }

    /// Carries out a change that leaves the record as it is.
    async fn operate(&self, record: &Record, change: Change) -> Result<(), Error> {
        let (service, ReplicationSpec { name, site, paused, .. }) = (self.service.as_ref(), &record.spec);
        let needs_link = matches!(change, Change::Sync | Change::Verify | Change::Demote);
        require(!(needs_link && *paused), format!("replication {name} is paused; resume it first"))?;
        match (change, record.two_way) {
            (Change::Set { .. } | Change::Delete, _) | (Change::Sync, true) => {}
            (Change::Verify, _) => {
                self.request(record, |requested| &mut requested.verifications);
                return Ok(());
            }
            (Change::Resync { .. }, true) => two_way::control::resync(service, &record.volumes()).await?,
            (_, true) => {
                return Err(refused(format!(
                    "{name} replicates both ways, and this request is for one-way replications"
                )));
            }
            (Change::Sync, false) => {
                let is_sender =
                    matches!(control::state(service, name).await?.role, Role::Primary | Role::Demoting);
                require(
                    is_sender,
                    format!("this site only receives {name}; run the command at site {site}"),
                )?;
            }
            (Change::Demote, false) => control::demote(service, name).await?,
            (Change::Promote { force_epoch }, false) => {
                _ = control::promote(service, name, force_epoch).await?
            }
            (Change::Resync { epoch }, false) => _ = control::resync(service, name, epoch).await?,
        }
        self.request(record, |requested| &mut requested.syncs);
        Ok(())
    }

    fn request(&self, record: &Record, kind: fn(&mut Requested) -> &mut Requests) {
        let mut live = self.live();
        let requests = kind(live.requests.entry(record.id).or_default());
        requests.requested = self.number_after(requests.requested);
    }

    /// Numbers follow the clock, in milliseconds, so that the next leader does not repeat one.
    fn number_after(&self, last: u64) -> u64 {
        (self.clock.now().0.unsigned_abs() / 1_000_000).max(last + 1)
    }

    pub(crate) fn sites(&self) -> Vec<SiteSpec> {
        self.driver.records_under(SITE).into_values().collect()
    }

    fn has_site(&self, name: &str) -> bool {
        self.driver.record::<SiteSpec>(&format!("{SITE}{name}")).is_some()
    }

    pub(crate) fn records(&self) -> Vec<Record> {
        self.driver.records_under(REPLICATION).into_values().collect()
    }

    fn record(&self, name: &str) -> Option<Record> {
        self.driver.record(&format!("{REPLICATION}{name}"))
    }

    async fn put(&self, record: &Record) -> Result<(), Error> {
        self.driver
            .put_record(&format!("{REPLICATION}{}", record.spec.name), record)
            .await
            .map_err(unavailable)
    }

    async fn forget(&self, record: &Record) -> Result<(), Error> {
        self.live().requests.remove(&record.id);
        self.driver.delete_record(&format!("{REPLICATION}{}", record.spec.name)).await.map_err(unavailable)
    }

    async fn turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
        let turn = tokio::time::timeout(TURN_MAX, self.turn.lock()).await;
        turn.map_err(|_| unavailable("another change of a replication is in progress; try again"))
    }

    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        self.live.lock()
    }
}
