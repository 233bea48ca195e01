//! The metric `holdfast_volume_info`, which names the claim of each volume.
//!
//! A scrape returns the last result, so that alerts still name claims while the API server or the metadata service is down.
//! Any pod can reach the port, so only a scrape with the token of the chart's ServiceAccount gets the metric.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use hyper::HeaderMap;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::Operator;
use crate::admin::claims::{Binding, bindings};
use crate::admin::tokens;
use crate::api::with_timeout;

const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// How long the names of the volumes are reused while no PersistentVolume changes.
const NAMES_REUSED_FOR: Duration = Duration::from_secs(3600);

const HEAD: &str = "# HELP holdfast_volume_info Always 1; names the claim that is bound to a volume.\n\
                    # TYPE holdfast_volume_info gauge\n";

/// The state of the metric.
#[derive(Default)]
pub struct VolumeInfo {
    /// The samples of the last refresh.
    samples: Mutex<String>,
    /// The hash of the last token that was accepted. It decides while no review is possible.
    accepted: Mutex<Option<Uuid>>,
    /// Held during a review, so that other pods cannot flood the API server through the operator.
    reviewing: tokio::sync::Mutex<()>,
}

/// The metric in OpenMetrics format, or nothing if a request with these headers may not see it.
pub async fn text(operator: &Operator, headers: &HeaderMap) -> String {
    match tokens::bearer(headers) {
        Some(token) if is_of_reader(operator, token).await => {
            format!("{HEAD}{}", operator.metrics.volume_info.samples.lock())
        }
        _ => String::new(),
    }
}

async fn is_of_reader(operator: &Operator, token: &str) -> bool {
    let Some(reader) = &operator.settings.metrics_reader else { return false };
    let info = &operator.metrics.volume_info;
    let hash = Uuid::new_v5(&Uuid::NAMESPACE_OID, token.as_bytes());
    if let Ok(_turn) = info.reviewing.try_lock()
        && let Ok(status) = with_timeout(tokens::review(&operator.client, token, None)).await
    {
        let user = status.user.and_then(|user| user.username);
        let mut accepted = info.accepted.lock();
        if status.authenticated == Some(true) && user.as_ref() == Some(reader) {
            *accepted = Some(hash);
        } else if *accepted == Some(hash) {
            *accepted = None;
        }
    }
    *info.accepted.lock() == Some(hash)
}

/// Keeps the metric current, on standby operators too. Never returns.
pub async fn keep(operator: &Operator) {
    let mut last = None;
    loop {
        if let Err(error) = refresh(operator, &mut last).await {
            tracing::debug!(%error, "cannot look up the claims of the volumes; will retry");
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// `last` is the time of the last refresh, and the bindings that it found.
async fn refresh(operator: &Operator, last: &mut Option<(Instant, Vec<Binding>)>) -> anyhow::Result<()> {
    let Some(service) = operator.issuer.metadata_client() else { return Ok(()) };
    let bindings = bindings(operator).await.map_err(|failure| anyhow!(failure.why))?;
    if last.as_ref().is_some_and(|(at, before)| at.elapsed() < NAMES_REUSED_FOR && *before == bindings) {
        return Ok(());
    }
    let names = service.volumes().await?.into_iter().map(|volume| (volume.id, volume.name)).collect();
    *operator.metrics.volume_info.samples.lock() = samples(&names, &bindings);
    *last = Some((Instant::now(), bindings));
    Ok(())
}

/// At most one sample for each volume, since a second one would break joins. `names` are indexed by volume ID.
fn samples(names: &HashMap<u32, String>, bindings: &[Binding]) -> String {
    let claims = bindings.iter().filter_map(|binding| names.get(&binding.volume).zip(binding.claim.as_ref()));
    let mut text = String::new();
    for (volume, (namespace, claim)) in claims.collect::<BTreeMap<_, _>>() {
        let [volume, claim, namespace] = [volume, claim, namespace].map(|value| escaped(value));
        text += &format!(
            "holdfast_volume_info{{volume=\"{volume}\",claim=\"{claim}\",claim_namespace=\"{namespace}\"}} 1\n"
        );
    }
    text
}

fn escaped(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use hyper::HeaderMap;
    use serde_json::json;

    use super::{Binding, HEAD, samples, text};
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn only_the_reader_gets_the_names_of_claims() {
        const REVIEW: &str = "POST /apis/authentication.k8s.io/v1/tokenreviews";
        const READER: &str = "system:serviceaccount:monitoring:holdfast-metrics";
        let (mock, mut operator) = MockApi::start().await;
        operator.settings.metrics_reader = Some(READER.to_owned());
        let scrape = async |token: &str| {
            let value = format!("Bearer {token}").parse().expect("a header");
            text(&operator, &HeaderMap::from_iter([(hyper::header::AUTHORIZATION, value)])).await
        };
        let answer = |authenticated: bool, user: &str| {
            let status = json!({"authenticated": authenticated, "user": {"username": user}});
            mock.reply(REVIEW, json!({"metadata": {}, "spec": {}, "status": status}));
        };
        answer(true, READER);
        assert_eq!(scrape("ours").await, HEAD);
        assert_eq!(text(&operator, &HeaderMap::new()).await, "");
        answer(true, "system:serviceaccount:shop:holdfast-metrics");
        assert_eq!(scrape("theirs").await, "");

        mock.fail(REVIEW);
        assert_eq!(scrape("ours").await, HEAD, "alerts name claims while the API server is down");
        assert_eq!(scrape("theirs").await, "");

        answer(false, READER);
        assert_eq!(scrape("ours").await, "", "the token was revoked");
        mock.fail(REVIEW);
        assert_eq!(scrape("ours").await, "");
    }

    #[test]
    fn each_bound_volume_has_one_sample() {
        let names = [(1, "a\"\\\n".to_owned()), (2, "unbound".to_owned())];
        let all =
            [(1, Some("twin")), (1, Some("db")), (2, None), (3, Some("deleted"))].map(|(volume, claim)| {
                Binding {
                    name: "pv".to_owned(),
                    volume,
                    claim: claim.map(|claim| ("shop".to_owned(), claim.to_owned())),
                }
            });
        let expected = r#"holdfast_volume_info{volume="a\"\\\n",claim="db",claim_namespace="shop"} 1"#;
        assert_eq!(samples(&names.into(), &all), format!("{expected}\n"));
    }
}
