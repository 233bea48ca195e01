//! A backup keeps what it has finished through outages of its target, and when it gives its slot away.

use std::time::Duration;

use clock::Clock;
use tokio::sync::watch;

use super::world::World;
use super::writer::Stepped;
use crate::ErrorKind;

const EXTENT: usize = 20 << 10;
const EXTENTS: u64 = 40;
const MINUTE: Duration = Duration::from_secs(60);

async fn before_backup() -> World {
    let mut world = World::simple().await;
    world.writer.tuning.page_records = 1;
    world.create_file("file", EXTENTS, EXTENT).await;
    world.next_hour().await;
    world
}

#[tokio::test]
async fn an_outage_of_minutes_at_any_request_costs_no_upload() {
    let start = before_backup().await;
    let undisturbed = start.fork().await.writer;
    undisturbed.take().await.unwrap();
    for request in (0..undisturbed.store.counts().requests - 5).step_by(3) {
        let mut world = start.fork().await;
        let taken = world.writer.with_outage(request, 10 * MINUTE).take().await.unwrap();
        assert!(world.writer.store.counts().faults > 60 && !taken.is_resumed, "request {request}");
        assert_eq!(world.writer.store.names().len(), undisturbed.store.names().len(), "request {request}");
        world.check().await;
    }
}

#[tokio::test]
async fn a_longer_outage_ends_the_attempt_without_a_second_wait() {
    let world = before_backup().await;
    let began = world.writer.clock.elapsed();
    let error = world.writer.with_outage(20, 600 * MINUTE).take().await.unwrap_err();
    let waited = world.writer.clock.elapsed() - began;
    assert!(
        error.kind == ErrorKind::Unavailable && (15 * MINUTE..17 * MINUTE).contains(&waited),
        "{waited:?}"
    );
}

#[tokio::test]
async fn a_backup_that_is_stopped_again_and_again_uploads_no_data_twice() {
    let (mut world, mut turns) = (before_backup().await, 0);
    let writer = world.writer.clone();
    let taken = loop {
        let (stop, before) = (watch::Sender::new(false), writer.store.counts().puts);
        let mut attempt = Stepped::new(writer.take_until(&stop));
        while writer.store.counts().puts < before + 3 && !attempt.advance(1).await {}
        stop.send_replace(true);
        match attempt.finish().await {
            Ok(taken) => break taken,
            Err(error) => assert!(error.kind == ErrorKind::Unavailable && turns < EXTENTS, "{error}"),
        }
        turns += 1;
    };
    let data_packs = writer.store.names().into_iter().filter(|name| name.ends_with(".data")).count();
    assert!(
        turns >= 2 && taken.is_resumed && data_packs as u64 == EXTENTS,
        "{turns} turns, {data_packs} packs"
    );
    assert!(
        writer.store.counts().bytes_written < 3 * EXTENTS * EXTENT as u64 / 2,
        "{:?}",
        writer.store.counts()
    );
    world.check().await;
}

#[tokio::test]
async fn a_backup_that_waits_for_a_disk_can_be_stopped() {
    let mut world = before_backup().await;
    let (writer, stop) = (world.writer.clone(), watch::Sender::new(false));
    writer.cluster.disk.before_reads(|_| Box::pin(std::future::pending()));
    let mut attempt = Stepped::new(writer.take_until(&stop));
    assert!(!attempt.advance(500).await, "it has not waited");
    stop.send_replace(true);
    assert_eq!(attempt.finish().await.unwrap_err().kind, ErrorKind::Unavailable);
    writer.cluster.disk.before_reads(|_| Box::pin(std::future::ready(())));
    assert!(writer.take().await.unwrap().is_resumed, "it has taken new snapshots");
    world.check().await;
}
