//! Tests with a passive standby, as in another container. It keeps the mounts even if the holder and the engine die
//! together.

use std::fs;

use holder::{HolderClient, HolderClientError, Role};
use rustix::process::Signal;

use crate::parts::HANDS_OVER;
use crate::{Scene, scene, signal};

const ROUNDS: usize = 5;

fn keeps(scene: &Scene, what: &str) {
    let noted = || fs::read_to_string(scene.folder.join("keeps")).unwrap_or_default();
    scene.wait(&format!("the standby has {what}"), || noted() == what);
}

/// Returns the number of lines that each engine found in the arena.
fn found(scene: &Scene) -> Vec<String> {
    let starts = fs::read_to_string(scene.folder.join("starts")).expect("what the engines found");
    starts.lines().filter_map(|line| line.split(' ').nth(1)).map(String::from).collect()
}

#[test]
fn holder_and_engine_end_at_once_and_the_next_ones_go_on() {
    let Some(mut scene) = scene() else { return };
    let mut holder = scene.holder("holder").id() as i32;
    scene.holder("beside");
    for round in 1..=ROUNDS {
        let engine = scene.wait_for_engines(round);
        keeps(&scene, "Copy");
        signal(holder, Signal::KILL);
        signal(engine, Signal::KILL);
        keeps(&scene, "All");
        assert_eq!(scene.engines().len(), round, "it starts no engine");
        holder = scene.holder("successor").id() as i32;
        scene.look();
    }
    scene.wait_for_engines(ROUNDS + 1);
    assert_eq!(found(&scene), ["1", "2", "3", "4", "5", "6"], "one arena, all the time");
}

#[test]
fn an_engine_whose_holder_is_dead_serves_on_beside_it() {
    let Some(mut scene) = scene() else { return };
    let holder = scene.holder("holder").id() as i32;
    scene.holder("beside");
    let engine = scene.wait_for_engines(1);
    keeps(&scene, "Copy");
    signal(holder, Signal::KILL);
    scene.wait("the engine found it", || scene.log().contains("adopted a running engine"));
    scene.look();
    scene.holder("successor");
    keeps(&scene, "Copy");
    scene.look();
    assert_eq!(scene.engines(), [engine], "it served all the time");
}

#[test]
fn told_to_stop_a_holder_hands_over_once_a_standby_has_all() {
    let Some(mut scene) = scene() else { return };
    fs::write(scene.folder.join(HANDS_OVER), "").expect("written");
    let holder = scene.holder("holder").id() as i32;
    scene.wait_for_engines(1);
    signal(holder, Signal::TERM);
    scene.wait("it looks for a holder", || scene.log().contains("waiting for another standby"));
    assert!(scene.holders[0].try_wait().expect("asked").is_none(), "it keeps the mount");
    scene.holder("beside");
    let status = scene.holders[0].wait().expect("it ends");
    assert!(status.success() && scene.is_mounted(), "{status}: {}", scene.log());
    keeps(&scene, "All");
    scene.holder("successor");
    scene.look();
    assert_eq!(scene.engines().len(), 2);
}

#[test]
fn told_to_stop_a_holder_ends_at_once_if_a_standby_has_all() {
    let Some(mut scene) = scene() else { return };
    fs::write(scene.folder.join(HANDS_OVER), "").expect("written");
    let holder = scene.holder("holder").id() as i32;
    scene.holder("beside");
    scene.wait_for_engines(1);
    keeps(&scene, "Copy");
    signal(holder, Signal::TERM);
    scene.wait("it goes", || scene.log().contains("handed the mounts over to another standby"));
    let status = scene.holders[0].wait().expect("it ends");
    assert!(status.success() && scene.is_mounted(), "{status}: {}", scene.log());
    keeps(&scene, "All");
    scene.holder("successor");
    scene.look();
}

fn abandon(scene: &Scene) -> Result<(), HolderClientError> {
    HolderClient::connect(&scene.socket(), Role::Standby)?.abandon()
}

#[test]
fn a_holder_abandons_its_mounts_only_while_it_waits_for_a_standby() {
    let Some(mut scene) = scene() else { return };
    fs::write(scene.folder.join(HANDS_OVER), "").expect("written");
    let holder = scene.holder("holder").id() as i32;
    scene.wait_for_engines(1);
    assert!(matches!(abandon(&scene), Err(HolderClientError::Refused(_))));
    scene.look();
    signal(holder, Signal::TERM);
    scene.wait("it looks for a holder", || scene.log().contains("waiting for another standby"));
    abandon(&scene).expect("abandoned");
    scene.holders[0].wait().expect("it ends");
    assert!(scene.log().contains("abandoned the mounts"), "{}", scene.log());
}

#[test]
fn a_standby_abandons_mounts_that_no_engine_serves() {
    let Some(mut scene) = scene() else { return };
    let holder = scene.holder("holder").id() as i32;
    scene.holder("beside");
    let engine = scene.wait_for_engines(1);
    keeps(&scene, "Copy");
    signal(holder, Signal::KILL);
    scene.wait("the engine found it", || scene.log().contains("adopted a running engine"));
    assert!(matches!(abandon(&scene), Err(HolderClientError::Refused(_))));
    signal(engine, Signal::KILL);
    scene.wait("it gives the mounts up", || abandon(&scene).is_ok());
    keeps(&scene, "Nothing");
}
