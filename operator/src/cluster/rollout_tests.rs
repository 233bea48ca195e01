use k8s_api::{Cluster, ClusterSpec};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use uuid::Uuid;

use super::roll_out;
use crate::Operator;
use crate::cluster::build::{Component, Plan};
use crate::cluster::daemons::EXCUSED;
use crate::cluster::daemons::tests::{daemon_set, node, pod};
use crate::cluster::observe::{self, Availability, Rollout};
use crate::cluster::report::Report;
use crate::mock_api::MockApi;
use crate::settings::Settings;

/// A DaemonSet on the nodes a, b and c.
struct Case {
    part: Component,
    pods: [Pod; 3],
    is_c_ready: bool,
    is_driver_updating: bool,
    /// The section of the leader's report.
    data: Value,
    excused: &'static str,
}

/// What one reconcile has done.
struct Outcome {
    strategy: Value,
    deleted: Vec<String>,
    excused: Value,
    rollout: Rollout,
}

impl Case {
    /// Ready agents of these generations of the template, of which 2 is the current one.
    fn agents([a, b, c]: [u8; 3]) -> Case {
        let pods = [pod("a", a, Some(0)), pod("b", b, Some(0)), pod("c", c, Some(0))];
        Case {
            part: Component::Agent,
            pods,
            is_c_ready: true,
            is_driver_updating: false,
            data: json!({}),
            excused: "",
        }
    }

    async fn reconcile(self) -> Outcome {
        let (api, operator) = MockApi::start().await;
        let csi_daemonset = self.is_driver_updating.then(|| "csi".to_owned());
        let settings = Settings { namespace: "storage".into(), csi_daemonset, ..Settings::default() };
        let operator = Operator::new(operator.client.clone(), settings);
        api.reply("GET daemonsets/csi", daemon_set("csi"));
        let name = format!("hf-{}", self.part.as_str());
        let mut set = daemon_set(&name);
        set["metadata"]["annotations"][EXCUSED] = json!(self.excused);
        if self.part == Component::Agent || self.is_driver_updating {
            set["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
        }
        api.reply(&format!("GET daemonsets/{name}"), set);
        api.list("pods", json!(self.pods));
        let nodes = [node("a", true), node("b", true), node("c", self.is_c_ready)];
        let availability = Availability { nodes: &nodes, lost_replicas: &[] };
        let cluster = Cluster::new("hf", ClusterSpec::default());
        let plan = Plan {
            cluster: &cluster,
            settings: &operator.settings,
            id: Uuid::nil(),
            identity: String::new(),
            authority: "",
            initialized: true,
            replicas: &vec![String::new(); 3],
            pods: 3,
            set_size: None,
            is_confined: true,
        };
        let report: Report =
            serde_json::from_value(json!({"version": "1", "state": "ready", "data": self.data}))
                .expect("a report");
        let before = observe::rollout(&operator, &cluster, self.part, availability).await;
        let found = vec![(self.part, before.expect("a rollout"))];
        let mut after =
            roll_out(&plan, found, availability, Some(&report), &operator).await.expect("rollouts");
        let changes = api.changes();
        let patches: Vec<_> =
            changes.iter().filter(|one| one.what == format!("PATCH daemonsets/{name}")).collect();
        let deleted = changes.iter().filter_map(|change| change.what.strip_prefix("DELETE pods/"));
        Outcome {
            strategy: patches[0].body["spec"]["updateStrategy"]["type"].clone(),
            deleted: deleted.map(str::to_owned).collect(),
            excused: patches[patches.len() - 1].body["metadata"]["annotations"][EXCUSED].clone(),
            rollout: after.remove(0),
        }
    }
}

#[tokio::test]
async fn the_next_agent_is_replaced_only_when_the_data_is_whole() {
    let whole = Case::agents([2, 1, 1]).reconcile().await;
    assert_eq!((whole.strategy, whole.deleted), (json!("OnDelete"), vec!["on-b".to_owned()]));
    let data = json!({"slots_filling": 1, "fill_total_bytes": 1 << 30});
    let filling = Case { data, ..Case::agents([2, 1, 1]) }.reconcile().await;
    assert!(filling.deleted.is_empty() && !filling.rollout.is_done());
    assert!(filling.rollout.waiting.expect("it waits").why.contains("of 1.0 GiB copied"));
}

#[tokio::test]
async fn an_update_passes_a_dead_node() {
    for part in [Component::Agent, Component::Client] {
        // One volume is meant to have a single copy.
        let data = json!({"at_risk": true, "copies_now": 1, "slots_absent": 4, "groups_on_last_copy": 0});
        let with =
            |generations| Case { part, is_c_ready: false, data: data.clone(), ..Case::agents(generations) };
        let Outcome { strategy, deleted, rollout, .. } = with([1, 1, 1]).reconcile().await;
        assert_eq!(
            (strategy, deleted, rollout.is_done()),
            (json!("OnDelete"), vec!["on-a".to_owned()], false)
        );
        let Outcome { deleted, rollout, .. } = with([2, 2, 1]).reconcile().await;
        assert!(deleted.is_empty() && rollout.is_done(), "{deleted:?}, {rollout:?}");
    }
}

#[tokio::test]
async fn an_update_waits_for_a_last_copy_unless_it_may_add_the_missing_disk() {
    for (is_c_ready, deleted) in [(false, 0), (true, 1)] {
        let data = json!({"groups_on_last_copy": 4, "slots_absent": 4});
        let outcome = Case { is_c_ready, data, ..Case::agents([1, 1, 1]) }.reconcile().await;
        assert_eq!((outcome.deleted.len(), outcome.rollout.waiting.is_none()), (deleted, is_c_ready));
    }
}

#[tokio::test]
async fn an_agent_that_was_down_before_is_recorded_and_does_not_hold_back_the_clients() {
    let with = |generation, excused| {
        let mut case = Case { excused, ..Case::agents([2, 2, 2]) };
        case.pods[1] = pod("b", generation, None);
        case.reconcile()
    };
    let replaced = with(1, "2 c").await;
    assert_eq!((replaced.deleted, replaced.excused), (vec!["on-b".to_owned()], json!("2 b c")));
    assert!(with(2, "2 b").await.rollout.is_done());
    assert!(!with(2, "1 b").await.rollout.is_done(), "that was another update");
}

#[tokio::test]
async fn kubernetes_updates_the_clients_of_a_healthy_cluster() {
    let outcome = Case { part: Component::Client, ..Case::agents([1, 1, 1]) }.reconcile().await;
    assert_eq!((outcome.strategy, outcome.deleted.len()), (json!("RollingUpdate"), 0));
}

#[tokio::test]
async fn only_a_client_that_does_not_run_is_updated_before_the_driver_is_done() {
    for (state, deleted) in [("waiting", vec!["on-b".to_owned()]), ("running", Vec::new())] {
        let mut case = Case { part: Component::Client, is_driver_updating: true, ..Case::agents([1, 1, 1]) };
        let container = json!({
            "name": "client", "image": "", "imageID": "", "ready": false, "restartCount": 3, "state": {state: {}},
        });
        case.pods[1].status =
            serde_json::from_value(json!({"containerStatuses": [container]})).expect("a status");
        let outcome = case.reconcile().await;
        assert_eq!((outcome.strategy, outcome.deleted), (json!("OnDelete"), deleted));
    }
}
