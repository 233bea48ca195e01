use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use serde_json::{Value, from_value, json};

use super::{AdminAnswer, AdminRequest, ModifyVolume, send};

fn request(changes: Value) -> ModifyVolume {
    from_value(json!({"volume": "v", "changes": changes})).expect("a request")
}

/// Sends a request to a server that refuses `modify-volume`. Returns whether it succeeded, and the other changes that were sent.
fn send_to(is_old: bool, request: ModifyVolume) -> (bool, Vec<AdminRequest>) {
    let sent = RefCell::new(Vec::new());
    let ask = |request| {
        let policy = json!({
            "type": "policy", "redundancy": "replica:1", "compression": "none", "encryption": "none", "dedupe": false,
            "options": if is_old { Value::Null } else { json!({}) },
        });
        std::future::ready(match request {
            AdminRequest::ModifyVolume(_) => Err(()),
            AdminRequest::Policy { .. } => Ok(from_value(policy).expect("a policy")),
            request => {
                sent.borrow_mut().push(request);
                Ok(AdminAnswer::Done)
            }
        })
    };
    let Poll::Ready(answer) = pin!(send(request, ask)).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("the server answers at once")
    };
    (answer.is_ok(), sent.take())
}

#[test]
fn a_server_of_release_0_2_gets_the_same_changes_as_its_own_requests() {
    let all = request(json!({
        "redundancy": "ec:4+2", "coldRedundancy": "none", "compression": "lz4", "dedupe": "true", "tier": "mirror",
        "snapshotSchedule": "24h:7", "snapshotLimit": "1Gi", "trashRetention": "7d", "size": "4096",
    }));
    let (is_done, sent) = send_to(true, all.clone());
    let changes = sent.iter().flat_map(|request| ModifyVolume::of(request).expect("a change").changes);
    assert_eq!((is_done, sent.len(), changes.collect()), (true, 5, all.changes));
    for changes in [json!({"dedupe": "false"}), json!({})] {
        let of_path = ModifyVolume { path: Some("/a".into()), ..request(changes) };
        let sent: Vec<_> = send_to(true, of_path.clone()).1.iter().map(ModifyVolume::of).collect();
        assert_eq!(sent, [Some(of_path)]);
    }
    assert_eq!(send_to(true, request(json!({"size": "max"}))).1.len(), 1);
}

#[test]
fn a_refused_request_is_not_split_up() {
    assert_eq!(send_to(false, request(json!({"compression": "lz4", "tier": "mirror"}))), (false, vec![]));
    assert_eq!(send_to(true, request(json!({"compression": "lz4", "tier": "tape"}))), (false, vec![]));
}

#[test]
fn a_request_without_the_field_changes_does_not_remove_a_path_policy() {
    let misspelled =
        json!({"type": "modify-volume", "volume": "v", "path": "/a", "change": {"dedupe": "true"}});
    assert!(from_value::<AdminRequest>(misspelled).is_err());
}
