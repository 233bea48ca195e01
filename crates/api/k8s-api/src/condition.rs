//! Status conditions, in the format of `metav1.Condition`.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// One condition of a resource, for `kubectl wait --for=condition=Ready` and other programs.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// The type of the condition, `Ready` for example.
    pub r#type: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
    /// The cause of the status, as a CamelCase identifier.
    pub reason: String,
    /// A human-readable explanation of the status.
    pub message: String,
    /// When the status last changed, in RFC 3339 format.
    pub last_transition_time: String,
}

/// The schema of a list of conditions, keyed by type.
pub(crate) fn condition_list(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["type"],
        "items": {
            "type": "object",
            "required": ["type", "status", "reason", "message", "lastTransitionTime"],
            "properties": {
                "type": {"type": "string", "description": "Type of the condition, for example `Ready`."},
                "status": {
                    "type": "string",
                    "enum": ["True", "False", "Unknown"],
                    "description": "Whether the condition holds.",
                },
                "reason": {"type": "string", "description": "Cause of the status, as a CamelCase identifier."},
                "message": {"type": "string", "description": "Human-readable explanation of the status."},
                "lastTransitionTime": {
                    "type": "string",
                    "format": "date-time",
                    "description": "Time when the status last changed.",
                },
            },
        },
    })
}

/// Adds a condition, or replaces the one of its type. The transition time changes only with the status.
pub fn set_condition(conditions: &mut Vec<Condition>, mut new: Condition) {
    match conditions.iter_mut().find(|old| old.r#type == new.r#type) {
        None => conditions.push(new),
        Some(old) => {
            if old.status == new.status {
                new.last_transition_time.clone_from(&old.last_transition_time);
            }
            *old = new;
        }
    }
}
