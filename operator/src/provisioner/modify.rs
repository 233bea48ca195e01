//! Changes the options of a volume as a VolumeAttributesClass asks: edits the Volume, and waits for the operator's verdict.

use std::collections::BTreeMap;

use k8s_api::{OptionFields, Volume};
use kube::ResourceExt;
use serde_json::{Map, Value, json};
use types::{OptionStorage, VolumeOptions};
use volume_api::{Answer, ErrorCode, Refusal, Settings};

use super::{Provisioner, api_failure, api_volume, missing, outdated, refusal_in};
use crate::redundancy;
use crate::volume::{options, settings};

type Changes = BTreeMap<String, String>;

impl Provisioner {
    /// Invalid values change nothing. The redundancy comes next, because the cluster is most likely to refuse it.
    pub(super) async fn modify(&self, number: u32, texts: &Changes) -> Result<Answer, Refusal> {
        let changes = volume_api::validate_changes(texts)?;
        let before = self.find(number).await?.ok_or_else(|| missing(number))?;
        let (mut options, settings) =
            (changes.stored_in(OptionStorage::Volume), Settings::among(&changes).changes());
        check_locality(&before, &options)?;
        if let Some(redundancy) = options.remove(VolumeOptions::REDUNDANCY) {
            self.set_redundancy(number, &before, &redundancy).await?;
        }
        let fields: OptionFields = options.clone().into_iter().chain(settings.clone()).collect();
        let name = before.name_any();
        let edited = self.edit(&name, json!(fields)).await?;
        // An old definition of the resource drops the fields.
        if options.iter().chain(&settings).any(|(name, value)| edited.spec.fields.get(name) != Some(value)) {
            return Err(outdated());
        }
        let outcome = |volume: &Volume| verdict(volume, &options, &settings);
        let volume = self.wait(&name, |volume| volume.is_none_or(|volume| outcome(volume).is_some())).await?;
        let volume = volume.ok_or_else(|| missing(number))?;
        if let Some(spec) = undo(&before, &volume, &options) {
            self.edit(&name, spec).await?;
        }
        outcome(&volume).unwrap_or_else(|| Err(missing(number)))
    }

    /// Waits until the new redundancy is accepted. If it is refused, the edit is undone.
    async fn set_redundancy(&self, number: u32, before: &Volume, wanted: &String) -> Result<(), Refusal> {
        let name = before.name_any();
        let edited = self.edit(&name, json!({"redundancy": wanted})).await?;
        let verdict = |volume: &Volume| {
            redundancy::verdict(volume.status.as_ref()?, edited.metadata.generation, wanted)
        };
        let volume = self.wait(&name, |volume| volume.is_none_or(|volume| verdict(volume).is_some())).await?;
        let Err(why) = volume.as_ref().and_then(verdict).ok_or_else(|| missing(number))? else {
            return Ok(());
        };
        let has = before.status.as_ref().and_then(|status| status.redundancy.as_ref());
        let undone = if before.spec.redundancy() == Some(wanted) { has } else { before.spec.redundancy() };
        self.edit(&name, json!({"redundancy": undone})).await?;
        Err(Refusal::new(ErrorCode::Invalid, why))
    }

    async fn edit(&self, name: &str, spec: Value) -> Result<Volume, Refusal> {
        crate::field_managers::edit(&self.volumes(), name, json!({"spec": spec})).await.map_err(api_failure)
    }
}

/// Refuses a class that would make the volume strict. The leader would refuse only the locality, after the class's `replica:1` had
/// removed the other copies.
fn check_locality(volume: &Volume, options: &Changes) -> Result<(), Refusal> {
    let is_strict = volume.status.as_ref().is_some_and(|status| status.strict_node().is_some());
    if !is_strict && options.get(VolumeOptions::LOCALITY).is_some_and(|locality| locality == "strict") {
        let why = "strict locality is chosen when a volume is created; copy the files to a new claim instead";
        return Err(Refusal::new(ErrorCode::Invalid, why));
    }
    Ok(())
}

/// The answer once the status shows these options and settings, or a refusal of them. `None` until then.
fn verdict(volume: &Volume, options: &Changes, settings: &Changes) -> Option<Result<Answer, Refusal>> {
    let status = volume.status.as_ref()?;
    let applied = settings::applied(status).changes();
    let lacks_options = options.iter().any(|(name, value)| !options::shows(status, name, value));
    let lacks_settings = settings.iter().any(|(name, value)| applied.get(name) != Some(value));
    if !lacks_options && !lacks_settings {
        return Some(api_volume(volume).map(Answer::Volume));
    }
    if status.observed_generation != volume.metadata.generation {
        return None;
    }
    match status.conditions.iter().find(|condition| lacks_options && condition.r#type == options::APPLIED) {
        // After `Later`, Kubernetes would retry this class forever, and ignore any other that the claim is given.
        Some(refused) => Some(Err(Refusal::new(ErrorCode::Invalid, &refused.message))),
        None => refusal_in(&status.conditions, settings::APPLIED).filter(|_| lacks_settings).map(Err),
    }
}

/// The edit that takes the options which the volume did not get out of its spec again, or `None` if it got all of them.
/// Otherwise they would take effect later, when the claim may have another class.
fn undo(before: &Volume, after: &Volume, options: &Changes) -> Option<Value> {
    let status = after.status.as_ref()?;
    let mut spec = Map::new();
    for (name, value) in options.iter().filter(|(name, value)| !options::shows(status, name, value)) {
        // An attempt that timed out may have left the value in the spec.
        let old = before.spec.fields.get(name).and_then(|old| match old == value {
            true => status.fields.get(name),
            false => Some(old),
        });
        let old: OptionFields = old.map(|old| (name, old.clone())).into_iter().collect();
        // A missing field reads as null, which removes it from the spec.
        spec.insert(name.clone(), json!(old)[name.as_str()].clone());
    }
    (!spec.is_empty()).then_some(Value::Object(spec))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Changes, ErrorCode, Volume, check_locality, undo, verdict};

    #[test]
    fn a_class_cannot_make_a_volume_strict() {
        let is_allowed = |has: &str, wanted: &str| {
            let volume = json!({"metadata": {}, "spec": {"capacity": "1Gi"}, "status": {"locality": has, "node": "a"}});
            let options: Changes = [("locality".to_owned(), wanted.to_owned())].into();
            check_locality(&serde_json::from_value(volume).expect("a Volume"), &options).is_ok()
        };
        assert!(!is_allowed("none", "strict") && !is_allowed("preferred", "strict"));
        assert!(is_allowed("strict", "strict") && is_allowed("none", "preferred"));
    }

    #[test]
    fn a_change_is_answered_once_the_status_shows_it_or_its_refusal() {
        let verdict = |observed: i64, tier: &str| {
            let refused = json!({"type": "OptionsApplied", "status": "False", "reason": "Refused", "message": "why", "lastTransitionTime": ""});
            let status = json!({"observedGeneration": observed, "volumeID": 7, "capacityBytes": 1, "tier": tier, "conditions": [refused]});
            let volume = json!({"metadata": {"name": "a", "generation": 2}, "spec": {"capacity": "1Gi"}, "status": status});
            let options = [("tier".to_owned(), "mirror".to_owned())].into();
            let outcome =
                verdict(&serde_json::from_value(volume).expect("a Volume"), &options, &Changes::new());
            outcome.map(|outcome| outcome.map(drop).map_err(|refusal| refusal.kind))
        };
        assert_eq!(verdict(1, "local"), None, "the refusal is about an earlier spec");
        assert_eq!(verdict(2, "local"), Some(Err(ErrorCode::Invalid)));
        assert_eq!(verdict(2, "mirror"), Some(Ok(())));
    }

    #[test]
    fn only_refused_options_are_taken_out_of_the_spec() {
        let volume = |mut spec: serde_json::Value| -> Volume {
            spec["capacity"] = json!("1Gi");
            let status = json!({"compression": "lz4", "dedupe": false, "tier": "local"});
            serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": spec, "status": status}))
                .expect("a Volume")
        };
        let changes = |pairs: &[(&str, &str)]| -> Changes {
            pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
        };
        let wanted = changes(&[("compression", "lz4"), ("dedupe", "true"), ("tier", "mirror")]);
        let after = volume(json!({"compression": "lz4", "dedupe": true, "tier": "mirror"}));
        assert_eq!(
            undo(&volume(json!({"dedupe": false})), &after, &wanted),
            Some(json!({"dedupe": false, "tier": null}))
        );
        assert_eq!(undo(&after, &after, &wanted), Some(json!({"dedupe": false, "tier": "local"})));
        assert_eq!(undo(&after, &after, &changes(&[("compression", "lz4")])), None);
    }
}
