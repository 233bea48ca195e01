//! Adds the user's `--kubeconfig` and `--context` to suggested commands, so that they do not act on another cluster.

use operator::KubeOptions;
use status::text::shell_word;

/// Adds the flags to a command of kubectl or Helm, unless it has them.
pub fn keep_context(command: &mut String, options: &KubeOptions) {
    let context_flag = match command.split(' ').next() {
        Some("kubectl") => "--context",
        Some("helm") => "--kube-context",
        _ => return,
    };
    let kubeconfig = options.kubeconfig.as_ref().map(|file| file.to_string_lossy());
    for (flag, value) in [("--kubeconfig", kubeconfig.as_deref()), (context_flag, options.context.as_deref())]
    {
        if let Some(value) = value.filter(|_| !command.split(' ').any(|word| word == flag)) {
            command.push_str(&format!(" {flag} {}", shell_word(value)));
        }
    }
}

/// The same for each command that a text has in backticks.
pub fn keep_context_in_text(text: &mut String, options: &KubeOptions) {
    let mut parts: Vec<String> = text.split('`').map(String::from).collect();
    parts.iter_mut().skip(1).step_by(2).for_each(|command| keep_context(command, options));
    *text = parts.join("`");
}

/// The same for an error. One that suggests no command keeps its type.
pub fn keep_context_in_error(error: anyhow::Error, options: &KubeOptions) -> anyhow::Error {
    let original = crate::text::sentence(&error);
    let mut text = original.clone();
    keep_context_in_text(&mut text, options);
    if text == original { error } else { anyhow::Error::msg(text) }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use local_server::admin_client::OldServer;
    use operator::{KubeOptions, Tunnel};
    use serde_json::json;

    use super::{keep_context, keep_context_in_error, keep_context_in_text};
    use crate::server::Server;

    fn prod() -> KubeOptions {
        KubeOptions { context: Some("prod".into()), ..KubeOptions::default() }
    }

    #[test]
    fn suggested_commands_act_on_the_chosen_cluster() {
        let mut commands = ["kubectl drain n", "helm upgrade", "ssh n true"].map(String::from);
        commands.iter_mut().for_each(|command| keep_context(command, &prod()));
        assert_eq!(
            commands,
            ["kubectl drain n --context prod", "helm upgrade --kube-context prod", "ssh n true"]
        );
        let mut advice = "set `kubeletDir`, or run `kubectl delete node n`".to_owned();
        for _ in 0..2 {
            keep_context_in_text(&mut advice, &prod());
            assert_eq!(advice, "set `kubeletDir`, or run `kubectl delete node n --context prod`");
        }
        assert!(keep_context_in_error(anyhow::anyhow!(OldServer), &prod()).is::<OldServer>());
    }

    #[test]
    fn the_errors_of_requests_keep_the_context() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let config = json!({
            "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}],
            "users": [{"name": "u", "user": {}}],
            "contexts": [{"name": "prod", "context": {"cluster": "c", "user": "u"}}],
        });
        std::thread::spawn(move || {
            let body = json!({"kind": "Status", "status": "Failure", "code": 400, "reason": "BadRequest",
                "message": "run `kubectl delete pvc db` instead"})
            .to_string();
            for mut stream in listener.incoming().flatten() {
                let head = format!(
                    "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: {}",
                    body.len()
                );
                _ = stream.read(&mut [0; 4096]);
                _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
                _ = stream.read_to_end(&mut Vec::new());
            }
        });
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, config.to_string()).expect("written");
        let options = KubeOptions { kubeconfig: Some(file.path().to_owned()), ..prod() };
        let server = Server::Kubernetes(Box::new(Tunnel::new(options).expect("a tunnel")));
        let runtime = local_server::runtime::on_this_thread().expect("a runtime");
        let error = runtime.block_on(server.jobs()).expect_err("a refusal").to_string();
        let expected =
            format!("`kubectl delete pvc db --kubeconfig {} --context prod`", file.path().display());
        assert!(error.contains(&expected), "{error}");
    }
}
