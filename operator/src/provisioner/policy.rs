//! Changes of a volume's storage policy that a VolumeAttributesClass asks for.

use std::collections::BTreeMap;

use k8s_api::Volume;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Map, Value, json};
use types::VolumeOptions;
use volume_api::{Answer, ErrorCode, Refusal};

use super::{Provisioner, api_failure, missing};
use crate::redundancy;

impl Provisioner {
    /// Edits the spec of the Volume, and waits until a new redundancy is accepted. If it is refused, the edit is undone.
    pub(super) async fn set_policy(
        &self,
        number: u32,
        changes: &BTreeMap<String, String>,
    ) -> Result<Answer, Refusal> {
        let mut wanted = VolumeOptions::default();
        for (name, value) in changes {
            wanted.set(name, value).map_err(|error| Refusal::new(ErrorCode::Invalid, error))?;
        }
        let before = self.find(number).await?.ok_or_else(|| missing(number))?;
        let name = before.name_any();
        if let Some(redundancy) = wanted.get(VolumeOptions::REDUNDANCY) {
            let edited = self.edit(&name, json!({"redundancy": redundancy})).await?;
            let verdict = |volume: &Volume| {
                redundancy::verdict(volume.status.as_ref()?, edited.metadata.generation, &redundancy)
            };
            let volume =
                self.wait(&name, |volume| volume.is_none_or(|volume| verdict(volume).is_some())).await?;
            if let Err(why) = volume.as_ref().and_then(verdict).ok_or_else(|| missing(number))? {
                let has = before.status.as_ref().and_then(|status| status.redundancy.as_ref());
                let undone = if before.spec.redundancy.as_ref() == Some(&redundancy) {
                    has
                } else {
                    before.spec.redundancy.as_ref()
                };
                self.edit(&name, json!({"redundancy": undone})).await?;
                return Err(Refusal::new(ErrorCode::Invalid, why));
            }
        }
        let reduction = [
            (VolumeOptions::COMPRESSION, json!(wanted.compression.as_str())),
            (VolumeOptions::DEDUPE, json!(wanted.dedupe)),
            (VolumeOptions::TIER, json!(wanted.tier.as_str())),
            (
                VolumeOptions::COLD_REDUNDANCY,
                json!(wanted.get(VolumeOptions::COLD_REDUNDANCY).unwrap_or("none".into())),
            ),
        ];
        let given = reduction.into_iter().filter(|(option, _)| changes.contains_key(*option));
        let spec: Map<String, Value> = given.map(|(option, value)| (option.to_owned(), value)).collect();
        let edited = self.edit(&name, spec.clone().into()).await?;
        // An old definition of the resource drops the fields.
        let has = json!(edited.spec);
        if spec.iter().all(|(option, value)| has[option] == *value) {
            Ok(Answer::Done)
        } else {
            Err(super::outdated())
        }
    }

    async fn edit(&self, name: &str, spec: Value) -> Result<Volume, Refusal> {
        self.volumes()
            .patch(name, &PatchParams::default(), &Patch::Merge(json!({"spec": spec})))
            .await
            .map_err(api_failure)
    }
}
