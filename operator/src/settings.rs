//! The operator's settings, from the environment variables of its pod.

use anyhow::Context;

use crate::trusted_nodes::TrustedNodes;

/// The settings of one operator.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Settings {
    /// The namespace of the resources that it reconciles, and of the objects that it creates.
    pub namespace: String,
    /// The default image of a Cluster's pods.
    pub image: String,
    /// The image of SMB gateways.
    pub samba_image: Option<String>,
    /// The `imagePullPolicy` of these pods.
    pub pull_policy: String,
    /// The names of their `imagePullSecrets`.
    pub pull_secrets: Vec<String>,
    /// The architectures that the image supports, as in the label `kubernetes.io/arch`; empty: all.
    pub architectures: Vec<String>,
    /// The SELinux type of the unprivileged containers that write to host directories.
    pub selinux_type: Option<String>,
    /// Whether it runs on OpenShift, which assigns the user IDs of pods without host access.
    pub openshift: bool,
    /// The CSI driver's DaemonSet. A mount survives only while the driver pod or the client pod is running.
    pub csi_daemonset: Option<String>,
    /// The nodes that may run the metadata replicas and the replicator.
    pub trusted_nodes: TrustedNodes,
    /// The name of its own pod.
    pub pod: String,
    /// Whether to move pods off failed nodes.
    pub failover: bool,
    /// Whether drains wait until the data and the metadata survive the loss of the node.
    pub drain_protection: bool,
    /// Whether the chart's NetworkPolicies admit only some scrapers to the metrics.
    pub restricted_metrics: bool,
    /// The user whose scrapes get the names of claims, such as `system:serviceaccount:NAMESPACE:NAME`.
    pub metrics_reader: Option<String>,
    /// The KMS that wraps the keys of volumes.
    pub kms: Option<kms::Settings>,
}

impl Settings {
    /// Reads the environment variables.
    pub fn from_env() -> anyhow::Result<Settings> {
        Settings::from(|name| std::env::var(name).ok())
    }

    /// Reads the variables through `get`.
    pub(crate) fn from(get: impl Fn(&str) -> Option<String>) -> anyhow::Result<Settings> {
        let get = |name: &str| get(name).filter(|value| !value.is_empty());
        let needed = |name: &str| {
            get(name).with_context(|| {
                format!("{name} is not set; set it in the operator's Deployment, as the Helm chart does")
            })
        };
        let list = |name: &str| {
            let all = get(name).unwrap_or_default();
            all.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
        };
        let switch = |name: &str| match get(name) {
            Some(value) => types::spelling::boolean(&value)
                .with_context(|| format!("invalid {name} {value:?}; use true or false")),
            None => Ok(false),
        };
        Ok(Settings {
            namespace: needed("POD_NAMESPACE")?,
            image: needed("HOLDFAST_IMAGE")?,
            samba_image: get("HOLDFAST_SAMBA_IMAGE"),
            pull_policy: get("HOLDFAST_IMAGE_PULL_POLICY").unwrap_or_else(|| "IfNotPresent".to_owned()),
            pull_secrets: list("HOLDFAST_PULL_SECRETS"),
            architectures: list("HOLDFAST_ARCHITECTURES"),
            selinux_type: get("HOLDFAST_SELINUX_TYPE"),
            openshift: switch("HOLDFAST_OPENSHIFT")?,
            csi_daemonset: get("HOLDFAST_CSI_DAEMONSET"),
            trusted_nodes: TrustedNodes::parse(&get("HOLDFAST_TRUSTED_NODES").unwrap_or_default())
                .context("invalid HOLDFAST_TRUSTED_NODES")?,
            pod: get("POD_NAME").unwrap_or_else(|| uuid::Uuid::new_v4().to_string()),
            failover: switch("HOLDFAST_FAILOVER")?,
            drain_protection: switch("HOLDFAST_DRAIN_PROTECTION")?,
            restricted_metrics: switch(status::variables::RESTRICTED_METRICS)?,
            metrics_reader: get("HOLDFAST_METRICS_READER"),
            kms: kms::Settings::from_variables(&get)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Settings;

    #[test]
    fn what_is_missing_is_named() {
        let settings = Settings::from(|name| match name {
            "POD_NAMESPACE" => Some("storage".into()),
            "HOLDFAST_IMAGE" => Some("r/holdfast:1".into()),
            "HOLDFAST_PULL_SECRETS" => Some("a, b,".into()),
            "HOLDFAST_FAILOVER" => Some("True".into()),
            _ => None,
        });
        let settings = settings.expect("enough");
        assert_eq!(settings.pull_secrets, ["a", "b"]);
        assert_eq!(settings.pull_policy, "IfNotPresent");
        assert!(settings.failover && !settings.pod.is_empty());
        let why = Settings::from(|_| Some(String::new())).expect_err("nothing is set").to_string();
        assert!(why.starts_with("POD_NAMESPACE is not set"), "{why}");
    }
}
