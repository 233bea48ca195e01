//! The metric `holdfast_volume_info`, which names the claim of each volume.
//!
//! A scrape returns the last result, so that alerts still name claims while the API server or the metadata service is down.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use parking_lot::Mutex;

use crate::Operator;
use crate::admin::claims::{Binding, bindings};

const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// How long the names of the volumes are reused while no PersistentVolume changes.
const NAMES_REUSED_FOR: Duration = Duration::from_secs(3600);

const HEAD: &str = "# HELP holdfast_volume_info Always 1; names the claim that is bound to a volume.\n\
                    # TYPE holdfast_volume_info gauge\n";

/// The samples of the last refresh.
#[derive(Default)]
pub struct VolumeInfo(Mutex<String>);

impl VolumeInfo {
    /// The metric in OpenMetrics format.
    pub fn text(&self) -> String {
        format!("{HEAD}{}", self.0.lock())
    }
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
    *operator.metrics.volume_info.0.lock() = samples(&names, &bindings);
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
    use super::{Binding, samples};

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
