//! The tier of a clone that names none.

use namespace::{Command, PlacementChange, Reply};
use types::VolumeId;
use volume_api::Answer;

use super::{MIB, World, clone};

#[tokio::test(start_paused = true)]
async fn a_clone_stays_out_of_the_bucket_if_its_source_has_chosen_that() {
    let world = World::new();
    let change = |change| assert_eq!(world.rows.run(Command::Placement(change)), Reply::Done);
    change(PlacementChange::RaiseLevel { level: 4 });
    let (chosen, open) = (world.volume("chosen"), world.volume("open"));
    let changes = vec![("tier".into(), "local".into())];
    change(PlacementChange::SetOptions { volume: VolumeId(chosen), changes });
    for (source, name, has_tier) in [(chosen, "a", true), (open, "b", false)] {
        let Ok(Answer::Volume(made)) = world.ask(clone(source, None, name, 8 * MIB)).await else {
            panic!("no clone")
        };
        assert_eq!(world.entry(made.id).await.expect("the clone").volume.options.has_tier(), has_tier);
    }
}
