//! The end-to-end tests of a Kubernetes cluster.

mod api_away;
mod api_cut;
mod apps;
mod arenas;
mod backups;
mod bad_input;
mod block;
mod ca_rotation;
mod ca_secret;
mod cache;
mod churn;
mod claim;
mod console;
mod copies;
mod deleted_node;
mod disaster;
mod doctor;
mod drain;
mod external_storage;
mod failover;
mod gateways;
mod gitops;
mod growth;
mod kills;
mod kms;
mod leader;
mod loads;
mod locality;
mod machines;
mod metadata_servers;
mod migrate;
mod modes;
mod monitoring;
mod neighbors;
mod node_pool;
mod nodes;
mod other_ways;
mod ours;
mod outages;
mod partitions;
mod platforms;
mod plugin;
mod policies;
mod published;
mod rebuild;
mod recover_sets;
mod reinstall;
mod replication;
mod restore;
mod rights;
mod sanity;
mod scale;
mod secrets;
mod shared;
mod snapshots;
mod steps;
mod teardown;
mod tenants;
mod upgrade;
mod upkeep;
mod values;
mod work;

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::cluster::Cluster;

/// A test either ran and was right, or needs something that is not there.
pub enum Outcome {
    /// All was right.
    Passed,
    /// It did not run, for want of this.
    Skipped(String),
}

type Check = fn(&Cluster, &str) -> anyhow::Result<Outcome>;

const CHECKS: &[(&str, Check)] = &[
    ("values", values::run),
    ("claim", claim::run),
    ("modes", modes::run),
    ("ephemeral", other_ways::ephemeral),
    ("by-hand", other_ways::by_hand),
    ("sanity", sanity::run),
    ("nodes", nodes::run),
    ("shared", shared::run),
    ("bad-input", bad_input::run),
    ("rights", rights::run),
    ("secrets", secrets::run),
];

/// These take minutes each, and end what others may use: they run when they are named.
const LONG: &[(&str, Check)] = &[
    ("platforms", platforms::run),
    ("release", published::install),
    ("release-upgrade", published::upgrade),
    ("deleted-node", deleted_node::run),
    ("reinstall", reinstall::run),
    ("restore", restore::run),
    ("copies", copies::run),
    ("snapshots", snapshots::run),
    ("policies", policies::run),
    ("cache", cache::run),
    ("kms", kms::run),
    ("migrate", migrate::run),
    ("gitops", gitops::run),
    ("growth", growth::run),
    ("preferred", locality::preferred),
    ("strict", locality::strict),
    ("capacity", locality::capacity),
    ("rename", upkeep::rename),
    ("stretch", upkeep::stretch),
    ("gateways", gateways::run),
    ("replication", replication::run),
    ("plugin", plugin::run),
    ("console", console::run),
    ("rebuild", rebuild::run),
    ("backups", backups::run),
    ("backups-source", backups::source),
    ("backups-share", backups::share),
    ("trusted", tenants::trusted),
    ("access", tenants::access),
    ("access-outage", tenants::access_outage),
    ("quotas", tenants::quotas),
    ("disaster-before", disaster::before),
    ("disaster-after", disaster::after),
    ("monitoring", monitoring::run),
    ("neighbor-prometheus", neighbors::prometheus),
    ("neighbor-velero", neighbors::velero),
    ("neighbor-cnpg", neighbors::cnpg),
    ("doctor", doctor::run),
    ("kills", kills::run),
    ("leader", leader::run),
    ("ca-rotation", ca_rotation::run),
    ("ca-secret", ca_secret::run),
    ("outages", outages::run),
    ("machines", machines::run),
    ("failover", failover::run),
    ("drain", drain::run),
    ("host-root", teardown::host_root),
    ("delete-in-outage", teardown::outage),
    ("node-pool", node_pool::one_by_one),
    ("node-pool-at-once", node_pool::at_once),
    ("api-away", api_away::run),
    ("api-cut", api_cut::run),
    ("external-storage", external_storage::run),
    ("block", block::run),
    ("block-faults", block::faults),
    ("block-cycles", block::cycles),
    ("block-sanity", sanity::block),
    ("block-external-storage", external_storage::block),
    ("churn", churn::run),
    ("arenas", arenas::run),
    ("partitions", partitions::run),
    ("metadata-servers", metadata_servers::run),
    ("recover-sets", recover_sets::run),
    ("scale", scale::run),
];

/// The tag of a second Holdfast image, to upgrade to.
pub const SECOND_TAG: &str = "2";

/// The checks that need that image.
pub const NEED_SECOND_IMAGE: [&str; 3] = ["kills", "platforms", "monitoring"];

/// The results of tests.
#[derive(Default)]
pub struct Tally {
    /// How many passed.
    pub passed: u64,
    /// Those that failed, with their errors.
    pub failed: Vec<(&'static str, String)>,
    /// Those that did not run, with what they lack.
    pub skipped: Vec<(&'static str, String)>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed.len())?;
        if !self.skipped.is_empty() {
            write!(f, ", {} skipped", self.skipped.len())?;
        }
        Ok(())
    }
}

/// Runs the tests with these names, or all, with pods made of `image`.
pub fn run(cluster: &Cluster, image: &str, names: &[String]) -> anyhow::Result<Tally> {
    let known: Vec<&str> = CHECKS.iter().chain(LONG).map(|(name, _)| *name).collect();
    for name in names {
        ensure!(known.contains(&name.as_str()), "there is no test {name}; there are {}", known.join(", "));
    }
    let mut tally = Tally::default();
    let wanted: Vec<_> = match names {
        [] => CHECKS.iter().collect(),
        names => CHECKS.iter().chain(LONG).filter(|(name, _)| names.iter().any(|one| one == name)).collect(),
    };
    for (name, _) in wanted {
        let began = Instant::now();
        let outcome = run_one(cluster, image, name);
        let seconds = began.elapsed().as_secs_f64();
        match outcome {
            Ok(Outcome::Passed) => {
                tally.passed += 1;
                println!("{name}: ok in {seconds:.1} s");
            }
            Ok(Outcome::Skipped(need)) => {
                println!("SKIPPED {name}: {need}");
                tally.skipped.push((*name, need));
            }
            Err(error) => {
                println!("{name}: FAILED: {error:#}");
                tally.failed.push((*name, format!("{error:#}")));
            }
        }
    }
    Ok(tally)
}

/// Runs one test in a namespace of its own.
pub fn run_one(cluster: &Cluster, image: &str, name: &str) -> anyhow::Result<Outcome> {
    let found = CHECKS.iter().chain(LONG).find(|(known, _)| *known == name);
    let (_, check) = found.with_context(|| format!("there is no test {name}"))?;
    let namespace = Namespace::make(cluster, name)?;
    let outcome = check(cluster, image).inspect_err(|_| println!("{}", cluster.explain(&namespace.name)))?;
    namespace.remove().map(|()| outcome)
}

/// What the cluster lacks for tests with claims.
fn missing_class(cluster: &Cluster) -> anyhow::Result<Option<String>> {
    let classes = cluster.ask(&["get", "storageclasses", "--output=name"])?;
    let there = classes.lines().any(|class| class == "storageclass.storage.k8s.io/holdfast");
    Ok((!there).then(|| "the cluster has no StorageClass holdfast".to_owned()))
}

/// The namespace of a test.
fn namespace_of(test: &str) -> String {
    format!("holdfast-e2e-{test}")
}

/// What it takes to end a few pods and to give their volumes back.
const REMOVE_MAX: Duration = Duration::from_secs(90);

/// A test's own namespace.
struct Namespace<'a> {
    cluster: &'a Cluster,
    name: String,
}

impl Namespace<'_> {
    /// An empty one; what an interrupted test left is removed first.
    fn make<'a>(cluster: &'a Cluster, test: &str) -> anyhow::Result<Namespace<'a>> {
        let namespace = Namespace { cluster, name: namespace_of(test) };
        namespace.remove()?;
        cluster.ask(&["create", "namespace", &namespace.name])?;
        // Test pods reach into the folders of their node.
        let label = "pod-security.kubernetes.io/enforce=privileged";
        cluster.ask(&["label", "namespace", &namespace.name, label])?;
        Ok(namespace)
    }

    /// Ends its pods, and sees that the volumes of its claims go with it.
    fn remove(&self) -> anyhow::Result<()> {
        let names = "--output=jsonpath={.items[*].spec.volumeName}";
        let volumes = self.cluster.ask(&["get", "pvc", "--namespace", &self.name, names])?;
        self.cluster.wait(REMOVE_MAX, &["delete", "namespace", "--ignore-not-found", &self.name])?;
        if !volumes.is_empty() {
            let deleted = ["wait", "persistentvolume", "--for=delete"].into_iter().chain(volumes.split(' '));
            self.cluster
                .wait(REMOVE_MAX, &deleted.collect::<Vec<_>>())
                .context("the volumes of deleted claims stay")?;
        }
        Ok(())
    }
}
