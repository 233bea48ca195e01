//! Parses a kubeconfig as kubectl does, where kube is stricter.

use std::io;
use std::path::Path;

use kube::config::{Kubeconfig, KubeconfigError};
use serde_json::Value;

/// The fields that name a file, relative to the kubeconfig.
const FILES: [&str; 4] = ["certificate-authority", "client-certificate", "client-key", "tokenFile"];

pub fn read(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let unreadable = |error: io::Error| KubeconfigError::ReadConfig(error, path.into());
    let parsed = parse(&user_file::read(path).map_err(unreadable)?)?;
    normalized(&parsed, path.parent().unwrap_or(path)).map_err(|error| unreadable(error.into()))
}

fn parse(text: &str) -> Result<Kubeconfig, KubeconfigError> {
    Kubeconfig::from_yaml(text)
        .or_else(|error| Kubeconfig::from_yaml(&last_keys_win(text)).map_err(|_| error))
}

/// Renames each key that its mapping repeats later, so that it is ignored as unknown. This covers YAML's block style.
fn last_keys_win(text: &str) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    // The keys of the mappings that are still open, with their columns and lines.
    let mut open: Vec<(usize, &str, usize)> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let content = line.trim_start_matches([' ', '-']);
        let (indent, column) = (line.len() - line.trim_start_matches(' ').len(), line.len() - content.len());
        if line.starts_with("---") {
            open.clear();
        }
        let Some((key, _)) = content.split_once(':').filter(|_| !content.starts_with('#')) else { continue };
        // A dash ends the previous item of its list.
        open.retain(|(at, ..)| *at <= indent);
        if let Some(found) = open.iter().position(|(at, name, _)| (*at, *name) == (column, key)) {
            let (.., earlier) = open.remove(found);
            lines[earlier].insert_str(column, &format!("repeated-{earlier}-"));
        }
        open.push((column, key, number));
    }
    lines.join("\n") + "\n"
}

/// Drops empty strings, which stand for missing values, joins the lines of Base64, and resolves paths from `dir`.
fn normalized(kubeconfig: &Kubeconfig, dir: &Path) -> serde_json::Result<Kubeconfig> {
    let mut all = serde_json::to_value(kubeconfig)?;
    let resolve = |path: &mut String| *path = dir.join(&*path).to_string_lossy().into_owned();
    for (list, part) in [("clusters", "cluster"), ("users", "user"), ("contexts", "context")] {
        let entries = all.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for fields in entries.filter_map(|entry| entry.get_mut(part)?.as_object_mut()) {
            // kube requires the cluster of a context.
            fields.retain(|name, value| name == "cluster" || value.as_str() != Some(""));
            for (name, value) in fields {
                match value {
                    Value::String(data) if name.ends_with("-data") => data.retain(|c| !c.is_whitespace()),
                    Value::String(path) if FILES.contains(&name.as_str()) => resolve(path),
                    Value::Object(plugin) if name == "exec" => match plugin.get_mut("command") {
                        Some(Value::String(command)) if command.contains('/') => resolve(command),
                        _ => {}
                    },
                    _ => {}
                }
            }
        }
    }
    let mut normalized: Kubeconfig = serde_json::from_value(all)?;
    normalized.current_context.take_if(|name| name.is_empty());
    Ok(normalized)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::{normalized, parse};

    const TEXT: &str = r#"
current-context: old
clusters:
- name: a
  cluster:
    server: https://old.test
    server: https://a.test
    tls-server-name: ""
    certificate-authority-data: |
      YWJj
      ZGVm
- name: b
  cluster:
    server: https://b.test
    certificate-authority: ca.crt
users:
- name: u
  user:
    client-certificate: ""
    client-key-data: ""
    token: secret
    tokenFile: /token
    exec:
      command: bin/login
current-context: new
"#;

    #[test]
    fn empty_strings_lines_of_base64_and_repeated_keys_mean_what_they_mean_to_kubectl() {
        let read = normalized(&parse(TEXT).expect("valid"), Path::new("/users")).expect("valid");
        let read = serde_json::to_value(read).expect("JSON");
        for (field, expected) in [
            ("/current-context", json!("new")),
            ("/clusters/0/cluster/server", json!("https://a.test")),
            ("/clusters/0/cluster/tls-server-name", json!(null)),
            ("/clusters/0/cluster/certificate-authority-data", json!("YWJjZGVm")),
            ("/clusters/1/cluster/server", json!("https://b.test")),
            ("/clusters/1/cluster/certificate-authority", json!("/users/ca.crt")),
            ("/users/0/user/client-certificate", json!(null)),
            ("/users/0/user/client-key-data", json!(null)),
            ("/users/0/user/token", json!("secret")),
            ("/users/0/user/tokenFile", json!("/token")),
            ("/users/0/user/exec/command", json!("/users/bin/login")),
        ] {
            assert_eq!(read.pointer(field).cloned().unwrap_or_default(), expected, "{field}");
        }
    }
}
