//! Tells a node the `fsGroupChangePolicy` of one of its pods. It reads from the API server, so it works on a standby operator too.

use enroll::{PodName, PolicyAnswer};
use identity::{Name, Role};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, Client};

use crate::api::{reason, with_timeout};

/// The answer for the holder of the certificate `peer`.
pub async fn policy(client: Client, peer: Name, pod: PodName) -> PolicyAnswer {
    if peer.role != Role::Client {
        return PolicyAnswer::Refused(format!("the role {} mounts no claims", peer.role));
    }
    let PodName { namespace, name } = pod;
    // Whatever else the caller puts into the names can only narrow the selection.
    let fields = format!("spec.nodeName={},metadata.namespace={namespace},metadata.name={name}", peer.node);
    let (api, params) = (Api::<Pod>::all(client), ListParams::default().fields(&fields));
    let pods = match with_timeout(api.list(&params)).await {
        Ok(pods) => pods.items,
        Err(error) => return PolicyAnswer::Refused(format!("cannot list pods: {}", reason(&error))),
    };
    let Some(spec) = pods.into_iter().find_map(|pod| pod.spec) else {
        return PolicyAnswer::Refused(format!("node {} has no pod {namespace}/{name}", peer.node));
    };
    match spec.security_context.and_then(|context| context.fs_group_change_policy).as_deref() {
        Some("OnRootMismatch") => PolicyAnswer::OnRootMismatch,
        _ => PolicyAnswer::Always,
    }
}

#[cfg(test)]
mod tests {
    use enroll::{PodName, PolicyAnswer};
    use identity::{Name, Role};
    use serde_json::json;

    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn the_policy_is_always_unless_the_pod_says_otherwise() {
        let (api, operator) = MockApi::start().await;
        let ask = |role| {
            let peer = Name { cluster: uuid::Uuid::nil(), role, node: "a".into() };
            super::policy(
                operator.client.clone(),
                peer,
                PodName { namespace: "app".into(), name: "db".into() },
            )
        };
        for (policy, expected) in [
            (None, PolicyAnswer::Always),
            (Some("Always"), PolicyAnswer::Always),
            (Some("OnRootMismatch"), PolicyAnswer::OnRootMismatch),
        ] {
            let spec =
                json!({"containers": [], "securityContext": {"fsGroup": 7, "fsGroupChangePolicy": policy}});
            api.list("pods", json!([{"metadata": {"name": "db"}, "spec": spec}]));
            assert_eq!(ask(Role::Client).await, expected);
        }
        assert!(matches!(ask(Role::Agent).await, PolicyAnswer::Refused(_)));
        api.list("pods", json!([]));
        assert!(matches!(ask(Role::Client).await, PolicyAnswer::Refused(_)));
    }
}
