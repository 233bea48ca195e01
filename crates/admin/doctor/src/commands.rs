//! The command lines that findings suggest. Each is one command, so that flags can be appended to it.

use status::text::shell_word;

use crate::Facts;
use crate::kubernetes::Kubernetes;

impl Facts<'_> {
    /// A Holdfast command for this installation.
    pub(crate) fn holdfast(&self, words: &str) -> String {
        format!("{} {words} {}", self.command, self.flags).trim_end().to_owned()
    }

    /// A command that has to run on a certain node.
    pub(crate) fn on_node(&self, node: &str, command: &str) -> String {
        if self.is_standalone() { command.to_owned() } else { format!("ssh {} {command}", shell_word(node)) }
    }

    /// Restarts the `metadata`, `agent` or `client` process of a node. The systemd units are those of the manual.
    pub(crate) fn restart(&self, component: &str, node: &str) -> String {
        match self.kubernetes {
            Some(kubernetes) if kubernetes.is_down(node) => self.on_node(node, "systemctl restart kubelet"),
            Some(kubernetes) => kubernetes.kubectl(&format!(
                "delete pod {} --field-selector spec.nodeName={}",
                selector(component),
                shell_word(node)
            )),
            None if self.is_standalone() => "systemctl restart holdfast".to_owned(),
            None => self.on_node(node, &format!("systemctl restart holdfast-{component}")),
        }
    }
}

/// The flag of kubectl that selects the pods of a component.
pub(crate) fn selector(component: &str) -> String {
    format!("-l app.kubernetes.io/name=holdfast,app.kubernetes.io/component={component}")
}

/// A kubectl command in a namespace.
pub(crate) fn kubectl(namespace: &str, words: &str) -> String {
    format!("kubectl -n {} {words}", shell_word(namespace))
}

impl Kubernetes {
    /// A kubectl command in Holdfast's namespace.
    pub(crate) fn kubectl(&self, words: &str) -> String {
        kubectl(&self.namespace, words)
    }

    /// Sets a chart value, given as `name=value`.
    pub(crate) fn helm_set(&self, value: &str) -> String {
        let [release, namespace, value] =
            [self.release.as_deref().unwrap_or("holdfast"), &self.namespace, value].map(shell_word);
        format!("helm upgrade {release} charts/holdfast -n {namespace} --reuse-values --set {value}")
    }

    /// Gives the Deployment `operator` or `csi-controller` the replicas that it has in the chart.
    pub(crate) fn scale_up(&self, component: &str) -> String {
        let replicas = if component == "operator" { 2 } else { 1 };
        self.kubectl(&format!("scale deployment/holdfast-{component} --replicas={replicas}"))
    }
}
