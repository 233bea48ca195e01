//! Which clones the keeper flattens by itself.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use namespace::{Command, Reply};
use tokio::time::sleep;
use types::VolumeId;
use volume_api::{Answer, Request};

use super::{MIB, World, clone};

#[tokio::test(start_paused = true)]
async fn only_the_last_user_of_a_purged_volume_is_flattened_after_an_hour() {
    let world = World::new();
    let names = ["live", "trashed", "cloned-twice", "with-snapshot", "purged"];
    let sources = names.map(|name| world.volume(name));
    let mut clones = Vec::new();
    for (name, source) in names.into_iter().zip(sources) {
        let request = clone(source, None, &format!("of-{name}"), 8 * MIB);
        let Ok(Answer::Volume(made)) = world.ask(request.clone()).await else { panic!("no clone") };
        clones.push(made.id);
        assert_eq!(world.ask(request).await, Ok(Answer::Volume(made)));
        let entry = world.entry(source).await.expect("the source");
        assert_eq!((entry.snapshots().count(), entry.catalog.snapshots.len()), (0, 1));
    }
    let [_, trashed, cloned_twice, with_snapshot, purged] = sources;
    assert_eq!(world.ask(Request::Delete { volume: trashed }).await, Ok(Answer::Done));
    assert!(world.ask(clone(cloned_twice, None, "second", 8 * MIB)).await.is_ok());
    assert_eq!(world.take("kept", &[with_snapshot]).await, Ok(true));
    for volume in [cloned_twice, with_snapshot, purged] {
        assert_eq!(world.rows.run(Command::DeleteVolume { volume: VolumeId(volume) }), Reply::Done);
    }
    let _keeper = world.keeper(&Arc::new(AtomicU64::new(50 << 30)));
    for (minutes, is_due) in [(59, false), (2, true)] {
        sleep(Duration::from_secs(minutes * 60)).await;
        for (name, id) in names.into_iter().zip(&clones) {
            let is_flattening = world.entry(*id).await.expect("the clone").catalog.is_flattening;
            assert_eq!(is_flattening, is_due && name == "purged", "{name}");
        }
    }
}
