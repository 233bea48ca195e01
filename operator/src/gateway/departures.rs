//! Remembers when exports have left a gateway, in an annotation of its StatefulSet.
//!
//! The exports are part of the pods' command line, so each change restarts the pods. That has two consequences:
//!
//! - A claim's owner could restart a shared gateway at will, by removing and setting the label. So an export that leaves
//!   repeatedly must wait longer each time before it returns.
//! - A rolling update stops at the first pod that does not become ready, and the others would keep serving a withdrawn
//!   export. So they are deleted after a grace period.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::Gateway;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Context, server};
use crate::api::{ApiError, delete_observed};
use crate::workload::Obstacle;

pub(super) const ANNOTATION: &str = "holdfast.io/departures";

/// The seconds that an export waits after its first, second, third and any later departure.
const DELAYS: [i64; 4] = [0, 600, 3600, 86_400];

/// Departures are forgotten this many seconds after the last one.
const REMEMBERED_SECONDS: i64 = 7 * 86_400;

/// How long the rolling update may take to end an export.
const GRACE_SECONDS: i64 = 60;

/// The name of each export that a pod serves, and its volume or directory.
type Served = BTreeSet<(String, String)>;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Departure {
    /// The time of the last one, in seconds since 1970.
    at: i64,
    count: usize,
}

/// The departures of one gateway, including those that the next update causes.
pub(super) struct Departures {
    by_export: BTreeMap<String, Departure>,
    /// The exports whose addition would restart pods that serve others.
    joining: Vec<String>,
    now: i64,
}

impl Departures {
    /// Compares the running StatefulSet with the one that has all exports which can be served now.
    pub fn new(
        gateway: &Gateway,
        running: Option<&StatefulSet>,
        wanted: &StatefulSet,
        now: Timestamp,
    ) -> Self {
        let (now, before, after) = (now.as_second(), running.map(in_set).unwrap_or_default(), in_set(wanted));
        let text = running.and_then(|set| set.annotations().get(ANNOTATION));
        let mut by_export: BTreeMap<String, Departure> =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        for (name, _) in before.difference(&after) {
            let departure = by_export.entry(name.clone()).or_default();
            *departure = Departure { at: now, count: departure.count.saturating_add(1) };
        }
        by_export.retain(|name, departure| {
            let is_listed = gateway.spec.exports.iter().any(|export| export.name() == name);
            if !is_listed {
                // Removing an export from the spec is the administrator's decision, and causes no delay.
                departure.count = 0;
            }
            now.saturating_sub(departure.at) < if is_listed { REMEMBERED_SECONDS } else { GRACE_SECONDS }
        });
        let joining = after.difference(&before).filter(|_| !after.is_disjoint(&before));
        Departures { by_export, joining: joining.map(|(name, _)| name.clone()).collect(), now }
    }

    /// The exports that may not return yet, by name.
    pub fn delayed(&self, gateway: &Gateway) -> Vec<(String, Obstacle)> {
        let delayed = |name: &String| {
            let Departure { at, count } = *self.by_export.get(name)?;
            let delay = DELAYS[count.clamp(1, DELAYS.len()) - 1];
            let until = Some(at.saturating_add(delay)).filter(|until| delay > 0 && *until > self.now)?;
            let message = format!(
                "export {name} has ended {count} times, and each change restarts the gateway; it returns at {}, or \
                 after `kubectl -n {} annotate statefulset {} {ANNOTATION}-`",
                Timestamp::from_second(until).ok()?,
                gateway.namespace().unwrap_or_default(),
                server(gateway).name(),
            );
            Some((name.clone(), Obstacle::new("ExportDelayed", message)))
        };
        self.joining.iter().filter_map(delayed).collect()
    }

    /// Stores the departures in the StatefulSet, so that they are applied together with the change that they count.
    pub fn record(&self, set: &mut StatefulSet) {
        if !self.by_export.is_empty() {
            set.annotations_mut().insert(ANNOTATION.into(), json!(self.by_export).to_string());
        }
    }

    /// Deletes the pods that serve an export which `set` has lacked for longer than the grace period.
    pub async fn enforce(&self, context: Context<'_>, set: &StatefulSet) -> Result<(), ApiError> {
        let (api, allowed) = (context.operator.api::<Pod>(), in_set(set));
        let is_overdue = |(name, _): &(String, String)| {
            self.by_export.get(name).is_none_or(|one| self.now.saturating_sub(one.at) >= GRACE_SECONDS)
        };
        // Trimmed pods have no command line.
        let pods = api.list(&ListParams::default().labels(&server(context.gateway).query())).await;
        for pod in pods.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))? {
            if pod.metadata.deletion_timestamp.is_none()
                && in_pod(pod.spec.as_ref()).difference(&allowed).any(is_overdue)
            {
                tracing::warn!(
                    pod = pod.name_any(),
                    "deleting a gateway pod that still serves an ended export"
                );
                delete_observed(&api, &pod).await?;
            }
        }
        Ok(())
    }
}

fn in_set(set: &StatefulSet) -> Served {
    in_pod(set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()))
}

fn in_pod(pod: Option<&PodSpec>) -> Served {
    let containers = pod.into_iter().flat_map(|pod| &pod.containers);
    let export = |flag: &String| {
        let (name, what) =
            flag.strip_prefix("--volume=").or(flag.strip_prefix("--share="))?.split_once('=')?;
        Some((name.to_owned(), what.to_owned()))
    };
    containers.flat_map(|container| container.command.iter().flatten()).filter_map(export).collect()
}
