//! The result of the last pass over the keys, as a condition of the Cluster and as metrics.

use k8s_api::Condition;
use kms::{KeeperError, Sweep};
use parking_lot::Mutex;

use crate::api::set;
use crate::cluster::Blocked;

/// The condition of a Cluster whose operator has a KMS, or whose volumes need one.
pub const CONDITION: &str = "KmsReady";

/// The reason while volumes need a KMS, and there is none. The chart reads it.
const NO_KMS: &str = "NoKms";

const CONFIGURE: &str = "set the chart value kms.provider and the other values under kms";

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
    if let Some(message) = lack(sweep) {
        return Some((NO_KMS, format!("{message}; {CONFIGURE}")));
    }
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

/// What is wrong if volumes need a KMS, and there is none.
fn lack(sweep: &Sweep) -> Option<String> {
    (sweep.lacks_kms && !sweep.needed.is_empty()).then(|| {
        format!("no KMS is configured, but volumes cannot be mounted without these KMS keys: {}", keys(sweep))
    })
}

/// The message of the condition if it is true. It says which keys must not be retired.
fn needed(sweep: &Sweep) -> String {
    match sweep.needed.is_empty() {
        true => "no volume needs a KMS key".to_owned(),
        false => format!("all volume keys are current, and need these KMS keys: {}", keys(sweep)),
    }
}

fn keys(sweep: &Sweep) -> String {
    let describe = |(key, is_live): (&String, &bool)| match is_live {
        true => key.clone(),
        false => format!("{key} (only in the trash and in snapshots)"),
    };
    sweep.needed.iter().map(describe).collect::<Vec<_>>().join(", ")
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
                None => tracing::info!("the keys of all volumes can be used, and are current"),
            }
        }
    }

    /// The Cluster's problem if there is no KMS, and a volume that is not deleted needs one.
    pub fn missing_kms(&self) -> Option<Blocked> {
        let last = self.0.lock();
        let sweep =
            last.as_ref()?.as_ref().ok().filter(|sweep| sweep.needed.values().any(|is_live| *is_live))?;
        Some(Blocked { reason: NO_KMS, message: lack(sweep)?, next: CONFIGURE.to_owned() })
    }

    /// Updates the Cluster's conditions. A new leader leaves the condition as it is until its first pass.
    pub fn set_condition(&self, has_kms: bool, conditions: &mut Vec<Condition>) {
        let last = self.0.lock();
        match last.as_ref().map(|swept| (problem(swept), swept)) {
            Some((Some((reason, message)), _)) => set(conditions, CONDITION, false, reason.into(), message),
            None if !has_kms => conditions.retain(|one| one.r#type != CONDITION || one.reason == NO_KMS),
            Some(_) if !has_kms => conditions.retain(|one| one.r#type != CONDITION),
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
        let guard = self.0.lock();
        let is_unused = |sweep: &Sweep| sweep.lacks_kms && sweep.needed.is_empty();
        let last = guard.as_ref().filter(|swept| !swept.as_ref().is_ok_and(is_unused));
        let works = |swept: &Result<Sweep, KeeperError>| {
            swept.as_ref().is_ok_and(|sweep| !sweep.lacks_kms && sweep.keys.values().all(Result::is_ok))
        };
        let is_ready = sample(ready, last.map(|swept| usize::from(works(swept))));
        let count = sample(stuck, last.and_then(|swept| swept.as_ref().ok()).map(|sweep| sweep.stuck.len()));
        format!(
            "# HELP {ready} 1 if all KMS keys that volumes name can be used.\n# TYPE {ready} gauge\n{is_ready}\
             # HELP {stuck} Volumes whose key cannot be moved or rotated.\n# TYPE {stuck} gauge\n{count}"
        )
    }
}
