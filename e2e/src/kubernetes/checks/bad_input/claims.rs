//! Claims that cannot be served: their events say why.

use anyhow::Context;

use super::TOLD_MAX;
use super::resources::status;
use crate::harness::wait;
use crate::kubernetes::checks::namespace_of;
use crate::kubernetes::cluster::Cluster;

/// The class of these claims.
const CLASS: &str = "holdfast-e2e-wrong";

/// Makes a claim with these fields more in it and in its class, and answers the event that says what is expected.
pub fn refused(cluster: &Cluster, spec: &str, class: &str, expected: &str) -> anyhow::Result<String> {
    let class = format!(
        "{{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {{name: {CLASS}}}, provisioner: csi.holdfast.io{}}}",
        more(class)
    );
    cluster.feed(&["apply", "--filename=-"], class.as_bytes())?;
    let told = make(cluster, CLASS, "1Gi", spec).and_then(|()| event(cluster, "wrong", expected));
    delete(cluster)?;
    cluster.ask(&["delete", "storageclass", CLASS])?;
    told
}

/// A claim that the disks have no room for binds all the same, and its Volume says so.
pub fn too_large(cluster: &Cluster, _image: &str) -> anyhow::Result<String> {
    make(cluster, "holdfast", "1000Ti", "")?;
    let namespace = namespace_of("bad-input");
    let bound = ["wait", "pvc/wrong", "--namespace", &namespace, "--for=jsonpath={.status.phase}=Bound"];
    cluster.wait(TOLD_MAX, &bound)?;
    let volume = "--output=jsonpath={.spec.volumeName}";
    let volume = cluster.ask(&["get", "pvc/wrong", "--namespace", &namespace, volume])?;
    let told = status(cluster, &format!("volumes.holdfast.io/{volume}"), "room for");
    delete(cluster)?;
    told
}

/// What an event of an object in the test's namespace says, once one says what is expected.
pub fn event(cluster: &Cluster, of: &str, expected: &str) -> anyhow::Result<String> {
    let namespace = namespace_of("bad-input");
    let of_object = format!("--field-selector=involvedObject.name={of}");
    let messages = "--output=jsonpath={range .items[*]}{.message}{\"\\n\"}{end}";
    let mut all = String::new();
    let told = wait::until_some(TOLD_MAX, &format!("did an event of {of} say it"), || {
        all = cluster.ask(&["get", "events", "--namespace", &namespace, &of_object, messages])?;
        Ok(all.lines().find(|line| line.contains(expected)).map(str::to_owned))
    });
    told.with_context(|| format!("the events say: {all}"))
}

fn make(cluster: &Cluster, class: &str, size: &str, spec: &str) -> anyhow::Result<()> {
    let modes = if spec.contains("accessModes") { "" } else { ", accessModes: [ReadWriteOnce]" };
    let claim = format!(
        "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: wrong}}, spec: {{storageClassName: {class}{modes}, \
         resources: {{requests: {{storage: {size}}}}}{}}}}}",
        more(spec)
    );
    cluster.feed(&["apply", "--namespace", &namespace_of("bad-input"), "--filename=-"], claim.as_bytes())
}

fn delete(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.ask(&["delete", "pvc", "wrong", "--namespace", &namespace_of("bad-input")]).map(drop)
}

/// Further fields of a flow mapping.
fn more(fields: &str) -> String {
    if fields.is_empty() { String::new() } else { format!(", {fields}") }
}
