//! `node remove`, against a mock of the leader's admin socket.

use std::io::BufReader;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use local_server::data_dir::{DataDir, admin_socket};
use serde_json::{Value, json};

use crate::{http, plugin};

/// A leader that has just started, so it drains the node `n1` instead of removing it. Reports each intent that it gets.
fn unsettled_leader(data: &Path, mut state: &'static str) -> Receiver<String> {
    let listener = UnixListener::bind(admin_socket(data)).expect("a socket");
    let (sender, intents) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.expect("a connection"));
            let (head, body) = http::request(&mut stream);
            if head.starts_with("GET ") {
                http::respond(stream.get_mut(), "200 OK", &json!([]));
                continue;
            }
            let call: Value = serde_json::from_slice(&body).expect("a call");
            if let Some(intent) = call["request"]["nodes"][0]["intent"].as_str() {
                state = if intent == "stay" { "active" } else { "draining" };
                sender.send(intent.to_owned()).expect("the test waits");
            }
            let node = json!({"name": "n1", "zone": "", "state": state, "online": false, "disks": [], "has_data": true});
            http::respond(stream.get_mut(), "200 OK", &json!({"type": "nodes", "nodes": [node]}));
        }
    });
    intents
}

#[test]
fn a_refused_removal_leaves_the_node_as_it_was() {
    for (state, expected) in [("active", &["remove", "stay"][..]), ("draining", &["remove"])] {
        let dir = tempfile::tempdir().expect("a directory");
        drop(DataDir::create(dir.path(), 1).expect("a data directory"));
        let intents = unsettled_leader(dir.path(), state);
        let (code, text) = plugin(&format!("node remove n1 --data={}", dir.path().display()), &[]);
        assert!(code == Some(1) && text.contains("cannot confirm yet that node n1 is down"), "{text}");
        assert_eq!(intents.try_iter().collect::<Vec<_>>(), expected, "{state}");
    }
}
