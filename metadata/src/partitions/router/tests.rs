//! The router over four partitions in memory.

use std::sync::Arc;

use meta_client::memory::MemoryService;
use meta_client::{Affinity, CallError, MetaService, VolumeWatch};
use namespace::{
    Answer, Command, Cred, Envelope, PARTITIONS_MAX, PartitionChange, PlacementAnswer, PlacementChange,
    PlacementQuery, Query, Reply, SnapshotChange,
};
use types::{Errno, ExtentId, LayoutId, SessionId, Tier, VolumeId, VolumeOptions};

use super::{Access, Router, Routes};
use crate::partitions::exchange::Standing;
use crate::partitions::link::{Link, Phase};
use crate::partitions::look_up;

struct Cluster {
    parts: Vec<Arc<MemoryService>>,
    routes: Arc<Routes>,
    /// Created before there were partitions.
    old: VolumeId,
}

impl Cluster {
    /// With `has_replicas`, this process can read the rows of a partition that is down.
    async fn new(has_replicas: bool) -> Cluster {
        Cluster::at_level(1, has_replicas).await
    }

    async fn at_level(level: u32, has_replicas: bool) -> Cluster {
        let parts: Vec<Arc<MemoryService>> = (0..PARTITIONS_MAX).map(|_| Arc::default()).collect();
        let change = |at: usize, change| assert_eq!(parts[at].run(Command::Placement(change)), Reply::Done);
        let old = parts[0].create_volume("old", 1);
        (0..4).for_each(|at| change(at, PlacementChange::RaiseLevel { level }));
        change(0, PlacementChange::Partitions(PartitionChange::Request(4)));
        change(0, PlacementChange::Partitions(PartitionChange::Use(4)));
        let row = look_up(namespace::lookup_partitions(), |query| parts[0].read(query)).await.expect("a row");
        for own in 1..4 {
            change(own.into(), PlacementChange::Partitions(PartitionChange::Begin { own, first: row.first }));
        }
        let link = |number: u8| Link::new(number, |_| parts[usize::from(number)].clone());
        let links: Vec<Arc<Link>> = (1..PARTITIONS_MAX).map(link).collect();
        links.iter().for_each(|link| link.set_phase(Phase::Up));
        let replicas = parts.clone();
        let peek = move |partition: u8, query: Query| -> rpc::BoxFuture<Option<Answer>> {
            let answer = replicas[usize::from(partition)].read(query);
            Box::pin(async move { answer.await.ok().filter(|_| has_replicas) })
        };
        Cluster { routes: Routes::new(row, links, peek, move || level), parts, old }
    }

    fn router(&self, access: Access) -> Arc<dyn MetaService> {
        Router::new(self.parts[0].clone(), &self.routes, access, None)
    }

    fn set(&self, partition: u8, phase: Phase) {
        self.routes.link(partition).expect("a link").set_phase(phase);
    }

    async fn create(&self, name: &str, tier: Tier, affinity: Affinity) -> Result<Reply, CallError> {
        let (name, cred, options) =
            (name.into(), Cred { uid: 0, gid: 0 }, VolumeOptions { tier, ..Default::default() });
        let command =
            Command::CreateWithOptions { options, name, limit: 1, hash_key: [1; 16], mode: 0o755, cred };
        self.router(Access::Fenced).create_volume(Envelope { slot: None, command }, affinity).await
    }

    async fn volume(&self, name: &str, affinity: Affinity) -> VolumeId {
        match self.create(name, Tier::Local, affinity).await {
            Ok(Reply::Volume(id)) => id,
            other => panic!("{other:?}"),
        }
    }

    async fn call(&self, command: Command) -> Result<Reply, CallError> {
        self.router(Access::Fenced).call(Envelope { slot: None, command }).await
    }

    async fn names(&self, access: Access, query: Query) -> Result<String, CallError> {
        let Answer::Volumes(volumes) = self.router(access).read(query).await? else { panic!("no list") };
        Ok(volumes.iter().map(|one| String::from_utf8_lossy(&one.name)).collect::<Vec<_>>().join(" "))
    }
}

fn extent(volume: VolumeId) -> ExtentId {
    ExtentId { volume, session: SessionId(1), counter: 0 }
}

#[tokio::test]
async fn new_volumes_take_turns_and_a_name_exists_once() {
    let cluster = Cluster::new(true).await;
    let (router, mut ids) = (cluster.router(Access::Fenced), Vec::new());
    for name in ["d", "c", "b", "a"] {
        ids.push(cluster.volume(name, Affinity::Any).await);
    }
    assert_eq!(ids.iter().map(|id| router.partition_of(*id)).collect::<Vec<_>>(), [0, 1, 2, 3]);
    assert_eq!(router.partition_of(cluster.old), 0);
    assert_eq!(cluster.volume("b", Affinity::Partition(1)).await, ids[2], "a repeated creation");
    assert_eq!(router.partition_of(cluster.volume("e", Affinity::Beside(ids[3])).await), 3);
    assert_eq!(cluster.names(Access::Fenced, Query::Volumes).await.as_deref(), Ok("a b c d e old"));
    let page = Query::VolumesAfter { after: cluster.old, max: 3 };
    assert_eq!(cluster.names(Access::Fenced, page).await.as_deref(), Ok("b a d"), "IDs 2, 3 and 16");

    let untrash = SnapshotChange::Untrash { volume: ids[1], name: b"a".to_vec() };
    assert_eq!(cluster.call(Command::Snapshot(untrash)).await, Ok(Reply::Failed(Errno::EEXIST)));
}

#[tokio::test]
async fn what_needs_one_partition_is_refused_across_two() {
    let (cluster, refused) = (Cluster::new(true).await, Ok(Reply::Failed(Errno::EXDEV)));
    let other = cluster.volume("other", Affinity::Partition(2)).await;
    let group = |volumes: &[VolumeId]| {
        let volumes = volumes.iter().map(|id| (*id, true)).collect();
        Command::Snapshot(SnapshotChange::Create { name: b"s".to_vec(), volumes })
    };
    assert_eq!(cluster.call(group(&[other, cluster.old])).await, refused);
    assert!(!matches!(cluster.call(group(&[other])).await, Err(_) | Ok(Reply::Failed(_))));
    assert_eq!(cluster.create("v", Tier::Local, Affinity::Partition(4)).await, refused);
    assert_eq!(cluster.create("v", Tier::Mirror, Affinity::Partition(1)).await, refused);
    let Ok(Reply::Volume(tiered)) = cluster.create("v", Tier::Mirror, Affinity::Beside(other)).await else {
        panic!("no volume");
    };
    assert_eq!(cluster.routes.division().of(tiered), 0);
}

#[tokio::test]
async fn from_level_2_on_a_volume_with_a_tier_can_be_in_any_partition() {
    let cluster = Cluster::at_level(2, true).await;
    let other = cluster.volume("other", Affinity::Partition(2)).await;
    for (name, affinity, expected) in [("a", Affinity::Partition(1), 1), ("b", Affinity::Beside(other), 2)] {
        let Ok(Reply::Volume(id)) = cluster.create(name, Tier::Mirror, affinity).await else {
            panic!("no volume")
        };
        assert_eq!(cluster.routes.division().of(id), expected);
    }
}

#[tokio::test]
async fn backup_plans_and_the_names_of_restored_volumes_are_seen_across_partitions() {
    use namespace::backup_plans::{Action, PlanAnswer, PlanChange, PlanId, PlanQuery};
    use namespace::replication::{self, ReplicationChange, Role, restore_name};

    let cluster = Cluster::at_level(2, true).await;
    let other = cluster.volume("other", Affinity::Partition(2)).await;
    let plan = |home| PlanId { home, name: b"p".into() };
    let set = |home, volume| {
        cluster.call(PlanChange { plan: plan(home), action: Action::Set(vec![volume]) }.into())
    };
    assert_eq!(set(other, cluster.old).await, Ok(Reply::Failed(Errno::EXDEV)));
    for volume in [cluster.old, other] {
        assert_eq!(set(volume, volume).await, Ok(Reply::Done));
    }
    let all = namespace::SnapshotAnswer::BackupPlan(PlanAnswer::All(vec![plan(cluster.old), plan(other)]));
    assert_eq!(cluster.router(Access::Fenced).read(PlanQuery::All.into()).await, Ok(Answer::Snapshots(all)));

    for (action, reply) in [
        (replication::Action::Create(Role::Secondary), Reply::Done),
        (replication::Action::Rename(b"old".into()), Reply::Failed(Errno::EEXIST)),
        (replication::Action::Rename(b"new".into()), Reply::Done),
    ] {
        let change = ReplicationChange { name: restore_name(1).into(), volumes: vec![other], action };
        assert_eq!(cluster.call(change.into()).await, Ok(reply));
    }
}

#[tokio::test]
async fn only_its_own_partition_calls_an_extent_garbage() {
    let cluster = Cluster::new(true).await;
    let (live, gone) = (
        cluster.volume("live", Affinity::Partition(2)).await,
        cluster.volume("gone", Affinity::Partition(3)).await,
    );
    // The counter of partition 0 is now above both, as it would be for volumes that were deleted there.
    cluster.volume("later", Affinity::Partition(0)).await;
    for command in [Command::DeleteVolume { volume: gone }, Command::Reclaim { volume: gone, steps: 100 }] {
        cluster.call(command).await.expect("a reply");
    }
    let query = Query::Garbage { ids: vec![extent(live), extent(gone)] };
    assert_eq!(cluster.parts[0].read(query.clone()).await, Ok(Answer::Garbage(Vec::new())));
    assert_eq!(
        cluster.router(Access::Driver).read(query.clone()).await,
        Ok(Answer::Garbage(vec![extent(gone)]))
    );

    cluster.set(3, Phase::Down);
    for access in [Access::Driver, Access::Inspection] {
        let router = cluster.router(access);
        assert!(router.is_reachable(live) && !router.is_reachable(gone));
        assert!(matches!(router.read(query.clone()).await, Err(CallError::Lost(_))));
    }
}

#[tokio::test]
async fn a_layout_is_closed_in_a_partition_before_its_extents_are_read() {
    let cluster = Cluster::new(true).await;
    let (volume, router) =
        (cluster.volume("v", Affinity::Partition(1)).await, cluster.router(Access::Driver));
    let (layout, ask) = (LayoutId(7), Query::Placement(PlacementQuery::Layout));
    // An earlier leader has opened it.
    cluster.parts[0].run(Command::Placement(PlacementChange::OpenLayout { layout }));
    let open = Ok(Answer::Placement(PlacementAnswer::Layout(layout)));
    assert_eq!(router.read(ask.clone()).await, open);
    assert_ne!(cluster.parts[1].read(ask.clone()).await, open);
    router.read(Query::ExtentRows { ids: vec![extent(volume)] }).await.expect("an answer");
    assert_eq!(cluster.parts[1].read(ask).await, open);
}

#[tokio::test]
async fn while_a_partition_is_down_the_others_serve_and_no_name_is_taken() {
    for has_replicas in [true, false] {
        let cluster = Cluster::new(has_replicas).await;
        cluster.volume("down", Affinity::Partition(1)).await;
        cluster.volume("up", Affinity::Partition(2)).await;
        cluster.set(1, Phase::Down);
        let named = async |access, name: &str| {
            cluster.router(access).read(Query::VolumeByName { name: name.into() }).await
        };
        assert!(matches!(named(Access::Fenced, "up").await, Ok(Answer::Volume(_))));
        assert!(named(Access::Fenced, "down").await.is_err() && named(Access::Fenced, "none").await.is_err());
        assert_eq!(named(Access::Inspection, "down").await.is_ok(), has_replicas);
        cluster.routes.link(1).expect("a link").set.store(4, std::sync::atomic::Ordering::Relaxed);
        let why = "metadata partition 1 has no leader in set 4 of the metadata servers, and the name may be in use there";
        assert_eq!(
            cluster.create("down", Tier::Local, Affinity::Partition(2)).await,
            Err(CallError::Lost(why.into()))
        );

        let all = has_replicas.then_some("down old up");
        assert_eq!(cluster.names(Access::Fenced, Query::Volumes).await.ok().as_deref(), all);
        assert_eq!(
            cluster.names(Access::Driver, Query::Volumes).await.ok().as_deref(),
            all.or(Some("old up"))
        );
        let page = Query::VolumesAfter { after: VolumeId(0), max: 1 };
        assert!(
            cluster.names(Access::Driver, page).await.is_err(),
            "a search for lost data would miss volumes"
        );

        let register = Command::RegisterNode { node: 7, incarnation: 2 };
        let links = cluster.routes.wanted();
        links.iter().for_each(|link| link.lacks_nodes.store(false, std::sync::atomic::Ordering::Release));
        assert_eq!(cluster.call(register).await, Ok(Reply::Done));
        for link in links {
            let part = &cluster.parts[usize::from(link.number)];
            let nodes =
                look_up(namespace::lookup_nodes(0, 9), |query| part.read(query)).await.expect("nodes");
            let lacks = link.lacks_nodes.load(std::sync::atomic::Ordering::Acquire);
            assert_eq!((nodes == [(7, 2)], lacks), (link.number != 1, link.number == 1));
        }
    }
}

#[tokio::test]
async fn a_watch_sees_the_volumes_of_a_partition_that_returns() {
    let (cluster, mut watch) = (Cluster::new(false).await, VolumeWatch::default());
    let (volume, router) =
        (cluster.volume("v", Affinity::Partition(1)).await, cluster.router(Access::Driver));
    let mut existing = async || {
        let changed = watch.changed(router.as_ref()).await.expect("an answer");
        changed.iter().for_each(|(id, _)| watch.done(*id));
        changed.into_iter().filter_map(|(id, info)| info.map(|_| id)).collect::<Vec<_>>()
    };
    assert_eq!(existing().await, [cluster.old, volume]);
    cluster.set(1, Phase::Down);
    assert!(!existing().await.contains(&volume));
    cluster.set(1, Phase::Up);
    assert_eq!(existing().await, [cluster.old, volume]);
}

#[tokio::test]
async fn a_partition_without_space_refuses_commands_at_once() {
    let cluster = Cluster::new(true).await;
    let (volume, why) = (cluster.volume("v", Affinity::Partition(1)).await, "full".to_owned());
    let report = |out_of_room| {
        let standing = Standing { read_only: Some(why.clone()), out_of_room, ..Standing::default() };
        let link = cluster.routes.link(1).expect("a link");
        link.contact.send_modify(|contact| contact.standing = Some((std::time::Instant::now(), standing)));
    };
    let refused = Err(CallError::ReadOnly(why.clone()));
    report(Some(why.clone()));
    assert_eq!(cluster.call(Command::DeleteVolume { volume }).await, refused);
    report(None);
    assert_eq!(cluster.create("w", Tier::Local, Affinity::Partition(1)).await, refused);
    assert_eq!(cluster.call(Command::DeleteVolume { volume }).await, Ok(Reply::Done), "it frees space");
    for name in ["a", "b", "c", "d"] {
        assert_ne!(cluster.routes.division().of(cluster.volume(name, Affinity::Any).await), 1);
    }
}
