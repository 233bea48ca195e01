//! Handovers whose engine never starts to serve.

use std::io::Write;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use super::{Ended, FdStore, HANDOVER, Holder, Options, Start, run};
use crate::fd_store::tests::{item, mount};

const DEADLINE: Duration = Duration::from_secs(20);

/// Runs a holder that is asked to stop at once.
fn stopping(socket: PathBuf, kept: FdStore) -> Receiver<Ended> {
    let options = Options {
        program: "/bin/sleep".into(),
        arguments: vec!["60".into()],
        socket,
        start: Start::Resume(kept),
        items: Vec::new(),
        adopted: || (),
        hands_over: true,
        renews: false,
        upgrade: Arc::default(),
    };
    let ((stop, mut signal), (tell, ended)) = (std::io::pipe().expect("a pipe"), channel());
    signal.write_all(&[1]).expect("a signal");
    std::thread::spawn(move || _ = tell.send(run(options, Holder::new, stop.as_fd()).expect("it holds")));
    ended
}

#[test]
fn a_holder_without_mounts_needs_neither_its_engine_nor_a_standby_to_exit() {
    let dir = tempfile::tempdir().expect("a directory");
    let ended = stopping(dir.path().join("socket"), FdStore::default());
    assert!(matches!(ended.recv_timeout(DEADLINE), Ok(Ended::HandedOver)));
}

#[test]
fn a_holder_with_the_only_copy_of_an_arena_waits_for_a_standby() {
    let (dir, mut kept) = (tempfile::tempdir().expect("a directory"), FdStore::default());
    kept.add_mount(mount(1)).expect("a mount");
    kept.put(item(1, "arena")).expect("an arena");
    let socket = dir.path().join("socket");
    let ended = stopping(socket.clone(), kept);
    assert!(matches!(ended.recv_timeout(10 * HANDOVER), Err(RecvTimeoutError::Timeout)));
    std::thread::spawn(move || crate::run_standby(&socket, |_| ()));
    assert!(matches!(ended.recv_timeout(DEADLINE), Ok(Ended::HandedOver)));
}
