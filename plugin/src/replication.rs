//! `holdfast replication`: creates replications, shows their state, and fails over.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use local_server::runtime::on_this_thread;
use namespace::replication::KEPT_PREFIX;
use status::replication::{
    ReplicationChange as Change, ReplicationReport, ReplicationRequest, ReplicationRole, ReplicationSpec,
    ReplicationState, Requests, SitesReport,
};
use status::text::listed;

use crate::args::{Named, ReplicationArgs, ReplicationWhat as What, SiteRoleArg};
use crate::confirm::Question;
use crate::job::Watch;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::site::ask;
use crate::table::Table;
use crate::text::{escaped, span, time};

/// How often a command that waits reads the state.
const POLL: Duration = Duration::from_millis(200);

/// Runs a subcommand of `replication`.
pub fn run(args: &ReplicationArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(handle(&server, &args.what)).map(|()| ExitCode::SUCCESS)
}

async fn handle(server: &Server, what: &What) -> anyhow::Result<()> {
    let one = |name| Target { server, name };
    let done = match what {
        What::Status { name, json } => {
            let all = match name {
                Some(name) => vec![one(name).read().await?],
                None => ask(server, ReplicationRequest::Status).await?.replications,
            };
            return if *json { print_json(&all) } else { print(listing(&all)) };
        }
        What::Create { name, volumes, site, role, rpo } => {
            let (site, role) = (site.clone(), ReplicationRole::from(*role));
            let (volumes, pair_names) = split_pairs(volumes);
            let done =
                format!("created replication {name} as the {role}; site {site} needs one of the same name");
            let spec = ReplicationSpec {
                name: name.clone(),
                site,
                volumes,
                pair_names,
                rpo_seconds: *rpo,
                paused: false,
            };
            ask(server, ReplicationRequest::Create { spec, role }).await?;
            done
        }
        What::Set { name, rpo } => {
            one(name).change(Change::Set { rpo_seconds: Some(*rpo), paused: None }).await?;
            format!("the recovery point objective of {name} is now {}", span(*rpo))
        }
        What::Pause(Named { name }) => one(name).set_paused(true).await?,
        What::Resume(Named { name }) => one(name).set_paused(false).await?,
        What::Sync(Named { name }) => {
            let report = one(name).request(Change::Sync, |report| report.syncs).await?;
            ensure!(
                report.skipped_files == 0,
                "the round is complete, except for skipped files: {}",
                escaped(&report.skipped.unwrap_or_default())
            );
            format!("site {} has all earlier changes of {name}", report.spec.site)
        }
        What::Verify(Named { name }) => one(name).verify().await?,
        What::Demote(Named { name }) => one(name).demote().await?,
        What::Promote { name, force, yes } => one(name).promote(*force, *yes).await?,
        What::Resync(Named { name }) => one(name).resync().await?,
        What::Delete { name, yes } => {
            one(name).read().await?;
            let effect = format!("replicating the volumes of {name} again would take a full transfer");
            Question::new(format!(
                "Delete replication {name} at this site? Its volumes keep their data, but {effect}."
            ))
            .or_refuse(format!("{effect}; add --yes to delete it"))
            .ask(*yes)?;
            one(name).change(Change::Delete).await?;
            format!("deleted replication {name} at this site; its volumes keep their data")
        }
    };
    print_line(done)
}

/// The volumes and the pair names of arguments of the form `VOLUME[=PAIR]`. There are no names unless an argument has one.
fn split_pairs(arguments: &[String]) -> (Vec<String>, Vec<String>) {
    if !arguments.iter().any(|argument| argument.contains('=')) {
        return (arguments.to_vec(), Vec::new());
    }
    let pairs = arguments.iter().map(String::as_str).map(|one| one.split_once('=').unwrap_or((one, one)));
    pairs.map(|(volume, pair)| (volume.to_owned(), pair.to_owned())).unzip()
}

/// The replication that a command names.
struct Target<'a> {
    server: &'a Server,
    name: &'a str,
}

impl Target<'_> {
    async fn set_paused(&self, paused: bool) -> anyhow::Result<String> {
        self.change(Change::Set { rpo_seconds: None, paused: Some(paused) }).await?;
        Ok(format!("{} replication {}", if paused { "paused" } else { "resumed" }, self.name))
    }

    async fn verify(&self) -> anyhow::Result<String> {
        let report = self.request(Change::Verify, |report| report.verifications).await?;
        let result = report.verification.context(UNEXPECTED)?;
        if let Some(why) = result.error {
            bail!("cannot verify {}: {why}", self.name);
        }
        let files: String = result.files.iter().map(|file| format!("\n  {}", escaped(file))).collect();
        ensure!(
            result.different.is_empty(),
            "the sites have different content in {}{files}",
            listed(&result.different)
        );
        ensure!(
            report.skipped_files == 0,
            "the sites differ in skipped files: {}",
            escaped(&report.skipped.unwrap_or_default())
        );
        let is_two_way = matches!(report.role, ReplicationRole::Arbiter | ReplicationRole::Member);
        let except = if is_two_way { ", apart from changes that are still being replicated" } else { "" };
        Ok(format!("both sites have the same content in {}{except}", listed(&report.spec.volumes)))
    }

    async fn demote(&self) -> anyhow::Result<String> {
        // A site forgets its skipped files when it becomes a secondary, so they are read first.
        let before = self.read().await?;
        self.change(Change::Demote).await?;
        let report = self.wait(|report| report.role == ReplicationRole::Secondary).await?;
        let site = &report.spec.site;
        let warning = before.skipped.or(report.skipped).map_or(String::new(), |files| {
            format!(
                "\nwarning: some files were incomplete before the final round: {}. Check `replication status` at site \
                 {site} before you promote it",
                escaped(&files)
            )
        });
        Ok(format!("this site is now a secondary of {}; promote site {site} next{warning}", self.name))
    }

    async fn promote(&self, force: bool, yes: bool) -> anyhow::Result<String> {
        let before = self.read().await?;
        if force {
            let (name, site) = (self.name, &before.spec.site);
            let effect = format!("Changes that have not arrived from site {site} will be missing.");
            Question::new(format!("Force this site to be the primary of {name}? {effect}")).ask(yes)?;
        }
        let promote = async |force_epoch| self.find(self.change(Change::Promote { force_epoch }).await?);
        let mut after = promote(force.then_some(before.epoch)).await?;
        // Each request works for some seconds, and there may be no replicator to continue.
        while after.state == ReplicationState::Promoting {
            note("still rolling back an incomplete transfer, or counting the files under quotas");
            tokio::time::sleep(POLL).await;
            after = promote(None).await?;
        }
        let promoted = self.wait(|report| report.role == ReplicationRole::Primary).await?;
        let point = after.last_sync.filter(|_| before.role == ReplicationRole::Secondary);
        let point = point.map(|at| format!(", with the data of {}", time(at))).unwrap_or_default();
        Ok(format!("this site is now the primary of {}{point}{}", self.name, incomplete_warning(&promoted)))
    }

    async fn resync(&self) -> anyhow::Result<String> {
        let ReplicationReport { spec, role, epoch, .. } = self.read().await?;
        self.change(Change::Resync { epoch }).await?;
        if matches!(role, ReplicationRole::Arbiter | ReplicationRole::Member) {
            return Ok(format!("the sites merge all their files once site {} has resynced too", spec.site));
        }
        let kept = listed(spec.volumes.iter().map(|volume| format!("{volume}@diverged-{epoch}")));
        Ok(format!("this site now follows site {}; its previous state is kept as {kept}", spec.site))
    }

    /// Asks the replicator for something, and waits until it is finished.
    async fn request(
        &self,
        change: Change,
        of: fn(&ReplicationReport) -> Requests,
    ) -> anyhow::Result<ReplicationReport> {
        loop {
            let number = of(&self.find(self.change(change).await?)?).requested;
            // A new metadata leader knows no earlier request.
            let report = self.wait(|now| of(now).finished >= number || of(now).requested < number).await?;
            if of(&report).finished >= number {
                return Ok(report);
            }
        }
    }

    /// Waits for a condition, and explains delays. Fails in a state that only an administrator can end.
    async fn wait(&self, is_done: impl Fn(&ReplicationReport) -> bool) -> anyhow::Result<ReplicationReport> {
        let mut watch = Watch::start();
        loop {
            let report = self.read().await?;
            match report.state {
                _ if is_done(&report) => return Ok(report),
                ReplicationState::SplitBrain => bail!(report.message.unwrap_or_default()),
                _ => watch.explain(report.message),
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn change(&self, change: Change) -> anyhow::Result<SitesReport> {
        ask(self.server, ReplicationRequest::Change { name: self.name.to_owned(), change }).await
    }

    async fn read(&self) -> anyhow::Result<ReplicationReport> {
        self.find(ask(self.server, ReplicationRequest::Status).await?)
    }

    fn find(&self, report: SitesReport) -> anyhow::Result<ReplicationReport> {
        report.replications.into_iter().find(|one| one.spec.name == self.name).with_context(|| {
            format!(
                "replication {} does not exist; see {}",
                self.name,
                self.server.command("replication status")
            )
        })
    }
}

/// A line about the files that a failover lands on without all of their data, or nothing.
fn incomplete_warning(report: &ReplicationReport) -> String {
    report.skipped.as_ref().map_or(String::new(), |files| {
        format!(
            "\nwarning: some data was not replicated, and reads of it fail: {}. Earlier versions may be in the snapshots \
             named {KEPT_PREFIX}ID",
            escaped(files)
        )
    })
}

/// A table of replications, followed by their messages.
pub fn listing(all: &[ReplicationReport]) -> String {
    let mut table = Table::new(&["REPLICATION", "SITE", "ROLE", "EPOCH", "STATE", "LAG", "RPO", "VOLUMES"]);
    let mut messages = String::new();
    for one in all {
        let ReplicationReport { spec, role, epoch, state, message, lag_seconds, rpo_met, conflicts, .. } =
            one;
        table.row([
            spec.name.clone(),
            spec.site.clone(),
            role.to_string(),
            epoch.to_string(),
            state.to_string(),
            lag_seconds.map_or("-".into(), span),
            format!("{}, {}", span(spec.rpo_seconds), if *rpo_met { "met" } else { "not met" }),
            listed(&spec.volumes),
        ]);
        let conflicts = (*conflicts > 0).then(|| {
            format!("{}; see `holdfast conflict list`", crate::text::count(*conflicts, "unresolved conflict"))
        });
        messages.extend(
            message
                .iter()
                .chain(one.skipped.iter().filter(|_| *state != ReplicationState::Degraded))
                .chain(&one.warning)
                .chain(&conflicts)
                .map(|why| format!("{}: {}\n", spec.name, escaped(why))),
        );
    }
    format!("{table}{messages}")
}

impl From<SiteRoleArg> for ReplicationRole {
    fn from(role: SiteRoleArg) -> ReplicationRole {
        match role {
            SiteRoleArg::Primary => ReplicationRole::Primary,
            SiteRoleArg::Secondary => ReplicationRole::Secondary,
            SiteRoleArg::Arbiter => ReplicationRole::Arbiter,
            SiteRoleArg::Member => ReplicationRole::Member,
        }
    }
}
