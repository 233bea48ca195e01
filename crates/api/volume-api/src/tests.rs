use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::SendFlags;

use super::{Handler, bind, serve};
use crate::packet::{PACKET_MAX, receive};
use crate::{Answer, AskError, Client, ErrorCode, Refusal, Request};

/// Answers with what it was given.
struct Echo;

impl Handler for Echo {
    fn handle(&self, request: Request, devices: Vec<OwnedFd>) -> Result<Answer, Refusal> {
        let mut text = String::new();
        for device in devices {
            File::from(device).read_to_string(&mut text).expect("read");
        }
        match request {
            Request::Delete { volume } => {
                Err(Refusal::new(ErrorCode::InUse, format!("volume {volume} is mounted")))
            }
            request => Ok(Answer::Cluster { id: format!("{request:?}{text}") }),
        }
    }
}

fn served(dir: &Path) -> Client {
    let path = dir.join("client.sock");
    serve(bind(&path).expect("bound"), Arc::new(Echo)).expect("a thread");
    Client::new(&path)
}

#[test]
fn requests_are_handled_and_a_device_travels_beside_them() {
    let dir = tempfile::tempdir().expect("a folder");
    let client = served(dir.path());
    let mode = std::fs::metadata(dir.path().join("client.sock")).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let file = dir.path().join("device");
    std::fs::write(&file, "!").expect("written");
    let request = Request::Attach { volume: 7, dir: "/m".into(), dev: (0, 9), mount: 8 };
    let device = File::open(&file).expect("opened");
    let answer = client.attach(&request, &[device.as_fd()]).expect("answered");
    assert_eq!(answer, Answer::Cluster { id: format!("{request:?}!") });
    let refused = client.ask(&Request::Delete { volume: 3 }, Duration::ZERO);
    let Err(AskError::Refused(Refusal { kind: ErrorCode::InUse, why })) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(why, "volume 3 is mounted");
}

#[test]
fn an_engine_that_comes_late_is_waited_for_and_one_that_does_not_is_told() {
    let dir = tempfile::tempdir().expect("a folder");
    let client = Client::new(&dir.path().join("client.sock"));
    let silent = client.ask(&Request::Cluster, Duration::ZERO);
    assert!(matches!(silent, Err(AskError::Silent { .. })), "{silent:?}");
    let asked = std::thread::spawn(move || client.ask(&Request::Cluster, Duration::from_secs(60)));
    served(dir.path());
    asked.join().expect("no panic").expect("answered");
}

#[test]
fn a_limit_applies_to_a_stopped_engine_even_when_its_backlog_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("client.sock");
    let listener = bind(&path).expect("bound");
    rustix::net::listen(&listener, 0).expect("a backlog of one connection");
    for _ in 0..3 {
        let silent = Client::new(&path).ask_within(&Request::Cluster, Duration::from_millis(10));
        let error = silent.expect_err("nothing answers").to_string();
        assert!(error.contains("timed out"), "{error}");
    }
}

#[test]
fn noise_is_refused_in_words_and_others_are_served_on() {
    let dir = tempfile::tempdir().expect("a folder");
    let client = served(dir.path());
    for noise in [b"{".to_vec(), b"{\"order\":\"format-the-disk\"}".to_vec(), vec![b' '; PACKET_MAX + 1]] {
        let socket = client.connect(None).expect("connected");
        rustix::net::send(&socket, &noise, SendFlags::NOSIGNAL).expect("sent");
        let (answer, _) = receive::<Answer>(&socket).expect("received").expect("an answer");
        assert!(matches!(answer, Answer::Refused(Refusal { kind: ErrorCode::Invalid, .. })), "{answer:?}");
    }
    client.ask(&Request::Cluster, Duration::ZERO).expect("answered");
}

#[test]
fn a_kind_of_refusal_that_a_newer_engine_knows_is_a_failure_here() {
    let refusal: Refusal = serde_json::from_str(r#"{"kind":"haunted","why":"w"}"#).expect("read");
    assert_eq!(refusal.kind, ErrorCode::Failed);
}

#[test]
fn a_request_id_is_optional_for_both_sides() {
    use crate::request::{Request, Traced};
    let (request, request_id) = (Request::Detach { volume: 7 }, Some(std::num::NonZeroU64::MAX));
    let with_id = serde_json::to_string(&Traced { request_id, request: &request }).unwrap();
    assert_eq!(serde_json::from_str::<Request>(&with_id).unwrap(), request);
    for (text, expected) in [(with_id, request_id), (serde_json::to_string(&request).unwrap(), None)] {
        let read: Traced<Request> = serde_json::from_str(&text).unwrap();
        assert_eq!((read.request_id, &read.request), (expected, &request));
    }
}
