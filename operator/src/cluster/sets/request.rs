//! Applies `spec.metadata.servers`: checks it, tells the leader about the sets, and describes the progress.

use anyhow::bail;
use k8s_api::{Cluster, ClusterPhase};
use status::admin::{AdminAnswer, AdminRequest};
use status::servers::SERVERS_MAX;
use status::text::count;

use super::{Sets, table};
use crate::cluster::metadata::requested_replicas;
use crate::cluster::replicas::{self, Group};
use crate::cluster::status::{Assessment, Blocked, assessment};
use crate::metadata_client::MetadataClient;

fn refused(message: String, next: String) -> Blocked {
    Blocked { reason: "ServersRefused", message, next }
}

/// The number of servers that the spec asks for in each set.
pub fn set_size(cluster: &Cluster) -> usize {
    replicas::wanted(requested_replicas(cluster), 0, usize::MAX)
}

/// What [`further_sets`] compares the spec with.
#[derive(Clone, Copy)]
pub struct Present {
    /// The size of each set, if there are several.
    pub set_size: Option<usize>,
    /// The replicas that set 0 can have with the present nodes.
    pub main: usize,
}

/// The number of sets beside set 0 that the spec asks for.
pub fn further_sets(cluster: &Cluster, present: Present) -> Result<usize, Blocked> {
    let Some(metadata) = &cluster.spec.metadata else { return Ok(0) };
    let Some(asked) = metadata.servers else { return Ok(0) };
    let (servers, size) = (usize::try_from(asked).unwrap_or(0), set_size(cluster));
    let refuse = |why: String, next: String| {
        Err(refused(format!("spec.metadata.servers is {asked}, but {why}"), next))
    };
    if cluster.spec.stretch.is_some() {
        return refuse(
            "stretch mode has one set of five".to_owned(),
            "remove it, or spec.stretch".to_owned(),
        );
    }
    if size == 1 || !servers.is_multiple_of(size) || !(size..=SERVERS_MAX).contains(&servers) {
        let why = format!("it must be a multiple of spec.metadata.replicas (3 or 5), up to {SERVERS_MAX}");
        return refuse(why, "correct one of the two".to_owned());
    }
    let sets = servers / size;
    match present.set_size {
        _ if sets == 1 => Ok(0),
        Some(now) if now != size => refuse(
            format!("the sets have {now} servers each, which cannot change while there are several"),
            format!(
                "set spec.metadata.replicas to {now}; or remove spec.metadata.servers, and set it again when there is one \
                 set of {size}"
            ),
        ),
        None if present.main < size => refuse(
            format!("each set needs {size} eligible nodes"),
            "add nodes, or remove spec.metadata.servers".to_owned(),
        ),
        _ => Ok(sets - 1),
    }
}

/// Refuses more sets than there are or will be partitions.
fn lacks_partitions(cluster: &Cluster, sets: &Sets) -> Option<Blocked> {
    let requested = cluster.spec.metadata.as_ref()?.partitions.and_then(|count| usize::try_from(count).ok());
    let (needed, there) = (sets.wanted? + 1, sets.table.as_ref()?.partitions.max(requested.unwrap_or(0)));
    (needed > there).then(|| {
        let there = count(there as u64, "partition");
        refused(
            format!("spec.metadata.servers asks for {needed} sets, but the metadata has {there}, and each set needs one"),
            format!("set spec.metadata.partitions to {needed} or more"),
        )
    })
}

/// The request that makes the leader's table follow the spec and the pods, if it differs. `addresses` are by ordinal.
pub(super) fn to_request(sets: &Sets, addresses: &[String]) -> Option<AdminRequest> {
    let (table, size) = (sets.table.as_ref()?, sets.main.replicas.len());
    let is_ready = |group: &Group| {
        group
            .replicas
            .iter()
            .all(|replica| replica.pod.as_ref().is_some_and(|pod| pod.is_ready && !pod.is_terminating))
    };
    // A set that is being emptied can stay, whatever the state of its pods.
    let new = |wanted: usize| sets.further.iter().take(wanted).skip(table.last_set);
    let listed = sets
        .wanted
        .filter(|wanted| {
            *wanted <= sets.further.len() && *wanted < table.partitions && new(*wanted).all(is_ready)
        })
        .map(|wanted| {
            addresses.chunks(size.max(1)).skip(1).take(wanted).map(<[String]>::to_vec).collect::<Vec<_>>()
        })
        .filter(|listed| *listed != table.staying);
    let paused = sets.needs_pause();
    let is_due = listed.is_some() || (table.last_set > 0 && paused != table.is_paused);
    is_due.then_some(AdminRequest::Servers { sets: listed, paused: Some(paused), cancel_move: false })
}

/// Updates the leader's table. Returns a problem if the spec cannot be applied.
pub async fn sync(
    cluster: &Cluster,
    sets: &Sets,
    addresses: &[String],
    service: &MetadataClient,
) -> Option<Blocked> {
    let Some(request) = to_request(sets, addresses) else { return lacks_partitions(cluster, sets) };
    let has_sets = matches!(request, AdminRequest::Servers { sets: Some(_), .. });
    let Err(why) = service.admin(request).await else {
        tracing::info!(has_sets, paused = sets.needs_pause(), "updated the sets of metadata servers");
        return lacks_partitions(cluster, sets);
    };
    // A drain waits for the pause, which must not fail with the list.
    if has_sets {
        let paused = Some(sets.needs_pause());
        let _ = service.admin(AdminRequest::Servers { sets: None, paused, cancel_move: false }).await;
    }
    Some(refused(
        format!("cannot apply spec.metadata.servers: {why}"),
        "resolve the problem in the message; the operator keeps trying".to_owned(),
    ))
}

/// Fails unless the leader confirms that it needs only the first `pods`. A status report may come from a deposed leader.
pub async fn confirm_unused(
    pods: usize,
    size: usize,
    addresses: &[String],
    service: &MetadataClient,
) -> anyhow::Result<()> {
    let request = AdminRequest::Servers { sets: None, paused: None, cancel_move: false };
    match service.admin(request).await? {
        AdminAnswer::Partitions(listed) if table::last_set(&listed, addresses, size) * size < pods => Ok(()),
        _ => bail!("the metadata leader still uses servers after the first {pods}"),
    }
}

/// The progress towards the desired sets.
pub fn progress(sets: &Sets) -> Option<Assessment> {
    let (wanted, table) = (sets.wanted?, sets.table.as_ref()?);
    let is_resizing = sets.further.len() != wanted || table.last_set != wanted;
    if !is_resizing && table.moves_left == 0 {
        return None;
    }
    let mut message = format!("spreading the metadata partitions over {} servers", sets.wanted_pods());
    if table.moves_left > 0 {
        message = format!("{message}; {} left", count(table.moves_left.into(), "move"));
    }
    let next = match table.is_paused && table.moves.is_empty() {
        _ if !table.has_feature => Some(
            "wait until the upgrade has raised the feature level; see docs/operate/upgrade.md#the-feature-level".to_owned(),
        ),
        true => Some("wait; no partition begins to move while a server's node is cordoned or a pod is being replaced".to_owned()),
        false => table.waiting.clone(),
    };
    Some(assessment(ClusterPhase::Updating, "MovingPartitions", message, next))
}
