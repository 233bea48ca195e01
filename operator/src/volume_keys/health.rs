//! The result of the last pass over the keys, as a condition of the Cluster and as metrics.

use k8s_api::Condition;
use kms::{KeeperError, Sweep};
use parking_lot::Mutex;

use crate::api::set;

/// The condition of a Cluster whose operator has a KMS.
pub const CONDITION: &str = "KmsReady";

/// Empty unless this operator leads, and has made a pass.
#[derive(Default)]
pub struct Health(Mutex<Option<Result<Sweep, KeeperError>>>);

/// Empties the [`Health`] when the operator stops leading.
pub struct Term<'a>(&'a Health);

impl Drop for Term<'_> {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

/// The reason and the message of the condition, if it is false.
fn problem(swept: &Result<Sweep, KeeperError>) -> Option<(&'static str, String)> {
    let sweep = match swept {
        Ok(sweep) => sweep,
        Err(error) => return Some(("Unavailable", error.to_string())),
    };
    if let Some((key, error)) =
        sweep.keys.iter().find_map(|(key, latest)| Some((key, latest.as_ref().err()?)))
    {
        return Some(("Unavailable", format!("cannot use the KMS key {key}: {error}")));
    }
    let (id, (name, error)) = sweep.stuck.first_key_value()?;
    let volume =
        name.as_ref().map_or_else(|| format!("the deleted volume {id}"), |name| format!("volume {name}"));
    let others =
        if sweep.stuck.len() > 1 { format!(" and {} more", sweep.stuck.len() - 1) } else { String::new() };
    Some(("KeysStuck", format!("cannot move or rotate the key of {volume}{others}: {error}")))
}

/// The message of the condition if it is true. It says which keys must not be retired.
fn needed(sweep: &Sweep) -> String {
    let describe = |(key, is_live): (&String, &bool)| match is_live {
        true => key.clone(),
        false => format!("{key} (only in the trash and in snapshots)"),
    };
    let keys: Vec<String> = sweep.needed.iter().map(describe).collect();
    match keys.is_empty() {
        true => "no volume needs a KMS key".to_owned(),
        false => format!("all volume keys are current, and need these KMS keys: {}", keys.join(", ")),
    }
}

impl Health {
    /// The health is reported until the result is dropped.
    pub fn begin_term(&self) -> Term<'_> {
        Term(self)
    }

    /// Takes the result of a pass, and logs what is new.
    pub fn note(&self, swept: Result<Sweep, KeeperError>) {
        // That says nothing about the KMS, and the Cluster's status shows it already.
        if let Err(error @ KeeperError::Unavailable(_)) = &swept {
            tracing::debug!(%error, "cannot check the keys of volumes; will retry");
            return;
        }
        let now = problem(&swept);
        let before = self.0.lock().replace(swept);
        if now != before.as_ref().and_then(problem) {
            match now {
                Some((_, why)) => tracing::warn!("{why}"),
                None => tracing::info!("the KMS works, and all keys are current"),
            }
        }
    }

    /// Updates the Cluster's conditions. A new leader leaves the condition as it is until its first pass.
    pub fn set_condition(&self, has_kms: bool, conditions: &mut Vec<Condition>) {
        let last = self.0.lock();
        match last.as_ref().map(|swept| (problem(swept), swept)) {
            _ if !has_kms => conditions.retain(|condition| condition.r#type != CONDITION),
            Some((Some((reason, message)), _)) => set(conditions, CONDITION, false, reason.into(), message),
            Some((None, Ok(sweep))) => set(conditions, CONDITION, true, "KeysCurrent".into(), needed(sweep)),
            _ => {}
        }
    }

    /// The metrics in OpenMetrics format.
    pub fn text(&self) -> String {
        let (ready, stuck) = ("holdfast_operator_kms_ready", "holdfast_operator_kms_stuck_volumes");
        let sample = |name: &str, value: Option<usize>| {
            value.map(|value| format!("{name} {value}\n")).unwrap_or_default()
        };
        let last = self.0.lock();
        let works = |swept: &Result<Sweep, KeeperError>| {
            swept.as_ref().is_ok_and(|sweep| sweep.keys.values().all(Result::is_ok))
        };
        let is_ready = sample(ready, last.as_ref().map(|swept| usize::from(works(swept))));
        let count =
            sample(stuck, last.as_ref().and_then(|swept| swept.as_ref().ok()).map(|sweep| sweep.stuck.len()));
        format!(
            "# HELP {ready} 1 if all KMS keys that volumes name can be used.\n# TYPE {ready} gauge\n{is_ready}\
             # HELP {stuck} Volumes whose key cannot be moved or rotated.\n# TYPE {stuck} gauge\n{count}"
        )
    }
}
