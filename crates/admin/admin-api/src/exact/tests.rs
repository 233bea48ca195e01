use hyper::StatusCode;
use serde_json::{Value, json};

use super::{add, resolve};

/// The first snapshot number after a recovery at the end of 2026.
const FIRST: u64 = 125_000_003 << 31;

fn resolved(mut request: Value) -> Result<Value, StatusCode> {
    resolve(&mut request).map(|()| request).map_err(|failure| failure.status)
}

#[test]
fn identifiers_and_large_integers_get_an_exact_form_once() {
    for (text, expected) in [
        (r#"{"number":7,"bytes":7}"#, r#"{"number":7,"number_exact":"7","bytes":7}"#),
        (r#"{"a":9007199254740992}"#, r#"{"a":9007199254740992,"a_exact":"9007199254740992"}"#),
        (r#"{"a":-9007199254740993}"#, r#"{"a":-9007199254740993,"a_exact":"-9007199254740993"}"#),
        (
            r#"{"next":[3,18446744073709551615]}"#,
            r#"{"next":[3,18446744073709551615],"next_exact":["3","18446744073709551615"]}"#,
        ),
        (
            r#"[{"id":1,"b":{"ino":2,"é\"":"\\"},"id2":[]},{}]"#,
            r#"[{"id":1,"id_exact":"1","b":{"ino":2,"ino_exact":"2","é\"":"\\"},"id2":[]},{}]"#,
        ),
        ("{\n  \"node\": 5\n}\n", "{\n  \"node\": 5,\n  \"node_exact\": \"5\"\n}\n"),
    ] {
        assert_eq!(add(text), expected);
        assert_eq!(add(expected), expected);
    }
}

#[test]
fn all_other_text_stays_as_it_is() {
    let deep = "[".repeat(100_000);
    let whole = r#"{"é":[1,{"id":2}],"b":"\é"}"#;
    let cut = whole.char_indices().map(|(at, _)| &whole[..at]);
    let others = [
        r#"{"a":9007199254740991,"b":1e300,"c":12345678901234567.5,"id":"a/1","ino":null,"node":[1]}"#,
        r#"{"why":"\"id\":9007199254740993"}"#,
        r#"{"id_exact":"1","id":1}"#,
        r#"{"id":1} and more"#,
        deep.as_str(),
    ];
    for text in others.into_iter().chain(cut) {
        assert_eq!(add(text), text);
    }
}

#[test]
fn an_exact_form_replaces_its_field_unless_they_contradict_each_other() {
    let exact = (FIRST + 1).to_string();
    for request in [
        json!({"a": {"number_exact": exact}}),
        json!({"a": {"number_exact": exact, "number": FIRST}}),
        json!({"a": {"number_exact": exact, "number": FIRST as f64}}),
    ] {
        assert_eq!(resolved(request).unwrap()["a"]["number"], FIRST + 1);
    }
    assert_eq!(resolved(json!({"cursor_exact": ["3", exact]})).unwrap()["cursor"], json!([3, FIRST + 1]));
    for request in [
        json!({"id": 1, "id_exact": "2"}),
        json!({"id": "2", "id_exact": "2"}),
        json!({"id_exact": 2}),
        json!({"id_exact": "2.5"}),
        json!({"id_exact": "18446744073709551616"}),
    ] {
        assert_eq!(resolved(request.clone()), Err(StatusCode::BAD_REQUEST), "{request}");
    }
}

#[test]
fn an_identifier_without_its_exact_form_is_refused_if_it_may_have_been_rounded() {
    let mut accepted = 0;
    for number in FIRST..FIRST + 320 {
        let double = number as f64;
        for rounded in [double as u64, double.to_string().parse().unwrap()] {
            assert_eq!(resolved(json!({"number": rounded})), Err(StatusCode::CONFLICT), "{rounded}");
        }
        accepted += u32::from(resolved(json!({"number": number})).is_ok());
        let mut ours = serde_json::from_str(&super::to_string(&json!({"number": number})).unwrap()).unwrap();
        resolve(&mut ours).unwrap();
        assert_eq!(ours["number"], number);
    }
    assert!(accepted >= 298, "only {accepted} of 320 unrounded numbers are accepted");
    resolved(json!({"number": (1u64 << 53) - 1, "bytes": 1u64 << 60})).unwrap();
}
