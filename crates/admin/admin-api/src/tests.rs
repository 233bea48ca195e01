//! The API over a server that answers from a table.

use std::sync::Arc;

use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use status::api::Access;
use status::finding::{Finding, Listing};
use status::overview::{Claim, Overview, Platform};

use crate::forward::{self, Forwarded};
use crate::history::History;
use crate::{Api, Backend, Call, Caller, HttpError, Installation, Reply, parse, read_body, reply, routes};

#[derive(Default)]
struct Table {
    /// Without volumes, the server cannot be reached.
    volumes: Mutex<Vec<&'static str>>,
    calls: Mutex<Vec<Call>>,
    announced: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl Backend for Table {
    fn installation(&self) -> Installation {
        Installation { platform: Platform::Cluster, command: "holdfast".into(), flags: String::new() }
    }

    async fn send(&self, call: Call) -> Result<Reply, HttpError> {
        self.calls.lock().push(call.clone());
        let claims: Vec<Claim> =
            self.volumes.lock().iter().map(|name| Claim::unknown(name.to_string())).collect();
        Ok(crate::json(&match call.path.as_str() {
            routes::OVERVIEW if claims.is_empty() => return Err(HttpError::unavailable("no leader")),
            routes::OVERVIEW => json!(Overview { claims, ..Overview::empty(0, Platform::Cluster) }),
            routes::SESSIONS => json!([{"id": "a/1", "volume": "a", "node": "n", "shared": true,
                "contended": [{"ino": 2, "path": "/secret", "recalls": 3}]}]),
            routes::LOCKS => {
                json!([{"volume": "a", "file": "/secret", "ino": 2, "kind": "flock", "exclusive": true,
                "waits": false, "start": 0, "node": "1", "pid": 1}])
            }
            _ if call.document::<Value>().is_ok_and(|call| call["request"]["type"] == "volume-backup") => {
                backups(&call.document::<Value>()?["request"]["operation"])
            }
            _ => {
                json!({"type": "jobs", "jobs": [{"id": 1, "kind": "redundancy", "target": "a", "state": "done",
                "done_bytes": 0, "total_bytes": 0, "history": [{"at": 0, "by": "b", "action": "started: /a secret"}]}]})
            }
        }))
    }

    async fn findings(&self, _: &Overview, _: Listing) -> Vec<Finding> {
        let finding = |severity| json!({"check": "c", "severity": severity, "summary": "", "cause": "", "advice": "", "command": "", "claims": []});
        serde_json::from_value(json!([finding("hint"), finding("warning")])).expect("two findings")
    }

    async fn volume_of(&self, _: &str, claim: &str) -> Result<String, HttpError> {
        Ok(format!("pvc-{claim}"))
    }

    async fn announce(&self, _: &Caller, what: &str, _: bool) {
        self.announced.lock().push(what.to_owned());
    }
}

/// Two pages with one backup each, and none from the target `away`.
fn backups(operation: &Value) -> Value {
    let (taken, next) = if operation["cursor"].is_null() { (1, Some("more")) } else { (2, None) };
    let plan = operation["plan"].as_str().unwrap_or("p");
    let backup = json!({
        "id": taken.to_string(), "target": "vault", "plan": plan, "taken": taken, "state": "complete", "manual": false,
        "kept": false, "volumes": [{"name": operation["volume"]}],
    });
    let outcome = match operation["target"] == "away" {
        true => {
            json!({"type": "backups", "problems": [{"code": "volume-backup-failing", "message": "no answer"}]})
        }
        false => json!({"type": "backups", "backups": [backup], "next": next}),
    };
    json!({"type": "volume-backup", "answer": "finished", "outcome": outcome})
}

async fn ask(api: &Arc<Api>, access: Access, call: Call) -> Result<Value, HttpError> {
    let caller = Caller { name: "account".into(), user: Some("ada".into()), credential: None, access };
    parse(Arc::clone(api).answer(caller, call).await).await
}

fn get(route: &str, query: &str) -> Call {
    Call { query: query.to_owned(), ..Call::get(&format!("{}{route}", routes::V1)) }
}

#[tokio::test]
async fn only_the_route_that_release_0_3_does_not_know_has_hints() {
    let api = Api::new(Arc::new(Table::default()));
    for (route, expected) in [("findings", &["warning"][..]), ("causes", &["warning", "hint"][..])] {
        let list = ask(&api, Access::Viewer, get(route, "")).await.expect("a list");
        let items = list["items"].as_array().into_iter().flatten();
        assert_eq!(Vec::from_iter(items.filter_map(|item| item["severity"].as_str())), expected);
    }
}

#[tokio::test]
async fn a_viewer_reaches_the_server_with_no_change_and_no_question_about_files() {
    let table = Arc::new(Table::default());
    let api = Api::new(table.clone());
    let requests = [
        json!({"type": "rebalance"}),
        json!({"type": "check"}),
        json!({"type": "scrub", "action": "pause"}),
        json!({"type": "update-nodes", "nodes": [{"name": "a", "intent": "remove"}]}),
        json!({"type": "snapshot", "action": "diff", "volume": "a", "from": "b", "cursor": []}),
    ];
    let mut calls = vec![
        Call::get("/backup"),
        Call::get("/backups/name"),
        Call::post("/backups", &()),
        Call::post("/lookup", &()),
        Call::post("/quota", &json!({"volume": "a", "order": "list"})),
        Call::post("/quota", &json!({"volume": "a", "order": "remove", "dir": 1})),
        Call::post("/sessions/evict/a/1", &()),
        Call::post("/metadata/leave/1", &()),
        Call::post("/api/v1/sessions/evict", &json!({"id": "a/1"})),
    ];
    for request in requests {
        calls.extend([
            Call::post("/api/v1/admin", &request),
            Call::post("/admin", &json!({"by": "", "request": request})),
        ]);
    }
    for call in calls {
        let refusal = ask(&api, Access::Viewer, call.clone()).await.unwrap_err();
        assert_eq!(refusal.status, StatusCode::FORBIDDEN, "{call:?}");
        assert!(table.calls.lock().is_empty(), "{call:?}");
        ask(&api, Access::Admin, call).await.unwrap();
        table.calls.lock().pop().unwrap();
    }
    let unlisted = ask(&api, Access::Admin, Call::post("/disks/fail/1", &())).await;
    assert_eq!(unlisted.unwrap_err().status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn the_backups_of_a_claim_are_gathered_from_all_pages_and_an_outage_is_no_empty_list() {
    let api = Api::new(Arc::new(Table::default()));
    let list = ask(&api, Access::Viewer, get("volume-backups", "volume=shop%2Fdb")).await.unwrap();
    assert_eq!([&list["items"][0]["id"], &list["items"][1]["id"]], ["2", "1"]);
    assert_eq!(list["items"][0]["volumes"][0]["name"], "shop/db");
    let list = ask(&api, Access::Viewer, get("volume-backups", "volume=db&plan=daily")).await.unwrap();
    assert_eq!(list["items"][0]["plan"], "daily");
    let away = ask(&api, Access::Viewer, get("volume-backups", "target=away")).await.unwrap_err();
    assert_eq!(away.status, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn only_an_admin_may_change_a_claim_or_plan_that() {
    let table = Arc::new(Table::default());
    let (api, request) = (Api::new(table.clone()), json!({"action": "expand", "claim": "a/b", "bytes": 1}));
    for route in [routes::CLAIMS, routes::CLAIM_PLANS] {
        // This server has no claims, so it refuses whatever reaches it.
        for (access, status) in
            [(Access::Viewer, StatusCode::FORBIDDEN), (Access::Admin, StatusCode::CONFLICT)]
        {
            assert_eq!(ask(&api, access, Call::post(route, &request)).await.unwrap_err().status, status);
        }
    }
    assert_eq!(table.announced.lock().len(), 1);
}

#[tokio::test]
async fn only_an_admin_sees_file_names() {
    let table = Arc::new(Table::default());
    let api = Api::new(table.clone());
    for call in
        [Call::get("/locks"), Call::get("/sessions"), get("locks", ""), get("sessions", ""), get("jobs", "")]
    {
        for access in [Access::Viewer, Access::Admin] {
            let text = ask(&api, access, call.clone()).await.unwrap().to_string();
            assert_eq!(text.contains("secret"), access == Access::Admin, "{text}");
        }
    }
    assert!(table.announced.lock().is_empty());
}

#[tokio::test]
async fn a_change_names_a_claim_and_is_recorded_under_the_authenticated_name() {
    let table = Arc::new(Table::default());
    let api = Api::new(table.clone());
    let request = json!({"type": "set-path-policy", "volume": "shop/db", "rule": {"path": "/secret"}});
    ask(&api, Access::Admin, Call::post("/admin", &json!({"by": "other", "request": request})))
        .await
        .unwrap();
    let sent: Value = table.calls.lock()[0].document().unwrap();
    assert_eq!((&sent["by"], &sent["request"]["volume"]), (&json!("account (ada)"), &json!("pvc-db")));
    let announced = table.announced.lock().concat();
    assert!(announced.contains("shop/db") && !announced.contains("secret"), "{announced}");
}

#[tokio::test]
async fn pages_miss_nothing_when_entries_go() {
    let table = Arc::new(Table { volumes: Mutex::new(vec!["c", "a", "b", "a-1"]), ..Table::default() });
    let api = Api::new(table.clone());
    let first = ask(&api, Access::Viewer, get("claims", "limit=2")).await.unwrap();
    assert_eq!((&first["items"][1]["volume"], &first["total"]), (&json!("a-1"), &json!(4)));
    *table.volumes.lock() = vec!["b", "c"];
    let query = format!("limit=2&fresh=true&after={}", first["next"].as_str().unwrap());
    let second = ask(&api, Access::Viewer, get("claims", &query)).await.unwrap();
    assert_eq!((&second["items"][0]["volume"], &second["next"]), (&json!("b"), &Value::Null));
    for query in ["limit=0", "limit=5001", "after=x", "limt=1"] {
        assert_eq!(
            ask(&api, Access::Viewer, get("claims", query)).await.unwrap_err().status,
            StatusCode::BAD_REQUEST
        );
    }
}

#[tokio::test]
async fn without_a_leader_nothing_looks_healthy_or_empty() {
    let api = Api::new(Arc::new(Table::default()));
    let overview = ask(&api, Access::Viewer, get("overview", "")).await.unwrap();
    assert_eq!((&overview["health"], &overview["errors"]), (&json!("unknown"), &json!(["no leader"])));
    for route in ["claims", "claims/a", "nodes"] {
        assert_eq!(ask(&api, Access::Viewer, get(route, "")).await, Err(HttpError::unavailable("no leader")));
    }
}

#[test]
fn the_history_keeps_an_hour_in_order() {
    let mut history = History::default();
    (0..500).for_each(|step| history.add(&Overview::empty(step * 10, Platform::Cluster)));
    assert_eq!(history.samples(None).len(), 360);
    history.add(&Overview::empty(2_000, Platform::Cluster));
    assert!(history.samples(Some("a")).is_sorted_by_key(|sample| sample.at));
}

#[tokio::test]
async fn a_forwarded_reply_arrives_whole_or_breaks_off() {
    let body: Vec<u8> = (0..3_000_000u32).map(|at| (at % 251) as u8).collect();
    for is_repeated in [false, true] {
        let (leader, sent) = (Arc::new(Forwarded::default()), body.clone());
        let exchange = move |message: Vec<u8>| {
            let (leader, sent) = (Arc::clone(&leader), sent.clone());
            async move {
                let serve = |_| std::future::ready(reply(StatusCode::OK, "text/plain", sent.clone()));
                if is_repeated {
                    leader.answer(&message, serve).await;
                }
                Ok(leader.answer(&message, serve).await)
            }
        };
        let got = read_body(forward::send(Call::get("/backup"), exchange).await.unwrap()).await;
        assert_eq!(got.ok().map(|got| got == body), (!is_repeated).then_some(true));
    }
}

#[tokio::test]
async fn a_number_reaches_the_server_exactly_or_not_at_all() {
    let table = Arc::new(Table::default());
    let (api, first) = (Api::new(table.clone()), 125_000_003u64 << 31);
    let delete = |field: &str, number: Value| {
        let request = json!({"type": "snapshot", "action": "delete", "volume": "a", field: number,
            "bypass_kubernetes": false});
        ask(&api, Access::Admin, Call::post("/api/v1/admin", &request))
    };
    assert_eq!(delete("number", json!(first)).await.unwrap_err().status, StatusCode::CONFLICT);
    assert!(table.calls.lock().is_empty());
    let answer = delete("number_exact", json!((first + 1).to_string())).await.unwrap();
    assert_eq!(answer["jobs"][0]["id_exact"], "1");
    let sent: Value = table.calls.lock()[0].document().unwrap();
    assert_eq!(sent["request"]["number"], first + 1);
}

#[tokio::test]
async fn only_a_session_of_the_named_node_is_evicted() {
    let table = Arc::new(Table::default());
    let api = Api::new(table.clone());
    for (id, node, is_evicted) in [("a/1", "other", false), ("a/2", "n", false), ("a/1", "n", true)] {
        let call = Call::post("/api/v1/sessions/evict", &json!({"id": id, "node": node}));
        assert_eq!(ask(&api, Access::Admin, call).await.is_ok(), is_evicted);
        let calls = table.calls.lock();
        assert_eq!(calls.iter().any(|call| call.path.starts_with(routes::EVICT)), is_evicted);
    }
}

#[tokio::test]
async fn a_viewer_may_read_the_options_and_only_an_admin_may_modify_them() {
    let table = Arc::new(Table::default());
    let api = Api::new(table.clone());
    let options = ask(&api, Access::Viewer, get("volume-options", "")).await.unwrap();
    assert_eq!(options["items"][0]["name"], "redundancy");
    let compression =
        options["items"].as_array().unwrap().iter().find(|one| one["name"] == "compression").unwrap();
    assert_eq!(
        (&compression["choices"], &compression["changeable"]),
        (&json!(["none", "lz4", "zstd"]), &json!(true))
    );
    let request = json!({"type": "modify-volume", "volume": "shop/db", "changes": {"compression": "lz4"}});
    let modify = |access| ask(&api, access, Call::post("/api/v1/admin", &request));
    assert_eq!(modify(Access::Viewer).await.unwrap_err().status, StatusCode::FORBIDDEN);
    modify(Access::Admin).await.unwrap();
    let sent: Value = table.calls.lock()[0].document().unwrap();
    assert_eq!(sent["request"]["volume"], "pvc-db");
}
