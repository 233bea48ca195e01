//! A component's `threads` and `memory` in its container.

use k8s_api::Quantity;
use k8s_openapi::api::core::v1::{Container, EnvVar};
use k8s_openapi::apimachinery::pkg::api::resource;
use status::sizing::{MEMORY_VARIABLE, THREADS_VARIABLE};

use super::scheduling::PodOptions;

/// Passes the settings as environment variables, because `spec.image` may name a release that would reject the flags.
/// The budget also becomes the memory request, unless the spec has its own request or limit, or the default is higher.
pub(super) fn add(container: &mut Container, options: &PodOptions<'_>) {
    let memory = options.memory.and_then(Quantity::bytes);
    let values = [
        (THREADS_VARIABLE, options.threads.map(|threads| threads.to_string())),
        (MEMORY_VARIABLE, memory.map(|bytes| bytes.to_string())),
    ];
    for (name, value) in values.into_iter().filter(|(_, value)| value.is_some()) {
        container.env.get_or_insert_default().push(EnvVar { name: name.into(), value, value_from: None });
    }
    let is_specified = options
        .resources
        .is_some_and(|given| given.requests.contains_key("memory") || given.limits.contains_key("memory"));
    let Some(budget) = options.memory.filter(|_| !is_specified) else { return };
    let requests = container.resources.get_or_insert_default().requests.get_or_insert_default();
    let default = requests.get("memory").and_then(|default| Quantity::from(default.0.as_str()).bytes());
    if memory > default {
        requests.insert("memory".into(), resource::Quantity(budget.to_string()));
    }
}
