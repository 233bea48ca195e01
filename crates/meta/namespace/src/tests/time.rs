//! File times when the leader's clock jumps.

use types::Nanos;

use super::World;
use crate::{Command, Content, PlacementChange, Reply};

const SECOND: i64 = 1_000_000_000;
const JUMP: i64 = 20 * 86_400 * SECOND;

impl World {
    fn raise_level(&mut self) {
        assert_eq!(self.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
    }

    fn time_of_new_file(&mut self, name: &str) -> Nanos {
        let ino = self.file(name);
        self.attr(ino).unwrap().mtime
    }
}

#[test]
fn times_return_from_the_future_at_level_1_and_not_before() {
    let mut world = World::new();
    world.time.0 += JUMP;
    let future = world.time_of_new_file("future");
    world.time.0 -= JUMP;
    assert_eq!(world.time_of_new_file("level 0"), Nanos(future.0 + 1), "as release 0.1 computes it");
    world.raise_level();
    assert_eq!(world.time_of_new_file("level 1"), world.time);
    world.assert_sound();
}

#[test]
fn a_small_step_back_does_not_reorder_changes() {
    let mut world = World::new();
    world.raise_level();
    let first = world.time_of_new_file("first");
    world.time.0 -= 59 * SECOND;
    assert_eq!(world.time_of_new_file("second"), Nanos(first.0 + 1));
}

#[test]
fn a_write_corrects_the_times_of_a_file_from_the_future() {
    let mut world = World::new();
    world.raise_level();
    world.time.0 += JUMP;
    let ino = world.file("future");
    world.time.0 -= JUMP;
    world.commit(ino, Content::Inline(b"x".to_vec()), 1);
    let attr = world.attr(ino).unwrap();
    for time in [attr.mtime, attr.ctime] {
        assert!((time.0 - world.time.0).abs() < SECOND, "{attr:?}");
    }
}
