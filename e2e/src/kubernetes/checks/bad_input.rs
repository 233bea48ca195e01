//! Invalid input on a cluster: each is refused with a sentence that helps, or reported by a status with what to do, and
//! nothing is changed by it.

mod claims;
mod resources;
mod site;

use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::Outcome;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::release;

/// A case: what is wrong, what is done, and what has to stand in what the user reads.
struct Case(&'static str, Done, &'static str);

/// What a user does.
enum Done {
    /// `helm upgrade` with these values.
    Upgrade(&'static str),
    /// `kubectl apply` of a resource in the namespace of Holdfast, or in another one if it names that.
    Apply(&'static str),
    /// `kubectl patch` of the Cluster.
    Patch(&'static str),
    /// A claim with this spec, of a class like ours with these fields more.
    Claim(&'static str, &'static str),
    /// Something of the machines, by words and by what answers the sentence.
    Site(&'static str, fn(&Cluster, &str) -> anyhow::Result<String>),
}

use Done::{Apply, Claim, Patch, Site, Upgrade};

const CASES: &[Case] = &[
    Case(
        "a value that does not exist",
        Upgrade("cluster: {storage: {device: [/dev/sdb]}}"),
        "'device' not allowed",
    ),
    Case("a value of another type", Upgrade("cluster: {redundancy: 2}"), "/cluster/redundancy"),
    Case(
        "a second release",
        Site("helm install second", site::second_release),
        "helm upgrade holdfast --namespace holdfast-system",
    ),
    Case(
        "a field that does not exist",
        Apply("{kind: Cluster, metadata: {name: wrong}, spec: {redundency: 'replica:2'}}"),
        "unknown field \"spec.redundency\"",
    ),
    Case(
        "no number of copies",
        Apply("{kind: Cluster, metadata: {name: wrong}, spec: {redundancy: 'replica:9'}}"),
        "spec.redundancy in body should match",
    ),
    Case(
        "no size",
        Apply("{kind: Cluster, metadata: {name: wrong}, spec: {storage: {directory: {size: 100g}}}}"),
        "storage.directory.size must be a size greater than 0, for example 100Gi",
    ),
    Case(
        "a Snapshot in another namespace",
        Apply("{kind: Snapshot, metadata: {name: wrong, namespace: default}, spec: {volumes: [1]}}"),
        "add --namespace holdfast-system",
    ),
    Case(
        "a Cluster in another namespace",
        Apply("{kind: Cluster, metadata: {name: wrong, namespace: default}, spec: {}}"),
        "add --namespace holdfast-system",
    ),
    Case(
        "a second Cluster",
        Apply("{kind: Cluster, metadata: {name: wrong}, spec: {}}"),
        "Cluster holdfast already manages these nodes",
    ),
    Case("more copies than nodes", Patch("{redundancy: 'replica:8'}"), "8 copies on separate nodes"),
    Case(
        "storage nodes that there are not",
        Patch("{storage: {nodeSelector: {disks: many}}}"),
        "no node matches spec.storage.nodeSelector (disks=many)",
    ),
    Case(
        "a quantity that is none",
        Patch("{client: {resources: {limits: {memory: much}}}}"),
        "quantities must match the regular expression",
    ),
    Case(
        "another clusterID",
        Patch("{clusterID: 00000000-0000-4000-8000-000000000000}"),
        "clusterID cannot be changed",
    ),
    Case("an erasure without its confirmation", Patch("{erase: 'yes'}"), "so nothing is erased"),
    Case(
        "a device with foreign data",
        Site("ext4 on a device of spec.storage.devices", site::foreign_device),
        "choose another disk, or see",
    ),
    Case(
        "a Volume without a size",
        Apply("{kind: Volume, metadata: {name: wrong}, spec: {capacity: ten}}"),
        "capacity must be a size greater than 0, for example 10Gi",
    ),
    Case(
        "a Volume with more copies than nodes",
        Apply("{kind: Volume, metadata: {name: wrong}, spec: {capacity: 1Gi, redundancy: 'replica:8'}}"),
        "8 copies need 8 nodes with disks",
    ),
    Case(
        "a Volume of a number that there is not",
        Apply("{kind: Volume, metadata: {name: wrong}, spec: {capacity: 1Gi, volumeID: 4000000000}}"),
        "volume with ID 4000000000 does not exist",
    ),
    Case("a misspelt parameter", Claim("", "parameters: {replicaz: '3'}"), "unknown parameter \"replicaz\""),
    Case(
        "a parameter without its unit",
        Claim("", "parameters: {redundancy: '3'}"),
        "use replica:1 to replica:8",
    ),
    Case(
        "a class with more copies than nodes",
        Claim("", "parameters: {redundancy: 'replica:8'}"),
        "8 copies need 8 nodes with disks",
    ),
    Case(
        "a mount option that there is not",
        Claim("", "mountOptions: [nolock]"),
        "mount option \"nolock\" is not supported",
    ),
    Case("a block device by its class", Claim("", "parameters: {block: \"true\"}"), "volumeMode: Block"),
    Case(
        "a claim larger than what is free",
        Site("a claim of 1000Ti", claims::too_large),
        "the disks have room for",
    ),
    Case("a node without FUSE", Site("/dev/fuse removed for the driver", site::no_fuse), "modprobe fuse"),
    Case(
        "Pod Security that forbids our pods",
        Site("the namespace enforces \"restricted\"", site::pod_security),
        "pod-security.kubernetes.io/enforce=privileged",
    ),
];

/// An answer of the API server, a controller or the operator takes seconds at most.
const TOLD_MAX: Duration = Duration::from_secs(90);

/// Until the operator has made of a Cluster what it was before.
const BACK_MAX: Duration = Duration::from_secs(120);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    println!("| wrong is | done | the user reads |\n|---|---|---|");
    let before = resources::state(cluster)?;
    for Case(name, done, expected) in CASES {
        let (words, told) = done.tell(cluster, image, expected).with_context(|| (*name).to_owned())?;
        ensure!(told.contains(expected), "{name}: nothing of {expected:?} stands in: {told}");
        println!(
            "| {name} | {words} | {} |",
            told.replace('|', "\\|").split_whitespace().collect::<Vec<_>>().join(" ")
        );
        resources::wait_as_before(cluster, &before)
            .with_context(|| format!("{name}: something is changed by it"))?;
    }
    Ok(Outcome::Passed)
}

impl Done {
    /// Does it, answers it as words with what the user reads, and takes it back.
    fn tell(&self, cluster: &Cluster, image: &str, expected: &str) -> anyhow::Result<(String, String)> {
        Ok(match self {
            Upgrade(values) => {
                let Err(error) = release::upgrade_with(cluster, values) else { bail!("Helm takes it") };
                (format!("`helm upgrade`: `{values}`"), last_lines(&error))
            }
            Apply(resource) => (format!("`{resource}`"), resources::apply(cluster, resource, expected)?),
            Patch(spec) => (format!("`kubectl patch`: `{spec}`"), resources::patch(cluster, spec, expected)?),
            Claim(spec, class) => {
                let words = [*spec, *class].concat();
                (format!("a claim: `{words}`"), claims::refused(cluster, spec, class, expected)?)
            }
            Site(words, done) => ((*words).to_owned(), done(cluster, image)?),
        })
    }
}

/// Of what a program printed that failed, the part behind the command and its exit.
fn last_lines(error: &anyhow::Error) -> String {
    let told = format!("{error:#}");
    let printed = told.split_once("failed: ").map_or(told.as_str(), |(_, printed)| printed);
    match printed.split_once('\n') {
        Some((exit, rest)) if exit.starts_with("exit status") => rest.to_owned(),
        _ => printed.to_owned(),
    }
}
