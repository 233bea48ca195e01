//! A component's `threads` and `memory` in its container.

use k8s_api::{Cluster, Quantity};
use k8s_openapi::api::core::v1::{Container, EnvVar};
use k8s_openapi::apimachinery::pkg::api::resource;
use status::sizing::{MEMORY_VARIABLE, THREADS_VARIABLE};

use super::scheduling::{PodOptions, pod_options};
use super::{Component, pods};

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
    let Some(budget) = options.memory.filter(|_| !is_specified(options)) else { return };
    let requests = container.resources.get_or_insert_default().requests.get_or_insert_default();
    let default = requests.get("memory").and_then(|default| Quantity::from(default.0.as_str()).bytes());
    if memory > default {
        requests.insert("memory".into(), resource::Quantity(budget.to_string()));
    }
}

/// Whether the spec has a memory request, or a limit, which Kubernetes then takes as the request.
fn is_specified(options: &PodOptions<'_>) -> bool {
    options
        .resources
        .is_some_and(|given| given.requests.contains_key("memory") || given.limits.contains_key("memory"))
}

/// The bytes that a component needs while it stores little; `None` if the spec decides its memory request.
pub fn base_memory(cluster: &Cluster, component: Component) -> Option<u64> {
    let options = pod_options(&cluster.spec, component);
    let default = Quantity::from(pods::default_memory(component)).bytes();
    default.max(options.memory.and_then(Quantity::bytes)).filter(|_| !is_specified(&options))
}
