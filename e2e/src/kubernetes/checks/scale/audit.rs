//! The requests of Holdfast's pods, from the audit log of the lab's API server.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use serde::Deserialize;

use crate::kubernetes::NAMESPACE;
use crate::kubernetes::lab::Lab;

/// The log.
pub struct Audit(PathBuf);

/// An entry of the log.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    verb: String,
    stage: String,
    #[serde(rename = "requestURI")]
    uri: String,
    #[serde(default)]
    object_ref: Target,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Target {
    resource: String,
    namespace: String,
    /// A list has one if it selects by name.
    name: String,
}

impl Audit {
    pub fn of(lab: &Lab) -> Audit {
        Audit(lab.dir().join("log/audit.log"))
    }

    /// Waits, and returns the requests that ended meanwhile.
    pub fn during(&self, time: Duration) -> anyhow::Result<Vec<Request>> {
        self.around(|| std::thread::sleep(time)).map(|((), requests)| requests)
    }

    /// Runs `work`, and returns its result with the requests that ended meanwhile.
    pub fn around<T>(&self, work: impl FnOnce() -> T) -> anyhow::Result<(T, Vec<Request>)> {
        let mut file = File::open(&self.0).context("open the audit log")?;
        file.seek(SeekFrom::End(0))?;
        let result = work();
        let lines = BufReader::new(file).lines().collect::<Result<Vec<_>, _>>()?;
        // The first and the last line may be incomplete.
        let requests = lines.iter().filter_map(|line| serde_json::from_str::<Request>(line).ok());
        Ok((result, requests.filter(|request| request.stage == "ResponseComplete").collect()))
    }
}

impl Request {
    pub fn is_watch_of(&self, resource: &str) -> bool {
        self.verb == "watch" && self.object_ref.resource == resource
    }

    /// Whether it reads or writes Volume resources, other than by a watch.
    pub fn concerns_volumes(&self) -> bool {
        self.verb != "watch" && self.object_ref.resource == "volumes"
    }

    /// Whether it lists anything outside Holdfast's namespace, objects that exist for each node, or all Volumes.
    pub fn is_large_list(&self) -> bool {
        let Target { resource, namespace, name } = &self.object_ref;
        let is_per_node = resource == "poddisruptionbudgets"
            || resource == "pods" && !self.uri.contains("component%3Dmetadata");
        let is_all_volumes = resource == "volumes" && !self.uri.contains("volume%3D");
        self.verb == "list" && name.is_empty() && (namespace != NAMESPACE || is_per_node || is_all_volumes)
    }
}

/// The number of requests by verb and resource, one line for each.
pub fn summary(requests: &[Request]) -> String {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for Request { verb, object_ref, .. } in requests {
        let verb = if verb == "list" && !object_ref.name.is_empty() { "get" } else { verb.as_str() };
        *counts.entry((verb, &object_ref.resource)).or_default() += 1;
    }
    let lines = counts.iter().map(|((verb, resource), count)| format!("{count:6} {verb} {resource}"));
    lines.collect::<Vec<_>>().join("\n")
}
