//! Observes the StatefulSet and pods of the metadata replicas, and executes the steps that [`Sets::next`] chooses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::anyhow;
use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, PostParams, Preconditions};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::Operator;
use crate::api::ApiError;
use crate::cluster::build::{self, Plan};
use crate::cluster::departure::Departure;
use crate::cluster::drains::Host;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::HOSTNAME;
use crate::cluster::replicas::{self, Group, Member, MemberState, PodState, Replica, Step};
use crate::cluster::report::Report;
use crate::cluster::sets::table::{self, Table};
use crate::cluster::sets::{Sets, request};
use crate::cluster::{ReconcileError, apply_owned, node_list, nodes, partitions, trust};
use crate::metadata_client::MetadataClient;
use crate::trusted_nodes::TrustedNodes;

/// The pod label that identifies the StatefulSet revision.
const REVISION: &str = "controller-revision-hash";

/// Since when every report of a leader has called a replica away, by pod ordinal.
#[derive(Default)]
pub struct Silences(Mutex<BTreeMap<usize, Instant>>);

impl Silences {
    /// Sets `silent_seconds` of each replica. Without a leader, nobody knows which of them respond.
    fn measure<'a>(&self, groups: impl Iterator<Item = &'a mut Group>, now: Instant) {
        let mut known = self.0.lock();
        let before = std::mem::take(&mut *known);
        for group in groups.filter(|group| !group.members.is_empty()) {
            for replica in group.replicas.iter_mut().filter(|replica| replica.state == MemberState::Away) {
                let ordinal = group.first + replica.number;
                let since = before.get(&ordinal).copied().unwrap_or(now);
                known.insert(ordinal, since);
                replica.silent_seconds = i64::try_from((now - since).as_secs()).unwrap_or(i64::MAX);
            }
        }
    }
}

/// The number of replicas that the spec asks for.
pub fn requested_replicas(cluster: &Cluster) -> Option<i64> {
    let of_stretch = cluster.spec.stretch.as_ref().map(|_| status::stretch::Stretch::REPLICAS as i64);
    of_stretch.or_else(|| cluster.spec.metadata.as_ref()?.replicas)
}

/// The desired number of pods in the StatefulSet; 0 if there is none.
///
/// Some StatefulSet fields are immutable, so two cases need a new StatefulSet. One from a single-replica release is
/// deleted without its pods, which the new one adopts. One whose replicas never formed a group is deleted with its pods
/// when the spec asks for fewer, because they wait for each other.
pub async fn pods(
    cluster: &Cluster,
    is_initialized: bool,
    operator: &Operator,
) -> Result<usize, ReconcileError> {
    let (sets, name) = (sets(operator), build::name(cluster, "metadata"));
    let found = sets.get_opt(&name).await.map_err(|why| ApiError::new::<StatefulSet>("get", &name, why))?;
    let Some(set) = found else { return Ok(0) };
    let spec = set.spec.unwrap_or_default();
    let pods = spec.replicas.unwrap_or(1);
    let how = match spec.pod_management_policy.as_deref() {
        _ if set.metadata.deletion_timestamp.is_some() => None,
        Some("Parallel")
            if is_initialized || requested_replicas(cluster).is_none_or(|asked| asked >= pods.into()) =>
        {
            return Ok(usize::try_from(pods).unwrap_or(0));
        }
        Some("Parallel") => Some(DeleteParams::background()),
        _ => Some(DeleteParams::orphan()),
    };
    if let Some(how) = how {
        let deleted = sets.delete(&name, &how).await;
        deleted.map_err(|why| ApiError::new::<StatefulSet>("delete", &name, why))?;
    }
    Err(ReconcileError::Internal(anyhow!(
        "waiting for StatefulSet {name} to be deleted so that it can be recreated"
    )))
}

fn sets(operator: &Operator) -> Api<StatefulSet> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

fn pods_of(operator: &Operator) -> Api<Pod> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

/// The nodes and the placement of the replicas on them.
pub struct Topology<'a> {
    /// All nodes.
    pub nodes: &'a [Node],
    /// The same nodes, with the state of their drains.
    pub hosts: &'a [Host],
    /// The nodes that can host a replica.
    pub candidates: &'a [&'a Node],
    /// Where the replicas are.
    pub pvs: &'a mut ReplicaVolumes,
}

impl Topology<'_> {
    /// The desired number of replicas in set 0, given `pods` existing ones. Also decides whether the single replica relocates.
    pub fn choose_count(&mut self, cluster: &Cluster, pods: usize, trusted: &TrustedNodes) -> usize {
        if let Some(size) = self.pvs.set_size {
            return size;
        }
        let mut taken = self.pvs.nodes();
        taken.retain(|hostname| !trust::is_untrusted(self.nodes, hostname, trusted));
        let room = nodes::room(self.candidates, &taken);
        // A relocation ends with one replica, even if more nodes have joined meanwhile. The group can then grow properly.
        let wanted = if self.pvs.has_temporary() {
            1
        } else {
            replicas::wanted(requested_replicas(cluster), pods, room)
        };
        let must_relocate = self.pvs.all.get(&0).is_some_and(|pv| {
            let host = self.hosts.iter().find(|host| host.hostname == pv.node);
            let must_leave = trust::is_untrusted(self.nodes, &pv.node, trusted)
                || self.pvs.should_relocate(self.candidates);
            let departure = match must_leave {
                true => Departure::Removal,
                false => host.map(|host| host.departure).unwrap_or_default(),
            };
            replicas::must_relocate(
                wanted,
                pods,
                nodes::host(self.nodes, &pv.node, Timestamp::now()),
                departure,
            )
        });
        self.pvs.is_relocating = must_relocate && self.pvs.initialized && !self.candidates.is_empty();
        if self.pvs.is_relocating { replicas::RELOCATING } else { wanted }
    }

    /// Observes the servers. `wanted` is the desired size of set 0.
    pub async fn observe(
        &self,
        plan: &Plan<'_>,
        wanted: usize,
        report: Option<&Report>,
        operator: &Operator,
    ) -> Result<Sets, ApiError> {
        let name = build::name(plan.cluster, "metadata");
        let set = sets(operator).get_opt(&name).await;
        let set = set.map_err(|why| ApiError::new::<StatefulSet>("get", &name, why))?;
        // Until the controller has seen the last change, no pod is known to be outdated.
        let revision = set.and_then(|set| {
            let (generation, status) = (set.metadata.generation, set.status?);
            status.update_revision.filter(|_| status.observed_generation == generation)
        });
        let parts = format!(
            "app.kubernetes.io/instance={},app.kubernetes.io/component=metadata",
            plan.cluster.name_any()
        );
        let pods = pods_of(operator).list(&ListParams::default().labels(&parts)).await;
        let pods = pods.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))?.items;
        let size = plan.set_size.unwrap_or(plan.pods);
        let group =
            |set: usize| Group { wanted, ..self.group(plan, set, report, &pods, revision.as_deref()) };
        let mut sets = Sets {
            further: (1..plan.pods / size.max(1)).map(group).collect(),
            table: report.map(|report| Table::of(report, &plan.replicas[..plan.pods], size)),
            ..Sets::from(group(0))
        };
        operator.silences.measure(std::iter::once(&mut sets.main).chain(&mut sets.further), Instant::now());
        Ok(sets)
    }

    /// One set as it is. `revision` is that of the current pod template.
    fn group(
        &self,
        plan: &Plan<'_>,
        set: usize,
        report: Option<&Report>,
        pods: &[Pod],
        revision: Option<&str>,
    ) -> Group {
        let (name, now) = (build::name(plan.cluster, "metadata"), Timestamp::now());
        let size = plan.set_size.unwrap_or(plan.pods);
        let (first, taken) = (set * size, self.pvs.nodes_of_set(set * size));
        let members = match report {
            Some(report) if set > 0 => table::members(report, set, &plan.replicas[first..first + size]),
            _ => members(report, plan.replicas),
        };
        let replica = |number: usize| {
            let ordinal = first + number;
            let pv = self.pvs.all.get(&ordinal);
            let pod = pods.iter().find(|pod| pod.name_any() == format!("{name}-{ordinal}"));
            // While a replica is replaced, the old and the new member have the same address. The new one counts.
            let member = members.iter().filter(|member| member.number == Some(number));
            let member = member.min_by_key(|one| (one.state != MemberState::Learns, one.state));
            let host = pv.and_then(|pv| self.hosts.iter().find(|host| host.hostname == pv.node));
            let is_beside_other_set = pv.is_some_and(|pv| {
                self.pvs.others_on(&pv.node, ordinal) > 0 && nodes::admits(plan.cluster, self.nodes, &pv.node)
            });
            let needs_binding = |pod: &Pod| {
                host.is_some()
                    && pv.is_some_and(|pv| pv.is_bound)
                    && (self.pvs.shares_node(ordinal) || is_beside_other_set)
                    && pod.metadata.deletion_timestamp.is_none()
                    && pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_none())
            };
            Replica {
                number,
                node: pv.map(|pv| pv.node.clone()),
                host: pv.map(|pv| nodes::host(self.nodes, &pv.node, now)).unwrap_or_default(),
                departure: host.map(|host| host.departure).unwrap_or_default(),
                is_released: host.is_some_and(Host::is_released),
                pod: pod.map(|pod| PodState {
                    needs_binding: needs_binding(pod),
                    ..pod_state(pod, revision, self.nodes, now)
                }),
                is_misplaced: self.pvs.is_misplaced(plan.cluster, ordinal)
                    || pv.is_some_and(|pv| {
                        trust::is_untrusted(self.nodes, &pv.node, &plan.settings.trusted_nodes)
                    }),
                has_better_node: self.pvs.has_better_node(plan.cluster, ordinal, self.candidates),
                lacks_spare_in_zone: plan.cluster.spec.stretch.is_some()
                    && nodes::choose(
                        &self.pvs.candidates_for(plan.cluster, ordinal, self.candidates),
                        &taken,
                    )
                    .is_none(),
                is_volume_deleted: pv.is_some_and(|pv| pv.is_volume_deleted),
                has_old_claim: pv.is_some_and(|pv| pv.has_old_claim),
                state: member.map_or(MemberState::Away, |member| member.state),
                behind: member.and_then(|member| member.behind),
                lag: member.and_then(|member| member.lag),
                silent_seconds: 0,
            }
        };
        let mut replicas: Vec<Replica> = (0..size).map(replica).collect();
        let is_vacant = set > 0 && report.is_some_and(|report| table::is_vacant(report, set));
        // No partition vouches for the servers of such a set.
        for replica in replicas.iter_mut().filter(|_| is_vacant) {
            if !replica.pod.as_ref().is_some_and(|pod| pod.is_ready) {
                replica.state = MemberState::Away;
            }
        }
        Group {
            first,
            replicas,
            members,
            wanted: size,
            is_initialized: self.pvs.initialized && !is_vacant,
            has_spare: nodes::choose_or_share(self.candidates, &taken, self.pvs.is_relocating).is_some(),
            has_other_node: nodes::has_other(plan.cluster, self.nodes, &taken, plan.settings),
            is_relocating: self.pvs.is_relocating,
            clients_find_leader: false,
            has_leaderless_partition: report.is_some_and(|report| partitions::lack_a_leader(report, set)),
            has_former_members: report.is_some_and(partitions::have_former_members),
        }
    }

    /// Executes steps. Every step is idempotent. They are skipped if they were chosen from an outdated view of the nodes.
    pub async fn take(
        &mut self,
        steps: &[Step],
        servers: &Sets,
        plan: &Plan<'_>,
        service: &MetadataClient,
        operator: &Operator,
    ) -> Result<(), ReconcileError> {
        if !steps.is_empty() && !node_list::are_current(self.nodes, &self.pvs.nodes(), operator).await? {
            tracing::debug!(?steps, "postponed, because a replica's node has just changed");
            return Ok(());
        }
        let mut results = Vec::new();
        for step in steps {
            results.push(self.execute(step, servers, plan, service, operator).await);
        }
        results.into_iter().collect()
    }

    async fn execute(
        &mut self,
        step: &Step,
        servers: &Sets,
        plan: &Plan<'_>,
        service: &MetadataClient,
        operator: &Operator,
    ) -> Result<(), ReconcileError> {
        tracing::info!(?step, "changing the metadata replicas");
        match step {
            Step::Replace(number) => {
                let pvs = self.pvs.in_set_of(*number);
                // A replica whose PV was deleted may stay on the same node.
                let others = pvs.filter(|(other, pv)| other != number || !pv.is_volume_deleted);
                let taken: BTreeSet<&str> = others.map(|(_, pv)| pv.node.as_str()).collect();
                let candidates = self.pvs.candidates_for(plan.cluster, *number, self.candidates);
                if let Some(node) = nodes::choose_or_share(&candidates, &taken, self.pvs.is_relocating) {
                    self.pvs.replace(plan.cluster, *number, node, operator).await?;
                }
            }
            Step::Recreate(number) => {
                let name = format!("{}-{number}", build::name(plan.cluster, "metadata"));
                let pod = pods_of(operator).get_opt(&name).await;
                let pod = pod.map_err(|why| ApiError::new::<Pod>("get", &name, why))?;
                let node = pod.and_then(|pod| pod.spec?.node_name);
                // The kubelet of an unreachable node never confirms the deletion.
                let is_node_unready = node.is_some_and(|node| !nodes::is_ready(self.nodes, &node));
                // Delete only the observed pod: another operator may have recreated it while this one was paused.
                let uid = servers.server(*number).and_then(|replica| replica.pod.as_ref()?.uid.clone());
                let how = DeleteParams {
                    grace_period_seconds: is_node_unready.then_some(0),
                    preconditions: Some(Preconditions { uid, resource_version: None }),
                    ..DeleteParams::default()
                };
                let deleted = pods_of(operator).delete(&name, &how).await;
                deleted.map_err(|why| ApiError::new::<Pod>("delete", &name, why))?;
            }
            Step::Bind(number) => {
                // The pods' anti-affinity binds only the scheduler. Dropping it from the template would restart them.
                let name = format!("{}-{number}", build::name(plan.cluster, "metadata"));
                let Some(replica) = servers.server(*number) else { return Ok(()) };
                // A worker could have given itself the hostname of a trusted node.
                let named =
                    self.nodes.iter().filter(|node| node.labels().get(HOSTNAME) == replica.node.as_ref());
                let node = named
                    .filter(|node| !plan.is_confined || plan.settings.trusted_nodes.includes(node))
                    .max_by_key(|node| plan.settings.trusted_nodes.includes(node));
                let binding = json!({
                    "apiVersion": "v1",
                    "kind": "Binding",
                    "metadata": {"name": name, "uid": replica.pod.as_ref().and_then(|pod| pod.uid.as_ref())},
                    "target": {"apiVersion": "v1", "kind": "Node", "name": node.map(ResourceExt::name_any)},
                });
                let bound = pods_of(operator)
                    .create_subresource::<_, Value>("binding", &name, &PostParams::default(), &binding)
                    .await;
                bound.map_err(|why| ApiError::new::<Pod>("bind", &name, why))?;
            }
            Step::Grow => self.scale_up(&Plan { pods: plan.pods + 1, ..plan.clone() }, operator).await?,
            Step::Extend(pods) => {
                self.pvs.set_size = Some(servers.main.replicas.len());
                let plan = Plan { pods: *pods, set_size: self.pvs.set_size, ..plan.clone() };
                self.scale_up(&plan, operator).await?;
            }
            Step::Leave(ids) => service.remove_members(ids).await.map_err(|why| anyhow!(why))?,
            Step::Shrink(pods) => self.scale_down(&Plan { pods: *pods, ..plan.clone() }, operator).await?,
            Step::Retire(pods) => {
                request::confirm_unused(*pods, servers.main.replicas.len(), plan.replicas, service).await?;
                self.scale_down(&Plan { pods: *pods, ..plan.clone() }, operator).await?;
            }
        }
        Ok(())
    }

    async fn scale_up(&mut self, plan: &Plan<'_>, operator: &Operator) -> Result<(), ReconcileError> {
        // A claim binds at once if its PV exists, and otherwise only at the next resync of Kubernetes.
        self.pvs.assign(plan.cluster, plan.pods, self.candidates, operator).await?;
        apply_owned(operator, plan.cluster, build::trust_bundle(plan)).await?;
        apply_owned(operator, plan.cluster, build::stateful_set(plan)).await?;
        Ok(())
    }

    async fn scale_down(&mut self, plan: &Plan<'_>, operator: &Operator) -> Result<(), ApiError> {
        apply_owned(operator, plan.cluster, build::stateful_set(plan)).await?;
        self.pvs.clear(plan.cluster, plan.pods, operator).await
    }
}

/// The members of set 0, as the leader reports them.
fn members(report: Option<&Report>, addresses: &[String]) -> Vec<Member> {
    let all = report.and_then(|report| report.metadata.as_ref()).map(|metadata| &metadata.replicas);
    let member = |one: &status::ReplicaReport| Member {
        id: one.id.clone(),
        // The only replica of an earlier release has no address yet.
        number: addresses.iter().position(|at| *at == one.address).or(one.address.is_empty().then_some(0)),
        state: one.state.into(),
        // The leader reports the largest lag in the partitions that have a leader. In any other, the lag is unknown.
        behind: one.behind.filter(|_| !report.is_some_and(|report| partitions::lack_a_leader(report, 0))),
        lag: one.lag,
    };
    all.into_iter().flatten().map(member).collect()
}

fn pod_state(pod: &Pod, revision: Option<&str>, nodes: &[Node], now: Timestamp) -> PodState {
    let status = pod.status.as_ref();
    let ready =
        status.iter().flat_map(|status| status.conditions.iter().flatten()).find(|one| one.type_ == "Ready");
    let since = ready
        .and_then(|ready| ready.last_transition_time.as_ref())
        .or(pod.metadata.creation_timestamp.as_ref());
    let mut containers = status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
    PodState {
        uid: pod.metadata.uid.clone(),
        is_ready: ready.is_some_and(|ready| ready.status == "True"),
        is_running: containers.any(|one| one.state.as_ref().is_some_and(|state| state.running.is_some())),
        is_updated: revision
            .is_none_or(|revision| pod.labels().get(REVISION).is_some_and(|it| it == revision)),
        is_terminating: pod.metadata.deletion_timestamp.is_some(),
        unready_seconds: since.map_or(0, |since| now.as_second() - since.0.as_second()),
        is_node_unready: node.is_some_and(|node| !nodes::is_ready(nodes, node)),
        needs_binding: false,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use k8s_openapi::jiff::Timestamp;
    use serde_json::json;

    use super::{members, pod_state};
    use crate::cluster::replicas::tests::healthy;
    use crate::cluster::replicas::{MemberState, PodState};
    use crate::cluster::report::Report;

    #[test]
    fn members_are_known_by_their_addresses() {
        let report: Report = serde_json::from_value(json!({
            "version": "1", "state": "ready", "metadata": {"applied": 7, "replicas": [
                {"id": "a", "address": "10.0.0.2:1", "state": "leads", "behind": 0},
                {"id": "b", "address": "10.0.0.9:1", "state": "follows"},
                {"id": "c", "address": "", "state": "learns", "behind": 9},
            ]},
        }))
        .expect("a report");
        let addresses = ["10.0.0.1:1".to_owned(), "10.0.0.2:1".to_owned()];
        let all = members(Some(&report), &addresses);
        let text: Vec<_> = all.iter().map(|one| (one.number, one.state, one.behind)).collect();
        assert_eq!(
            text,
            [
                (Some(1), MemberState::Leads, Some(0)),
                (None, MemberState::Follows, None),
                (Some(0), MemberState::Learns, Some(9))
            ]
        );
        assert!(members(None, &addresses).is_empty());
    }

    #[test]
    fn no_member_has_caught_up_while_a_partition_in_use_has_no_leader() {
        let lag =
            |count| members(Some(&crate::cluster::partitions::tests::report(count, 2, &[])), &[])[1].behind;
        assert_eq!((lag(1), lag(2)), (Some(3), None));
    }

    #[test]
    fn a_silence_ends_with_any_answer_and_with_the_leader() {
        use MemberState::{Away, Learns};
        let (silences, began) = (super::Silences::default(), std::time::Instant::now());
        let reports = [(Away, true), (Away, true), (Learns, true), (Away, true), (Away, false), (Away, true)];
        let seconds = (0..).zip(reports).map(|(second, (state, has_leader))| {
            let mut groups = [0, 3].map(|first| super::Group { first, ..healthy(3) });
            groups[1].replicas[0].state = state;
            groups[1].members.retain(|_| has_leader);
            silences.measure(groups.iter_mut(), began + std::time::Duration::from_secs(second));
            groups[1].replicas[0].silent_seconds
        });
        assert_eq!(seconds.collect::<Vec<_>>(), [0, 1, 0, 0, 0, 0]);
    }

    #[test]
    fn a_pod_is_outdated_once_its_set_has_another_template() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "a-0", "labels": {"controller-revision-hash": "1"}, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"containers": []},
        }))
        .expect("a pod");
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().expect("a time");
        for (revision, is_updated) in [(None, true), (Some("1"), true), (Some("2"), false)] {
            let expected = PodState { is_updated, unready_seconds: 60, ..PodState::default() };
            assert_eq!(pod_state(&pod, revision, &[], now), expected);
        }
    }
}
