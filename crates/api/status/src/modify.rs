//! The request that modifies a volume, and its translations from and to the requests of release 0.2.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{NewSize, OptionError, VolumeChanges, VolumeOptions as Options};

use crate::admin::{AdminAnswer, AdminRequest, PathRule};
use crate::volume::{VolumeChange, VolumeRequest};

/// Changes options of a volume, its size, or the policy of one of its paths. All changes are validated before any is applied.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ModifyVolume {
    /// The volume's name.
    pub volume: String,
    /// The directory or file whose policy changes, from the volume's root. Without any changes, its policy is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The new values, by the names in [`types::VOLUME_OPTIONS`] or `size`.
    pub changes: BTreeMap<String, String>,
    /// Change the size and the settings of snapshots and the trash even if Kubernetes manages the volumes.
    #[serde(default)]
    pub bypass_kubernetes: bool,
}

impl ModifyVolume {
    /// A request to change a whole volume.
    pub fn new(volume: &str, changes: BTreeMap<String, String>) -> ModifyVolume {
        ModifyVolume { volume: volume.to_owned(), changes, ..ModifyVolume::default() }
    }

    /// Checks the names and the values.
    pub fn validate(&self) -> Result<VolumeChanges, OptionError> {
        match self.path {
            Some(_) => VolumeChanges::parse_for_path(&self.changes),
            None => VolumeChanges::parse(&self.changes),
        }
    }

    /// What a request means, if it is this one or one of those that it replaces.
    pub fn of(request: &AdminRequest) -> Option<ModifyVolume> {
        let text = |value: &Option<bool>| value.map(|value| value.to_string());
        Some(match request {
            AdminRequest::ModifyVolume(request) => request.clone(),
            AdminRequest::SetRedundancy { volume, redundancy } => {
                Self::new(volume, given([(Options::REDUNDANCY, &Some(redundancy.clone()))]))
            }
            AdminRequest::SetReduction { volume, compression, dedupe } => Self::new(
                volume,
                given([(Options::COMPRESSION, compression), (Options::DEDUPE, &text(dedupe))]),
            ),
            AdminRequest::SetTier { volume, tier, cold_redundancy } => {
                Self::new(volume, given([(Options::TIER, tier), (Options::COLD_REDUNDANCY, cold_redundancy)]))
            }
            AdminRequest::SetPathPolicy { volume, rule } => {
                let changes = given([
                    (Options::REDUNDANCY, &rule.redundancy),
                    (Options::COMPRESSION, &rule.compression),
                    (Options::DEDUPE, &text(&rule.dedupe)),
                ]);
                ModifyVolume { path: Some(rule.path.clone()), ..Self::new(volume, changes) }
            }
            AdminRequest::Volume(VolumeRequest::Change { name, change, bypass_kubernetes }) => {
                ModifyVolume { bypass_kubernetes: *bypass_kubernetes, ..Self::new(name, change.changes()?) }
            }
            _ => return None,
        })
    }

    /// The requests of release 0.2 that make the same changes. `None` if a change is invalid, or that release lacks an option.
    fn released(&self) -> Option<Vec<AdminRequest>> {
        let (changes, volume) = (self.validate().ok()?, || self.volume.clone());
        let get = |name| changes.get(name).map(str::to_owned);
        let (redundancy, compression) = (get(Options::REDUNDANCY), get(Options::COMPRESSION));
        let dedupe = changes.path_policy().dedupe;
        let (tier, cold_redundancy) = (get(Options::TIER), get(Options::COLD_REDUNDANCY));
        let change = |change| {
            let (name, bypass_kubernetes) = (volume(), self.bypass_kubernetes);
            AdminRequest::Volume(VolumeRequest::Change { name, change, bypass_kubernetes })
        };
        let mut requests = Vec::new();
        if let Some(path) = self.path.clone() {
            let rule = PathRule { path, redundancy, compression, dedupe, device_class: None };
            requests.push(AdminRequest::SetPathPolicy { volume: volume(), rule });
        } else {
            // The changes that the cluster is most likely to refuse come first.
            requests.extend(
                redundancy.map(|redundancy| AdminRequest::SetRedundancy { volume: volume(), redundancy }),
            );
            requests.push(AdminRequest::SetTier { volume: volume(), tier, cold_redundancy });
            requests.extend(changes.size.map(|NewSize(bytes)| change(VolumeChange::Resize { bytes })));
            requests.push(AdminRequest::SetReduction { volume: volume(), compression, dedupe });
            requests.push(change(VolumeChange::Set {
                snapshot_schedule: get(Options::SNAPSHOT_SCHEDULE),
                snapshot_limit: get(Options::SNAPSHOT_LIMIT),
                trash_retention: get(Options::TRASH_RETENTION),
            }));
            requests.retain(|request| count(request) > 0);
        }
        (requests.iter().map(count).sum::<usize>() == self.changes.len()).then_some(requests)
    }
}

/// The number of changes that a request makes.
fn count(request: &AdminRequest) -> usize {
    ModifyVolume::of(request).map_or(0, |request| request.changes.len())
}

fn given<const N: usize>(values: [(&str, &Option<String>); N]) -> BTreeMap<String, String> {
    values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value.clone()?))).collect()
}

impl VolumeChange {
    /// The same as the changes of a [`ModifyVolume`], if it is a `Resize` or a `Set`.
    pub fn changes(&self) -> Option<BTreeMap<String, String>> {
        match self {
            VolumeChange::Resize { bytes } => {
                Some(given([(VolumeChanges::SIZE, &Some(NewSize(*bytes).text()))]))
            }
            VolumeChange::Set { snapshot_schedule, snapshot_limit, trash_retention } => Some(given([
                (Options::SNAPSHOT_SCHEDULE, snapshot_schedule),
                (Options::SNAPSHOT_LIMIT, snapshot_limit),
                (Options::TRASH_RETENTION, trash_retention),
            ])),
            _ => None,
        }
    }
}

/// Sends the request with `ask`, which must return a refusal as an error. The answer is `Job` or `Done`.
///
/// A server of release 0.2 refuses the request, and is recognized by a policy without [`options`](crate::admin::Policy::options). It
/// then gets the changes as separate requests, so a refusal leaves the earlier ones applied.
pub async fn send<E, F>(request: ModifyVolume, ask: impl Fn(AdminRequest) -> F) -> Result<AdminAnswer, E>
where
    F: Future<Output = Result<AdminAnswer, E>>,
{
    let error = match ask(AdminRequest::ModifyVolume(request.clone())).await {
        Ok(answer) => return Ok(answer),
        Err(error) => error,
    };
    let Some(released) = request.released() else { return Err(error) };
    let policy = ask(AdminRequest::Policy { volume: request.volume }).await?;
    if !matches!(policy, AdminAnswer::Policy(policy) if policy.options.is_none()) {
        return Err(error);
    }
    let mut answer = AdminAnswer::Done;
    for request in released {
        if let job @ AdminAnswer::Job(_) = ask(request).await? {
            answer = job;
        }
    }
    Ok(answer)
}

#[cfg(test)]
mod tests;
