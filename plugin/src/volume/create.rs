//! `holdfast volume create`, also with a server of release 0.2, which takes the settings of snapshots and the trash only as a change.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use status::admin::{AdminAnswer, AdminRequest};
use status::modify::ModifyVolume;
use status::volume::{VolumeChange, VolumeRequest};
use types::{OptionStorage, VolumeOption, VolumeOptions};

use crate::args::VolumeTarget;

/// Creates the volume with `ask`, which must return a refusal as an error.
pub(super) async fn send<F: Future<Output = anyhow::Result<AdminAnswer>>>(
    target: &VolumeTarget,
    bytes: Option<u64>,
    options: &BTreeMap<String, String>,
    partition: Option<u8>,
    ask: impl Fn(AdminRequest) -> F,
) -> anyhow::Result<AdminAnswer> {
    let (name, bypass_kubernetes) = (&target.name, target.bypass_kubernetes);
    let create = |mut options: BTreeMap<String, String>| {
        // In its own field, `strict` is compared with the mode of a volume that already exists.
        let consistency = options.remove(VolumeOptions::CONSISTENCY);
        let change = VolumeChange::Create { bytes, copies: None, consistency, options, partition };
        ask(AdminRequest::Volume(VolumeRequest::Change { name: name.clone(), change, bypass_kubernetes }))
    };
    let is_setting =
        |name: &str| VolumeOption::stored_in(OptionStorage::Retention).any(|option| option.name == name);
    let (settings, others): (BTreeMap<_, _>, _) =
        options.clone().into_iter().partition(|(name, _)| is_setting(name));
    let error = match create(options.clone()).await {
        Err(error) if !settings.is_empty() => error,
        answer => return answer,
    };
    let found = ask(AdminRequest::Volume(VolumeRequest::Find { name: name.clone() })).await;
    if !matches!(found, Ok(AdminAnswer::Volumes { volumes }) if volumes.is_empty()) {
        let policy = ask(AdminRequest::Policy { volume: name.clone() }).await;
        if matches!(policy, Ok(AdminAnswer::Policy(policy)) if policy.options.is_none()) {
            bail!(
                "volume {name} already exists; change its settings of snapshots and the trash with `holdfast volume set`"
            );
        }
        return Err(error);
    }
    // Nothing was created. If the settings were not the reason, this fails in the same way.
    create(others.clone()).await?;
    let request = ModifyVolume { bypass_kubernetes, ..ModifyVolume::new(name, settings) };
    status::modify::send(request, &ask).await.with_context(|| {
        format!("volume {name} was created without its settings of snapshots and the trash (add them with `holdfast volume set`)")
    })?;
    // A repeated creation changes nothing, and reports the volume with its settings.
    create(others).await
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use anyhow::anyhow;

    use super::*;

    /// Creates a volume at a server that refuses settings in a creation. Returns the result and the accepted changes.
    async fn create(takes_changes: bool) -> (anyhow::Result<AdminAnswer>, Vec<&'static str>) {
        let accepted = RefCell::new(Vec::new());
        let accept = |what| {
            accepted.borrow_mut().push(what);
            Ok(AdminAnswer::Done)
        };
        let ask = |request| {
            ready(match request {
                AdminRequest::Volume(VolumeRequest::Find { .. }) => {
                    Ok(AdminAnswer::Volumes { volumes: Vec::new() })
                }
                AdminRequest::Volume(VolumeRequest::Change {
                    change: VolumeChange::Create { options, .. },
                    ..
                }) if options.keys().eq(["dedupe"]) => accept("create"),
                AdminRequest::ModifyVolume(request)
                    if takes_changes && request.changes.keys().eq(["trashRetention"]) =>
                {
                    accept("modify")
                }
                _ => Err(anyhow!("refused")),
            })
        };
        let target = VolumeTarget { name: "v".into(), bypass_kubernetes: false };
        let options =
            [("dedupe", "true"), ("trashRetention", "1h")].map(|(name, value)| (name.into(), value.into()));
        let result = send(&target, None, &options.into(), None, ask).await;
        (result, accepted.take())
    }

    #[tokio::test]
    async fn settings_that_a_creation_cannot_take_follow_as_a_change() {
        let (result, accepted) = create(true).await;
        assert_eq!((result.unwrap(), accepted), (AdminAnswer::Done, vec!["create", "modify", "create"]));
        let (result, accepted) = create(false).await;
        assert!(result.unwrap_err().to_string().contains("created without"));
        assert_eq!(accepted, ["create"]);
    }
}
