//! Prints and applies the custom resource definitions (CRDs), and detects outdated ones. Helm installs CRDs once and
//! never upgrades them.

use k8s_api::GROUP;
use kube::{Api, Client};
use serde_json::{Value, json};

/// All CRDs as one YAML stream.
pub fn yaml() -> String {
    k8s_api::files().iter().map(|(_, text)| format!("---\n{text}")).collect()
}

/// Applies the CRDs of this release. Their fields stay with Helm, which applies them again when it reinstalls the chart.
pub async fn apply() -> anyhow::Result<()> {
    let api = Api::all(crate::connect().await?);
    for definition in k8s_api::definitions() {
        crate::field_managers::apply(&api, &definition).await?;
        tracing::info!(name = definition.metadata.name, "applied the CRD");
    }
    Ok(())
}

/// The paths of fields that the published OpenAPI schema of the API server lacks.
pub async fn unknown_fields(client: &Client) -> anyhow::Result<Vec<String>> {
    let mut unknown = Vec::new();
    for definition in k8s_api::definitions().map(|definition| json!(definition)) {
        let (version, kind) = (&definition["spec"]["versions"][0], &definition["spec"]["names"]["kind"]);
        let (name, kind) = (version["name"].as_str().unwrap_or_default(), kind.as_str().unwrap_or_default());
        let request = hyper::Request::get(format!("/openapi/v3/apis/{GROUP}/{name}")).body(Vec::new())?;
        let published: Value = client.request(request).await?;
        // The names of schemas have the API group in reverse order: `io.holdfast.v1alpha1.Cluster`.
        let group: Vec<&str> = GROUP.rsplit('.').collect();
        let there = &published["components"]["schemas"][format!("{}.{name}.{kind}", group.join("."))];
        for part in ["spec", "status"] {
            let ours = &version["schema"]["openAPIV3Schema"]["properties"][part];
            compare(ours, &there["properties"][part], &format!("{kind}.{part}"), &mut unknown);
        }
    }
    Ok(unknown)
}

/// Appends the paths of the fields that only the schema `ours` defines.
fn compare(ours: &Value, there: &Value, path: &str, unknown: &mut Vec<String>) {
    for (name, field) in ours["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        match there["properties"].get(name) {
            Some(there) => compare(field, there, &path, unknown),
            None => unknown.push(path),
        }
    }
    if ours.get("items").is_some() {
        compare(&ours["items"], &there["items"], path, unknown);
    }
}

#[cfg(test)]
mod tests {
    use super::compare;
    use serde_json::{Value, json};

    #[test]
    fn a_field_that_is_not_known_is_named_wherever_it_is() {
        let field = |names: &[&str]| -> Value {
            let fields = names.iter().map(|name| ((*name).to_owned(), json!({"type": "string"})));
            json!({"properties": fields.collect::<serde_json::Map<_, _>>()})
        };
        let with =
            |names: &[&str]| json!({"properties": {"list": {"items": field(names)}, "one": field(names)}});
        let unknown = |ours: &Value, there: &Value| {
            let mut unknown = Vec::new();
            compare(ours, there, "spec", &mut unknown);
            unknown
        };
        let (old, new) = (with(&["a"]), with(&["a", "b"]));
        assert_eq!(unknown(&new, &old), ["spec.list.b", "spec.one.b"]);
        assert_eq!(unknown(&old, &new), Vec::<String>::new());
        assert_eq!(unknown(&new, &Value::Null), ["spec.list", "spec.one"]);
    }
}
