use ::status::replication::{
    ReplicationChange as Change, ReplicationReport, ReplicationRequest, SiteReport, SiteSpec, SitesReport,
};
use k8s_api::Replication;
use serde_json::{Value, json};

use super::group::plan;
use super::{Resources, abandoned, status};
use crate::workload::Obstacle;

const PAUSE: Change = Change::Set { rpo_seconds: None, paused: Some(true) };

fn group(mut spec: Value, observed_role: &str) -> Replication {
    (spec["site"], spec["volumes"]) = (json!("west"), json!([]));
    let status = json!({"observedRole": observed_role, "epoch": 2});
    serde_json::from_value(json!({"metadata": {"name": "db"}, "spec": spec, "status": status}))
        .expect("a resource")
}

fn actual(role: &str, state: &str) -> ReplicationReport {
    let report = json!({
        "name": "db", "site": "west", "volumes": ["v"], "rpo_seconds": 300, "paused": false,
        "role": role, "epoch": 2, "state": state, "rpo_met": true,
    });
    serde_json::from_value(report).expect("a report")
}

fn request(change: Change) -> ReplicationRequest {
    ReplicationRequest::Change { name: "db".into(), change }
}

#[test]
fn roles_change_after_an_edit_and_by_force_only_in_the_named_epoch() {
    let promote = |force_epoch| Some(Change::Promote { force_epoch });
    for (spec, observed, role, state, expected) in [
        (json!({"role": "Secondary"}), "Primary", "primary", "idle", Some(Change::Demote)),
        (json!({"role": "Secondary"}), "Secondary", "primary", "idle", None),
        (json!({"role": "Primary"}), "Secondary", "primary", "demoting", promote(None)),
        (json!({"role": "Primary", "forceEpoch": 1}), "Secondary", "secondary", "idle", promote(None)),
        (json!({"role": "Primary", "forceEpoch": 2}), "Secondary", "secondary", "idle", promote(Some(2))),
        (json!({"role": "Primary", "resyncEpoch": 2}), "Primary", "primary", "split-brain", None),
        (json!({"role": "Secondary", "resyncEpoch": 1}), "Secondary", "secondary", "split-brain", None),
        (json!({"role": "Secondary", "resyncEpoch": 2}), "Secondary", "secondary", "idle", None),
        (
            json!({"role": "Secondary", "resyncEpoch": 2}),
            "Primary",
            "primary",
            "split-brain",
            Some(Change::Resync { epoch: 2 }),
        ),
    ] {
        let planned = plan(&group(spec.clone(), observed), Some(&actual(role, state)), Ok(vec!["v".into()]));
        assert_eq!(
            planned,
            (Vec::from_iter(expected.map(request)), None),
            "{spec} at a {role} that is {state}"
        );
    }
}

#[test]
fn nothing_flows_without_consent_or_from_other_volumes() {
    let (group, actual) = (group(json!({"role": "Primary"}), "Primary"), actual("primary", "idle"));
    for volumes in [Err(Obstacle::new("ClaimNotAllowed", "")), Ok(vec!["other".to_owned()])] {
        let (requests, obstacle) = plan(&group, Some(&actual), volumes);
        assert_eq!((requests, obstacle.is_some()), (vec![request(PAUSE)], true));
    }
}

#[test]
fn claims_are_paired_by_name_and_an_existing_replication_keeps_its_pairs() {
    for role in ["Primary", "Secondary", "Arbiter", "Member"] {
        check_pairs(role);
    }
}

fn check_pairs(role: &str) {
    let mut group = group(json!({"role": role}), role);
    group.status = None;
    group.spec.volumes = serde_json::from_value(json!([
        {"namespace": "a", "claim": "mail"},
        {"namespace": "a", "claim": "old", "pairName": "docs"},
        {"namespace": "a", "claim": "data"},
        {"namespace": "b", "claim": "data"},
    ]))
    .expect("claims");
    let list = |names: [&str; 4]| names.map(String::from).to_vec();
    let volumes = list(["v1", "v2", "v3", "v4"]);
    let (requests, _) = plan(&group, None, Ok(volumes.clone()));
    let [ReplicationRequest::Create { spec, .. }] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!(spec.pair_names, ["mail", "docs", "a/data", "b/data"]);

    let sorted = list(["a/data", "b/data", "docs", "mail"]);
    for (stored, pair_names, is_same) in [
        (list(["v3", "v4", "v2", "v1"]), sorted.clone(), true),
        (volumes.clone(), sorted, false),
        (volumes.clone(), Vec::new(), true),
    ] {
        let mut actual = actual(&role.to_lowercase(), "idle");
        (actual.spec.volumes, actual.spec.pair_names) = (stored, pair_names);
        let (_, obstacle) = plan(&group, Some(&actual), Ok(volumes.clone()));
        assert_eq!(obstacle.is_none(), is_same, "{:?}", actual.spec);
    }
}

#[test]
fn a_resource_creates_its_replication_only_once() {
    let mut group = group(json!({"role": "Secondary"}), "Secondary");
    assert_eq!(plan(&group, None, Ok(Vec::new())).0, []);
    group.status = None;
    assert!(matches!(plan(&group, None, Ok(Vec::new())).0[..], [ReplicationRequest::Create { .. }]));
}

#[test]
fn deleted_resources_lose_no_state() {
    let site = |name: &str| SiteReport {
        spec: SiteSpec { name: name.into(), ..SiteSpec::default() },
        ..SiteReport::default()
    };
    let (sites, replications) = (vec![site("unused"), site("west")], vec![actual("primary", "idle")]);
    let report = SitesReport { sites, replications, ..SitesReport::default() };
    let requests =
        abandoned(&report, &Resources { sites: Vec::new(), groups: Vec::new(), is_backup_only: false });
    assert_eq!(requests, [request(PAUSE), ReplicationRequest::RemoveSite { name: "unused".into() }]);
}

#[test]
fn new_conflicts_raise_one_event() {
    let mut group = group(json!({"role": "Member"}), "Member");
    for (conflicts, events) in [(0, 0), (2, 1), (2, 0), (1, 0), (3, 1)] {
        let new =
            status::of(&group, Some(&ReplicationReport { conflicts, ..actual("member", "idle") }), None);
        assert_eq!(status::warnings(&group, &new).len(), events);
        group.status = Some(new);
    }
}

#[test]
fn skipped_files_and_warnings_reach_the_resource() {
    let (group, text) = (group(json!({"role": "Member"}), "Member"), Some("why".to_owned()));
    let degraded = ReplicationReport { message: text.clone(), ..actual("member", "degraded") };
    let warned = ReplicationReport { warning: text.clone(), ..actual("member", "idle") };
    for report in [degraded, warned] {
        assert_eq!(status::of(&group, Some(&report), None).message, text);
    }
}
