//! Planted facts for every check. They are here and not in the crate `doctor`, so that the suggested commands can be parsed.

mod causes;
mod faults;
mod sets;

use std::collections::BTreeSet;
use std::time::Instant;

use ::doctor::kubernetes::{self, Kubernetes};
use ::doctor::{CHECKS, Facts, examine};
use clap::Parser;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use status::finding::{Finding, Listing, Severity};
use status::members::{MemberRole, MemberStats, MountStats};
use status::overview::{Claim, Overview, Platform};
use status::volume::VolumeReport;
use status::{MetadataReport, Report, ScrubReport};
use uuid::Uuid;

use super::for_people;
use crate::args::Args;

const NOW: u64 = 1_000_000_000;
const NODES: [&str; 3] = ["n0", "n1", "n2"];

/// Three nodes with a replica and a disk each. The claim `apps/db` is mounted on `n1`, and `apps/web` nowhere.
struct World {
    overview: Overview,
    kubernetes: Kubernetes,
}

fn parsed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a valid document")
}

fn claim(id: u32, name: &str) -> Claim {
    let details = parsed(json!({
        "name": name, "id": id, "size_bytes": 100 << 20, "limit_bytes": 100 << 20, "used_bytes": 89 << 20, "inodes": 89,
        "limit_inodes": 100, "redundancy": "replica:3", "consistency": "strict", "mounted_on": [], "read_only": false,
        "snapshots": 0, "held_bytes": 0, "flattening": false, "rolling_back": false, "snapshot_schedule": "none",
        "trash_retention_seconds": 0,
    }));
    let (namespace, pods) = (Some("apps".into()), vec![format!("{name}-0")]);
    Claim { namespace, claim: Some(name.into()), pods, used_bytes: 1, details, ..Claim::unknown(name.into()) }
}

impl World {
    /// Its figures are just inside the thresholds.
    fn healthy() -> World {
        let mut overview = Overview::empty(NOW, Platform::Cluster);
        let mut report = Report::of_process(Uuid::nil(), 1, Instant::now());
        let cluster = kubernetes::Cluster {
            name: "holdfast".into(),
            phase: "Ready".into(),
            voters: 3,
            ..Default::default()
        };
        let mut kubernetes =
            Kubernetes { namespace: "storage".into(), clusters: Some(vec![cluster]), ..Default::default() };
        let replicas =
            NODES.map(|node| json!({"id": node, "address": format!("{node}:7400"), "state": "follows"}));
        for (number, node) in NODES.into_iter().enumerate() {
            report.disks.push(parsed(json!({
                "uuid": Uuid::from_u128(number as u128), "node": node, "path": "", "state": "ok", "data_bytes": 100,
                "free_bytes": 20, "withheld_bytes": 0, "fragments": 0, "checkpoints": 0,
            })));
            let member = json!({
                "node": node, "role": "client", "age_seconds": 0, "silent": false, "clock_offset_ms": number * 10_000, "level": 1,
                "figures": {"version": "0.10.0", "kernel": "5.12.0-1-amd64", "sizing": {"resident_bytes": 768 << 20}},
            });
            overview.nodes.push(parsed(json!({
                "name": node, "health": "healthy", "can_turn_off": true, "disks": [], "replica": replicas[number], "members": [member],
            })));
            let usual_kubelet_dir = "/var/lib/k0s/kubelet".into();
            kubernetes.nodes.push(kubernetes::Node {
                name: node.into(),
                is_ready: true,
                usual_kubelet_dir,
                ..Default::default()
            });
            for component in ["metadata", "client", "csi", "operator", "csi-controller"] {
                let (name, component) = (format!("{component}-{number}"), component.into());
                let pod = kubernetes::Pod {
                    name,
                    component,
                    node: node.into(),
                    ready_seconds: Some(99),
                    memory_request: Some(256 << 20),
                    ..Default::default()
                };
                kubernetes.pods.get_or_insert_default().push(pod);
            }
        }
        report.metadata = parsed(json!({
            "copies": 3, "applied": 0, "synced": 0, "log_used_bytes": 0, "log_bytes": 0, "purges": 0, "replicas": replicas,
            "backup_interval_seconds": 3600, "backup_age_seconds": 7800,
        }));
        report.scrub = Some(ScrubReport {
            last_pass: Some(NOW - 3 * 86_400),
            period_seconds: 86_400,
            ..Default::default()
        });
        (report.placement, report.data.copies, report.data.copies_now) = (Some(Default::default()), 3, 3);
        (overview.report, overview.claims, overview.totals.used_bytes) =
            (Some(report), vec![claim(1, "db"), claim(2, "web")], 1);
        overview.claims[0].mounts =
            parsed(json!([{"node": "n1", "figures": {"oldest_request_seconds": 29}}]));
        World { overview, kubernetes }
    }

    fn report(&mut self) -> &mut Report {
        self.overview.report.as_mut().expect("a report")
    }

    fn metadata(&mut self) -> &mut MetadataReport {
        self.report().metadata.as_mut().expect("metadata")
    }

    fn scrub(&mut self) -> &mut ScrubReport {
        self.report().scrub.as_mut().expect("a scrub")
    }

    /// The volume of `apps/db`.
    fn volume(&mut self) -> &mut VolumeReport {
        self.overview.claims[0].details.as_mut().expect("a volume")
    }

    fn mount(&mut self) -> &mut MountStats {
        self.overview.claims[0].mounts[0].stats.as_mut().expect("figures")
    }

    /// The client on `n1`.
    fn client(&mut self) -> &mut MemberStats {
        self.overview.nodes[1].members[0].stats.as_mut().expect("figures")
    }

    fn pod(&mut self, name: &str) -> &mut kubernetes::Pod {
        self.kubernetes.pods.iter_mut().flatten().find(|pod| pod.name == name).expect("a pod")
    }

    fn on_kubernetes(&self) -> Vec<Finding> {
        self.listed_on_kubernetes(Listing::ByCheck)
    }

    fn listed_on_kubernetes(&self, listing: Listing) -> Vec<Finding> {
        let (overview, kubernetes) = (&self.overview, Some(&self.kubernetes));
        examine(&Facts { overview, kubernetes, command: "kubectl holdfast", flags: "-n storage" }, listing)
    }

    fn elsewhere(&self, platform: Platform) -> Vec<Finding> {
        self.listed_elsewhere(platform, Listing::ByCheck)
    }

    fn listed_elsewhere(&self, platform: Platform, listing: Listing) -> Vec<Finding> {
        let mut overview = Overview { platform, ..self.overview.clone() };
        overview.claims.iter_mut().for_each(|claim| claim.namespace = None);
        examine(
            &Facts { overview: &overview, kubernetes: None, command: "holdfast", flags: "--data d" },
            listing,
        )
    }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let world = World::healthy();
    assert_eq!([world.on_kubernetes(), world.elsewhere(Platform::Cluster)].concat(), []);
}

#[test]
fn a_full_cache_and_a_volume_at_its_limit_are_no_findings_but_the_limit_is_explained() {
    let mut world = World::healthy();
    assert!(::doctor::notes(&world.overview).is_empty());
    world.mount().at_limits = vec!["maxIops".into()];
    world.overview.claims[0].policy = parsed(json!({
        "redundancy": "", "compression": "", "encryption": "", "dedupe": false, "options": {"maxIops": "500"},
    }));
    for state in ["loading", "full", "disk-full"] {
        faults::read_cache(&mut world, state);
        assert_eq!(world.on_kubernetes(), []);
    }
    let notes = ::doctor::notes(&world.overview);
    assert!(
        matches!(&notes[..], [note] if note.starts_with("apps/db is at its limit (maxIops: 500)")),
        "{notes:?}"
    );
}

#[test]
fn a_hint_is_shown_after_the_problems_and_is_none_itself() {
    let mut world = World::healthy();
    faults::small_writes(&mut world);
    let text = for_people(&["small-writes"], &world.listed_on_kubernetes(Listing::ByCause));
    assert!(text.starts_with("HINT small-writes: apps/db") && text.ends_with("found no problem\n"), "{text}");
    assert!(world.elsewhere(Platform::Cluster)[0].advice.contains("--consistency cached"));
    world.volume().inodes = 95;
    let checks = Vec::from_iter(world.on_kubernetes().into_iter().map(|finding| finding.check));
    assert_eq!(checks, ["full-claims", "small-writes"]);
}

#[test]
fn the_plan_of_a_deleted_volume_is_not_that_of_a_new_one_with_its_name() {
    for (own_plan, claims) in [("db", 1), ("db-2", 0)] {
        let mut world = World::healthy();
        faults::backups(&mut world).plans[0].overdue = true;
        world.volume().backups = parsed(json!({"plans": [own_plan]}));
        let found = world.on_kubernetes();
        assert!(matches!(&found[..], [finding] if finding.claims.len() == claims), "{found:?}");
    }
}

#[test]
fn an_unknown_storage_class_of_the_bucket_is_a_warning() {
    let mut world = World::healthy();
    faults::bucket(&mut world, "current", 0);
    world.report().bucket.as_mut().expect("a bucket").lifecycle_doubt = Some("CLOUDTIER".into());
    let found = world.on_kubernetes();
    assert!(
        matches!(&found[..], [one] if one.severity == Severity::Warning && one.cause.contains("CLOUDTIER")),
        "{found:?}"
    );
}

#[test]
fn data_disks_without_io_uring_get_a_hint() {
    for (role, has_hint) in
        [(MemberRole::Agent, true), (MemberRole::Standalone, true), (MemberRole::Metadata, false)]
    {
        let mut world = World::healthy();
        world.client().io_uring_error = Some("Operation not permitted".into());
        world.overview.nodes[1].members[0].role = role;
        let found = world.elsewhere(Platform::Cluster);
        let is_hint = |one: &Finding| {
            one.check == "kernels" && one.severity == Severity::Hint && one.cause.ends_with("not permitted")
        };
        assert_eq!(found.iter().any(is_hint), has_hint, "{found:?}");
    }
}

#[test]
fn a_replica_that_is_catching_up_is_no_finding_but_is_explained() {
    for (state, words) in [("receiving", "is receiving all rows"), ("catching-up", "is catching up")] {
        let mut world = World::healthy();
        world.metadata().replicas[2].lag = parsed(json!({"state": state, "seconds": 3600, "transfers": 1}));
        assert_eq!(world.on_kubernetes(), []);
        let notes = ::doctor::replica_notes(&world.overview);
        assert!(matches!(&notes[..], [note] if note.contains(words)), "{notes:?}");
    }
}

#[test]
fn each_planted_fault_is_named_with_its_claims_and_its_command() {
    let mut wrong = Vec::new();
    for (expected, command, plant) in faults::ALL {
        let mut world = World::healthy();
        plant(&mut world);
        let findings = world.on_kubernetes();
        let short = |one: &Finding| {
            format!("{} {:?} [{}]", one.check, one.severity, one.claims.join(" ").replace("apps/", ""))
        };
        let found = findings.iter().map(short).collect::<Vec<_>>().join(", ");
        if found != *expected || !findings[0].command.contains(command) {
            wrong.push(format!(
                "expected {expected} with `{command}`, got {found}:\n{}",
                for_people(&[], &findings)
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_suggested_holdfast_command_parses() {
    let mut commands = BTreeSet::new();
    for (_, _, plant) in faults::ALL {
        let mut world = World::healthy();
        plant(&mut world);
        for finding in [
            world.on_kubernetes(),
            world.elsewhere(Platform::Cluster),
            world.elsewhere(Platform::Standalone),
            world.listed_on_kubernetes(Listing::ByCause),
            world.listed_elsewhere(Platform::Cluster, Listing::ByCause),
        ]
        .concat()
        {
            assert!(
                [&finding.cause, &finding.advice, &finding.command].iter().all(|text| !text.is_empty()),
                "{finding:?}"
            );
            commands.insert(finding.command.trim_start_matches("kubectl ").to_owned());
        }
    }
    commands.retain(|command| command.starts_with("holdfast "));
    let refusal =
        |command: &String| Some(format!("{command}: {}", Args::try_parse_from(command.split(' ')).err()?));
    let refused: Vec<String> = commands.iter().filter_map(refusal).collect();
    assert!(commands.len() > 30 && refused.is_empty(), "{} commands; {refused:#?}", commands.len());
}

#[test]
fn every_check_has_a_fault_and_a_row_in_the_manual_and_the_runbooks_name_no_other() {
    let page = |name| {
        std::fs::read_to_string(format!("{}/../docs/operate/{name}.md", env!("CARGO_MANIFEST_DIR")))
            .expect(name)
    };
    for name in CHECKS.iter().map(|check| check.name) {
        assert!(faults::ALL.iter().any(|(expected, ..)| expected.starts_with(&format!("{name} "))), "{name}");
        assert!(page("doctor").contains(&format!("\n| `{name}` |")), "{name}");
    }
    for rest in page("runbooks").split("doctor --check ").skip(1) {
        let names = rest.split(['`', ' ']).next().expect("a word");
        assert!(Args::try_parse_from(["holdfast", "doctor", "--check", names]).is_ok(), "{names}");
    }
}

#[test]
fn recent_backups_of_all_volumes_replace_a_backup_of_the_only_metadata() {
    let mut world = World::healthy();
    let metadata = world.metadata();
    (metadata.copies, metadata.backup_interval_seconds, metadata.backup_age_seconds) = (1, None, None);
    for (days, warns) in [([1, 7], false), ([1, 8], true)] {
        for (volume, days) in world.overview.claims.iter_mut().flat_map(|claim| &mut claim.details).zip(days)
        {
            volume.backups = parsed(json!({"plans": ["p"], "last_complete": NOW - days * 86_400}));
        }
        assert_eq!(world.on_kubernetes().iter().any(|finding| finding.check == "backup"), warns, "{days:?}");
    }
}

#[test]
fn many_findings_are_summed_up_without_losing_a_claim() {
    let mut world = World::healthy();
    world.overview.claims = (0..1000).map(|id| claim(id, &format!("c{id}"))).collect();
    world
        .overview
        .claims
        .iter_mut()
        .flat_map(|claim| &mut claim.details)
        .for_each(|volume| volume.inodes = 95);
    let findings = world.on_kubernetes();
    assert_eq!((findings.len(), findings.iter().flat_map(|finding| &finding.claims).count()), (21, 1000));
}

#[test]
fn names_stay_text_in_the_terminal_and_in_the_shell() {
    let mut world = World::healthy();
    (world.overview.claims[0].volume, world.volume().used_bytes) = ("a'; b\x1b".into(), 100 << 20);
    let findings = world.elsewhere(Platform::Standalone);
    assert_eq!(findings[0].command, "holdfast volume resize 'a'\\''; b\x1b' --size 200MiB --data d");
    assert!(!for_people(&[], &findings).contains('\x1b'));
}
