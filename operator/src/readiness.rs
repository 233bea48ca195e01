//! The condition `Ready` of Gateways, Sites, Replications and BackupPlans, as a metric and as a fact for `holdfast doctor`.
//!
//! Only the operator can report it: the metadata leader never hears of a resource that cannot be put into effect.

use std::sync::{Arc, Weak};

use doctor::kubernetes::Unready;
use k8s_api::{BackupPlan, Condition, Gateway, Replication, Site};
use kube::ResourceExt;
use kube::runtime::reflector::Store;
use parking_lot::Mutex;

use crate::api::{Object, holds};

/// A kind of resource whose readiness is reported.
pub trait Reported: Object + 'static {
    /// The name of the metric's label. The metric is `holdfast_operator_LABEL_ready`.
    const LABEL: &str;

    /// The description of the metric.
    const HELP: &str;

    /// The conditions in its status.
    fn conditions(&self) -> &[Condition];

    /// The claims that are affected while it is not ready, as `namespace/claim`.
    fn claims(&self) -> Vec<String>;
}

impl Reported for Gateway {
    const LABEL: &str = "gateway";
    const HELP: &str = "1 if a Gateway serves all its exports.";

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    /// The claims of the refused exports. If there is none, the problem affects all.
    fn claims(&self) -> Vec<String> {
        let states = self.status.iter().flat_map(|status| &status.exports);
        let refused: Vec<&str> = states.filter(|one| one.problem.is_some()).map(|one| &*one.name).collect();
        let affected =
            self.spec.exports.iter().filter(|one| refused.is_empty() || refused.contains(&one.name()));
        affected.map(|one| format!("{}/{}", one.namespace, one.claim)).collect()
    }
}

impl Reported for Site {
    const LABEL: &str = "site";
    const HELP: &str = "1 if a Site is in effect and answers.";

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    fn claims(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Reported for Replication {
    const LABEL: &str = "replication";
    const HELP: &str = "1 if the spec of a Replication is in effect.";

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    fn claims(&self) -> Vec<String> {
        self.spec.volumes.iter().map(|one| format!("{}/{}", one.namespace, one.claim)).collect()
    }
}

impl Reported for BackupPlan {
    const LABEL: &str = "plan";
    const HELP: &str = "1 if the spec of a BackupPlan is in effect, and nothing obstructs its backups.";

    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }

    fn claims(&self) -> Vec<String> {
        self.spec.volumes.iter().map(|one| format!("{}/{}", one.namespace, one.claim)).collect()
    }
}

/// Why a resource is not ready or is degraded, if that is so.
pub fn unready(resource: &impl Reported) -> Option<Unready> {
    let find = |kind: &str| resource.conditions().iter().find(|one| one.r#type == kind);
    let is_degraded = holds(resource.conditions(), "Ready");
    let condition = match is_degraded {
        true => Some(find("Degraded").filter(|one| one.status == "True")?),
        false => find("Ready"),
    };
    let (reason, message) = match condition {
        Some(one) => (one.reason.clone(), one.message.clone()),
        None => ("Pending".into(), "no operator has reconciled it yet".into()),
    };
    Some(Unready { name: resource.name_any(), is_degraded, reason, message, claims: resource.claims() })
}

/// The metric of one kind. It has samples only while this operator runs the kind's controller.
pub struct ReadyMetric<K: Reported>(Mutex<Weak<Store<K>>>);

impl<K: Reported> Default for ReadyMetric<K> {
    fn default() -> Self {
        ReadyMetric(Mutex::default())
    }
}

impl<K: Reported> ReadyMetric<K> {
    /// Reports the resources of `store` until that is dropped.
    pub fn follow(&self, store: &Arc<Store<K>>) {
        *self.0.lock() = Arc::downgrade(store);
    }

    /// The metric in OpenMetrics format.
    pub fn text(&self) -> String {
        let store = self.0.lock().upgrade();
        let (label, name) = (K::LABEL, format!("holdfast_operator_{}_ready", K::LABEL));
        let mut text = format!("# HELP {name} {}\n# TYPE {name} gauge\n", K::HELP);
        for resource in store.iter().flat_map(|store| store.state()) {
            let is_ready = u8::from(holds(resource.conditions(), "Ready"));
            text += &format!("{name}{{{label}=\"{}\"}} {is_ready}\n", resource.name_any());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use crate::diagnosis::gather;
    use crate::mock_api::{MockApi, until};

    /// A resource with the fields of all kinds. Without `ready`, it has no status.
    fn resource(name: &str, ready: Option<&str>) -> Value {
        let claims = ["a", "b"].map(|claim| json!({"namespace": "apps", "claim": claim}));
        let status = ready.map(|ready| {
            let ready =
                json!({"type": "Ready", "status": ready, "reason": "Why", "message": "why", "lastTransitionTime": ""});
            json!({"conditions": [ready], "exports": [{"name": "a"}, {"name": "b", "problem": "why"}]})
        });
        let spec = json!({
            "protocol": "NFS", "exports": claims, "site": "west", "role": "Primary", "target": "vault", "volumes": claims,
            "clusterID": "c", "address": "w:1", "caBundle": "",
        });
        json!({"metadata": {"name": name}, "spec": spec, "status": status})
    }

    async fn start() -> (MockApi, Arc<crate::Operator>) {
        let (api, operator) = MockApi::start().await;
        for kind in ["gateways", "sites", "replications", "backupplans"] {
            api.list(
                kind,
                json!([
                    resource("bad", Some("False")),
                    resource("good", Some("True")),
                    resource("new", None)
                ]),
            );
        }
        (api, Arc::new(operator))
    }

    #[tokio::test]
    async fn the_leader_exports_the_readiness_of_sites_and_replications() {
        let (_api, operator) = start().await;
        let has_all = || {
            let text = operator.metrics.text();
            ["site", "replication"].iter().all(|kind| {
                [("bad", 0), ("good", 1), ("new", 0)].iter().all(|(name, value)| {
                    text.contains(&format!("\nholdfast_operator_{kind}_ready{{{kind}=\"{name}\"}} {value}\n"))
                })
            })
        };
        tokio::select! {
            () = crate::replication::reconcile_all(Arc::clone(&operator)) => unreachable!(),
            () = until(has_all) => {}
        }
        assert!(!operator.metrics.text().contains("_ready{"), "a standby reports nothing");
    }

    #[test]
    fn doctor_learns_that_a_ready_gateway_is_degraded() {
        let found = ["True", "False"].map(|status| {
            let mut gateway = resource("nfs", Some("True"));
            let degraded =
                json!({"type": "Degraded", "status": status, "reason": "Open", "message": "", "lastTransitionTime": ""});
            gateway["status"]["conditions"].as_array_mut().expect("conditions").push(degraded);
            let gateway: k8s_api::Gateway = serde_json::from_value(gateway).expect("a Gateway");
            super::unready(&gateway).map(|one| (one.is_degraded, one.reason))
        });
        assert_eq!(found, [Some((true, "Open".to_owned())), None]);
    }

    #[tokio::test]
    async fn doctor_learns_which_resources_are_not_ready() {
        let (_api, operator) = start().await;
        let facts = gather(&operator.client, "storage").await;
        for (all, claims) in [
            (facts.unready_gateways, "apps/b"),
            (facts.unready_sites, ""),
            (facts.unready_replications, "apps/a apps/b"),
            (facts.unready_backup_plans, "apps/a apps/b"),
        ] {
            let found: Vec<_> = all.iter().map(|one| (&*one.name, &*one.reason)).collect();
            assert_eq!(found, [("bad", "Why"), ("new", "Pending")]);
            assert_eq!(all[0].claims.join(" "), claims);
        }
    }
}
