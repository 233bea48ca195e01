//! Reads the golden files in `operator/testdata`.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Reads `testdata/<name>.json`. Cargo runs tests in the crate's directory.
pub fn read(name: &str) -> Value {
    let text = std::fs::read_to_string(format!("testdata/{name}.json")).expect("read the golden file");
    serde_json::from_str(&text).expect("parse the golden file")
}

/// Deserializes one field of a golden file.
pub fn field<T: DeserializeOwned>(golden: &Value, name: &str) -> T {
    serde_json::from_value(golden[name].clone()).unwrap_or_else(|error| panic!("field {name}: {error}"))
}
