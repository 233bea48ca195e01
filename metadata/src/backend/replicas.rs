//! The metadata replicas in the status document, with advice on problems.

use std::collections::BTreeSet;
use std::time::Duration;

use status::problem::{Code, Problem};
use status::{ReplicaReport, ReplicaState, UpState};

use crate::{Member, Replica};

/// A replica that the leader has not heard for so long is away.
const SILENT: Duration = Duration::from_secs(3);

/// The error while there is no leader.
pub const NO_LEADER: &str = "the metadata has no leader: a majority of its replicas must be running; if the majority is \
     permanently lost, see `holdfast metadata recover`";

const REPLACE: &str = "restart it, or start an empty replica at the same address";

const KEEP_DATA: &str = "start it with its data, and do not empty it, because a partition has no majority; only if its data \
     is gone, see docs/troubleshooting.md#lost-metadata-quorum";

/// Its number as shown to users.
fn id(one: &Member) -> String {
    format!("{:016x}", one.id)
}

/// Whether a name means this one: by its number, or where it is.
pub fn is_meant(one: &Member, meant: &str) -> bool {
    id(one) == meant || one.address == meant
}

/// All replicas, as one of them knows them.
pub fn all(replica: &Replica) -> Vec<ReplicaReport> {
    let (_, all) = replica.replicas();
    let disks = replica.known_disks();
    let newest = all.iter().filter_map(|one| one.has).max();
    let one = |one: &Member| {
        let state = match one {
            Member { leads: true, .. } => ReplicaState::Leads,
            Member { silent: Some(silent), .. } if *silent > SILENT => ReplicaState::Away,
            Member { id, .. } if disks.get(id).is_some_and(|disk| disk.is_hung()) => ReplicaState::Away,
            Member { votes: true, .. } => ReplicaState::Follows,
            Member { .. } => ReplicaState::Learns,
        };
        ReplicaReport {
            id: id(one),
            address: one.address.clone(),
            node: None,
            state,
            behind: newest.zip(one.has).map(|(newest, has)| newest - has),
            lag: replica.lags().of(one.id).filter(|_| !disks.get(&one.id).is_some_and(|disk| disk.is_hung())),
            short_of_space: replica.is_short_of_space(one.id),
            disk: disks.get(&one.id).cloned(),
        }
    };
    all.iter().map(one).collect()
}

/// The warning about replicas that are unreachable, stuck or short of space, if there are any. Those at the `irreplaceable`
/// addresses store a partition that has no majority, from which an empty replica could not be filled.
pub fn lacking(replicas: &[ReplicaReport], irreplaceable: &BTreeSet<String>) -> Vec<Problem> {
    let those = |is: &dyn Fn(&ReplicaReport) -> bool| {
        let found = replicas.iter().filter(|one| is(one));
        let names: Vec<&str> = found
            .map(|one| if one.address.is_empty() { one.id.as_str() } else { one.address.as_str() })
            .collect();
        (!names.is_empty()).then(|| names.join(" and "))
    };
    let away = [(true, KEEP_DATA), (false, REPLACE)].into_iter().filter_map(|(is_needed, advice)| {
        let at = those(&|one| {
            one.state == ReplicaState::Away
                && !one.has_hung_disk()
                && irreplaceable.contains(&one.address) == is_needed
        })?;
        Some(Problem::new(
            Code::ReplicaAway,
            format!("metadata: no response from the replica at {at}; {advice}"),
        ))
    });
    let short = those(&|one| one.short_of_space).map(|at| {
        let message =
            format!("metadata: the replica at {at} is short of space; free up space on its filesystem");
        Problem::new(Code::ReplicaShortOfSpace, message)
    });
    let stuck = those(&ReplicaReport::is_stuck).map(|at| {
        let message = format!(
            "metadata: the replica at {at} does not catch up with the leader; stop no other replica, and run `holdfast doctor`"
        );
        Problem::new(Code::ReplicaStuck, message)
    });
    away.chain(stuck).chain(short).collect()
}

/// The state of a replica that is not the leader.
pub fn state_of_follower(replica: &Replica) -> (UpState, Problem) {
    let (members, _) = replica.replicas();
    match replica.standing().borrow().leader.as_deref() {
        Some(leader) => {
            let message = format!("this replica follows the leader at {leader}");
            (UpState::Ready, Problem::new(Code::Follower, message).about(leader))
        }
        None if members.configs.is_empty() && replica.lags().is_receiving() => {
            let why = "this replica is receiving all rows from the leader; a restart would begin that again";
            (UpState::Failed, Problem::new(Code::ReplicaEmpty, why))
        }
        None if members.configs.is_empty() => {
            let why = "this replica is empty and is waiting for the others; all replicas must be running to \
                 initialize a cluster";
            (UpState::Failed, Problem::new(Code::ReplicaEmpty, why))
        }
        None if !members.nodes.contains_key(&replica.id()) => {
            let why =
                "this replica was removed from its group; you can stop it and move its data directory away";
            (UpState::Failed, Problem::new(Code::ReplicaRemoved, why))
        }
        None => (UpState::Failed, Problem::new(Code::NoLeader, NO_LEADER)),
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, lacking};
    use status::{ReplicaReport, ReplicaState};

    #[test]
    fn an_absent_replica_is_reported_with_what_to_do() {
        let one = |address: &str, state| ReplicaReport {
            id: "7".into(),
            address: address.into(),
            node: None,
            state,
            behind: None,
            lag: None,
            short_of_space: false,
            disk: None,
        };
        let mut all = vec![one("a:1", ReplicaState::Leads), one("b:1", ReplicaState::Follows)];
        assert_eq!(lacking(&all, &BTreeSet::new()), []);
        all.push(one("c:1", ReplicaState::Away));
        let told = status::problem::why(&lacking(&all, &BTreeSet::new())).expect("one is away");
        assert!(told.contains("replica at c:1; restart it"), "{told}");
        all[1].short_of_space = true;
        let told = status::problem::why(&lacking(&all, &BTreeSet::new())).expect("one is away");
        assert!(told.contains("c:1; restart it") && told.contains("b:1 is short of space"), "{told}");
        let told = status::problem::why(&lacking(&all, &["c:1".to_owned()].into())).expect("one is away");
        assert!(told.contains("c:1; start it with its data") && !told.contains("an empty replica"), "{told}");
    }
}
