//! The way to the API server. The mock proxies answer in its place, so no name is resolved and nothing leaves loopback.

use std::fs;
use std::io::{BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

use serde_json::{Value, json};

use crate::http::{head, request, respond, take};
use crate::plugin;

/// The message with which the mock API server refuses every request.
const ANSWER: &str = "the mock has answered";

/// A server that reports each connection: what `greet` has returned, and the head of the request.
fn serve(greet: fn(&mut BufReader<TcpStream>) -> String) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, (sender, seen)) = (listener.local_addr().expect("an address"), channel());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.expect("a connection"));
            let _ = sender.send(greet(&mut stream) + &request(&mut stream).0);
            let body = json!({"kind": "Status", "status": "Failure", "code": 400, "reason": "BadRequest", "message": ANSWER});
            respond(stream.get_mut(), "400 Bad Request", &body);
        }
    });
    (address.to_string(), seen)
}

fn send(stream: &mut BufReader<TcpStream>, bytes: &[u8]) {
    stream.get_mut().write_all(bytes).expect("the plugin reads");
}

fn direct(_: &mut BufReader<TcpStream>) -> String {
    String::new()
}

fn http_proxy(stream: &mut BufReader<TcpStream>) -> String {
    let connect = head(stream);
    send(stream, b"HTTP/1.1 200 OK\r\n\r\n");
    connect
}

/// RFC 1928, with the password of RFC 1929. Returns `USER:PASSWORD@HOST`.
fn socks_proxy(stream: &mut BufReader<TcpStream>) -> String {
    let field = |stream: &mut BufReader<TcpStream>, skipped: usize| {
        let length = take(stream, skipped + 1)[skipped];
        String::from_utf8_lossy(&take(stream, length.into())).into_owned()
    };
    field(stream, 1);
    send(stream, &[5, 2]);
    let (user, password) = (field(stream, 1), field(stream, 0));
    send(stream, &[1, 0]);
    let host = field(stream, 4);
    take(stream, 2);
    send(stream, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    format!("{user}:{password}@{host}\n")
}

/// What a command prints with this cluster and this user in its kubeconfig.
fn run(mut cluster: Value, user: Value, variables: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    // Otherwise the client loads the machine's root certificates.
    cluster["certificate-authority"] = json!("/dev/null");
    let kubeconfig = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
    });
    let file = dir.path().join("kubeconfig");
    fs::write(&file, kubeconfig.to_string()).expect("written");
    plugin(&format!("job list --kubeconfig={}", file.display()), variables).1
}

fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

#[test]
fn requests_go_through_the_proxy_of_the_environment() {
    let (address, seen) = serve(http_proxy);
    let url = format!("http://me:p%40ss@{address}");
    let variables = [("HTTP_PROXY", &*url), ("NO_PROXY", "other.test,127.0.0.1,")];
    assert_has(&run(json!({"server": "http://api.test:6443"}), json!({"token": "t"}), &variables), &[ANSWER]);
    assert_has(
        &seen.try_recv().expect("a request"),
        &["CONNECT api.test:6443 ", "Basic bWU6cEBzcw==", "Bearer t"],
    );
}

#[test]
fn requests_go_through_the_proxy_of_the_kubeconfig() {
    let (address, seen) = serve(socks_proxy);
    let cluster =
        json!({"server": "http://api.test:6443", "proxy-url": format!("socks5://me:secret@{address}")});
    assert_has(&run(cluster, json!({"token": "t"}), &[("NO_PROXY", "*")]), &[ANSWER]);
    assert_has(&seen.try_recv().expect("a request"), &["me:secret@api.test", "Bearer t"]);
}

#[test]
fn an_exempt_server_is_reached_directly() {
    let ((server, _), (address, seen)) = (serve(direct), serve(http_proxy));
    let variables = [("HTTP_PROXY", &*address), ("HTTPS_PROXY", &*address), ("NO_PROXY", "127.0.0.1")];
    assert_has(
        &run(json!({"server": format!("http://{server}")}), json!({"token": "t"}), &variables),
        &[ANSWER],
    );
    assert!(seen.try_recv().is_err());
}

#[test]
fn a_proxy_that_refuses_is_named_without_its_password() {
    let (address, _) = serve(direct);
    let url = format!("http://me:secret@{address}");
    let text = run(json!({"server": "https://api.test"}), json!({"token": "t"}), &[("HTTPS_PROXY", &url)]);
    assert_has(&text, &[&format!("through the proxy http://{address}"), "tunnel error"]);
    assert!(!text.contains("secret"), "{text}");
}

#[test]
fn a_credential_plugin_runs_once_and_its_failures_are_explained() {
    let ((server, seen), dir) = (serve(direct), tempfile::tempdir().expect("a directory"));
    let (runs, version) = (dir.path().join("runs"), "client.authentication.k8s.io/v1");
    let with = |command: &str, script: &str| {
        let env = json!([{"name": "RUNS", "value": runs}, {"name": "KEY", "value": "hidden"}]);
        let exec = json!({"apiVersion": version, "command": command, "args": ["-c", script], "env": env,
            "interactiveMode": "Never", "installHint": "ask the platform team"});
        run(json!({"server": format!("http://{server}")}), json!({"exec": exec}), &[])
    };
    let status = json!({"token": "fresh", "expirationTimestamp": "2999-01-01T00:00:00Z"});
    let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": status});
    assert_has(&with("/bin/sh", &format!("echo once >> \"$RUNS\"; echo '{credential}'")), &[ANSWER]);
    assert_has(&seen.try_recv().expect("a request"), &["Bearer fresh"]);
    assert_eq!(fs::read_to_string(&runs).expect("it has run"), "once\n");

    assert_has(&with("/no/such/login", ""), &["credential plugin /no/such/login", "ask the platform team"]);
    let failed = with("/bin/sh", "echo log in first >&2; exit 3");
    assert_has(&failed, &["credential plugin /bin/sh failed", "log in first"]);
    assert!(!failed.contains("hidden"), "{failed}");
}

#[test]
fn a_proxy_password_ends_at_the_last_at_sign_and_matters_only_if_the_proxy_is_used() {
    let ((server, _), (address, seen)) = (serve(direct), serve(socks_proxy));
    for password in ["p@ss!", "p^w|d e"] {
        let url = format!("socks5://me:{password}@{address}");
        let variables = [("HTTP_PROXY", &*url), ("HTTPS_PROXY", &*url)];
        assert_has(&run(json!({"server": "http://api.test"}), json!({"token": "t"}), &variables), &[ANSWER]);
        assert_has(&seen.try_recv().expect("a request"), &[&format!("me:{password}@api.test")]);
    }
    let variables = [("HTTPS_PROXY", "http://a b"), ("NO_PROXY", "*")];
    assert_has(
        &run(json!({"server": format!("http://{server}")}), json!({"token": "t"}), &variables),
        &[ANSWER],
    );
}

#[test]
fn a_token_file_may_end_its_line_and_kubeconfig_may_list_an_absent_file() {
    let ((server, seen), dir) = (serve(direct), tempfile::tempdir().expect("a directory"));
    let kubeconfig = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{server}"), "certificate-authority": "/dev/null"}}],
        "users": [{"name": "u", "user": {"tokenFile": "token"}}],
    });
    fs::write(dir.path().join("real"), kubeconfig.to_string()).expect("written");
    let (absent, real) = (dir.path().join("absent"), dir.path().join("real"));
    let list = format!("{}:{}", absent.display(), real.display());
    for content in ["secret", "secret\n", "\u{feff}secret\r\n"] {
        fs::write(dir.path().join("token"), content).expect("written");
        assert_has(&plugin("job list", &[("KUBECONFIG", &list)]).1, &[ANSWER]);
        assert_has(&seen.try_recv().expect("a request"), &["Bearer secret\n"]);
    }
    assert_has(&plugin("migrate shop/data", &[("KUBECONFIG", &absent.display().to_string())]).1, &["absent"]);
}
