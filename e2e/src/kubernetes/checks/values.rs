//! Validation of the chart's values: a wrong one is refused with its name, and different spellings of one value mean
//! the same.

use std::time::Duration;

use anyhow::{bail, ensure};
use tooling::tree;

use super::Outcome;
use crate::kubernetes::cluster::Cluster;

const TEMPLATE_MAX: Duration = Duration::from_secs(30);

/// Values as people type them, and what has to stand in Helm's complaint.
const REFUSED: &[(&str, &[&str])] = &[
    // As after `helm upgrade --reuse-values` from another release.
    ("defaultsOf: null", &["--reset-then-reuse-values"]),
    ("defaultsOf: 0.4.0", &["--reset-then-reuse-values"]),
    ("kubeletdir: /x", &["kubeletdir"]),
    ("trustedNodeSelector: {trusted: \"true\"}", &["trustedNodeSelector", "node-restriction.kubernetes.io/"]),
    ("networkPolicy: {metricsFrom: [{namespace: a}]}", &["/networkPolicy/metricsFrom", "'namespace'"]),
    (
        "networkPolicy: {metricsFrom: [{podSelector: {}}]}",
        &["networkPolicy.metricsFrom", "networkPolicy.create"],
    ),
    ("cluster: {stretch: {zones: [a, b]}}", &["cluster.stretch.witnessZone"]),
    ("cluster: {client: {readCache: {size: much}}}", &["/cluster/client/readCache/size"]),
    ("cluster: {client: {readCache: {hostPath: nvme}}}", &["/cluster/client/readCache/hostPath"]),
    ("sambaImage: {name: x}", &["/sambaImage", "'name'"]),
    ("cluster: {replicator: {service: {type: Ingress}}}", &["/cluster/replicator/service/type"]),
    (
        "cluster: {backupTargets: [{name: vault, bucket: \"s3://b/p\"}]}",
        &["/cluster/backupTargets/0", "secretName"],
    ),
    (
        "cluster: {backupTargets: [{name: vault, bucket: \"s3://b/p\", secretName: vault, lock: 14}]}",
        &["/cluster/backupTargets/0/lock", "want string"],
    ),
    ("operator: {nodeselector: {a: b}}", &["/operator", "nodeselector"]),
    ("cluster: {storage: {devices: /dev/sdb}}", &["/cluster/storage/devices", "want array"]),
    (
        "cluster: {storage: {deviceSets: [{paths: [\"/dev/sd*\"]}]}}",
        &["/cluster/storage/deviceSets/0/paths/0"],
    ),
    ("cluster: {storage: {deviceSets: [{class: ssd}]}}", &["/cluster/storage/deviceSets/0", "paths"]),
    ("cluster: {network: {attachment: storage}}", &["cluster.network.cidr"]),
    ("cluster: {storage: {dir: {size: 1Gi}}}", &["/cluster/storage", "'dir'"]),
    ("cluster: {storage: {directory: {size: 100g}}}", &["/cluster/storage/directory/size", "100g"]),
    ("cluster: {metadata: {backup: {hostPath: backups}}}", &["/cluster/metadata/backup/hostPath"]),
    ("cluster: {metadata: {servers: 51}}", &["/cluster/metadata/servers"]),
    ("cluster: {metadata: {servers: 7}}", &["cluster.metadata.servers", "multiple"]),
    ("cluster: {metadata: {servers: 9, partitions: 2}}", &["3 sets", "cluster.metadata.partitions"]),
    ("cluster: {dataDir: data}", &["/cluster/dataDir"]),
    ("cluster: {metadataDir: /mnt/../etc}", &["/cluster/metadataDir"]),
    ("cluster: {rollbackWindow: 2}", &["/cluster/rollbackWindow"]),
    ("cluster: {storage: {directory: {keepFree: 20Gi}}}", &["/cluster/storage/directory/keepFree"]),
    ("cluster: {deviceClass: flash}", &["/cluster/deviceClass", "nvme"]),
    ("cluster: {nodeAccess: {mode: enforced}}", &["/cluster/nodeAccess/mode", "Enforce"]),
    ("cluster: {ioFlusher: \"no\"}", &["/cluster/ioFlusher", "want boolean"]),
    ("cluster: {redundancy: 2}", &["/cluster/redundancy", "want string"]),
    ("cluster: {redundancy: \"replica:0\"}", &["/cluster/redundancy", "replica:0"]),
    ("cluster: {create: \"false\"}", &["/cluster/create", "want boolean"]),
    ("cluster: {name: My_Cluster}", &["/cluster/name", "My_Cluster"]),
    ("cluster: {erase: true}", &["/cluster/erase", "want string"]),
    ("kms: {provider: gcp}", &["/kms/provider", "vault"]),
    ("kms: {provider: vault, address: \"https://vault:8200\"}", &["kms.vault.role", "kms.secretName"]),
    (
        "kms: {provider: vault, address: \"http://vault:8200\", secretName: vault}",
        &["kms.address", "kms.allowHTTP"],
    ),
    (
        "kms: {provider: aws, aws: {region: eu-west-1, stsEndpoint: \"http://127.0.0.1.test\"}}",
        &["kms.aws.stsEndpoint", "kms.allowHTTP"],
    ),
    ("kms: {provider: aws}", &["kms.aws.region"]),
    ("kms: {secretName: vault}", &["kms.provider"]),
    ("failover: false", &["/failover", "want object"]),
    ("failover: {enabled: \"no\"}", &["/failover/enabled", "want boolean"]),
    ("drainProtection: {enabled: \"no\"}", &["/drainProtection/enabled", "want boolean"]),
    ("cluster: {storage: {drain: node1}}", &["/cluster/storage/drain", "want array"]),
    ("cluster: {scrub: {window: nightly}}", &["/cluster/scrub/window", "nightly"]),
    ("resourceQuota: {create: \"no\"}", &["/resourceQuota/create", "want boolean"]),
    ("openShift: {enabled: always}", &["/openShift/enabled", "'auto'"]),
    ("seLinux: {type: \"system_u:system_r:spc_t:s0\"}", &["/seLinux/type", "system_u"]),
    ("sharedStorageClass: {name: My_Class}", &["/sharedStorageClass/name", "My_Class"]),
    ("sharedStorageClass: {name: holdfast}", &["sharedStorageClass.name", "another name"]),
    ("localStorageClass: {name: holdfast-shared}", &["localStorageClass.name", "another name"]),
    ("sharedStorageClass: {isDefault: true}", &["/sharedStorageClass", "isDefault"]),
    ("snapshots: {enabled: always}", &["/snapshots/enabled", "'auto'"]),
    ("cluster:", &["the value cluster is empty"]),
    ("csiNode:", &["the value csiNode is empty"]),
    ("kubeletDir:", &["the value kubeletDir is empty"]),
    ("cluster: {name: }", &["the value cluster.name is empty"]),
    ("image: {tag: 1.10}", &["/image/tag", "want integer or string"]),
    ("image: holdfast:2", &["/image", "want object"]),
    ("imagePullPolicy: ifnotpresent", &["/imagePullPolicy", "'IfNotPresent'"]),
    ("kubeletDir: var/lib/kubelet", &["/kubeletDir", "var/lib/kubelet"]),
    ("csiNode: {tolerations: [{key: a, value: true}]}", &["/csiNode/tolerations/0/value", "want string"]),
    ("operator: {nodeSelector: {storage: true}}", &["/operator/nodeSelector/storage", "want string"]),
    ("operator: {resources: {request: {cpu: 1}}}", &["/operator/resources", "'request'"]),
    ("operator: {resources: {requests: {memory: 64MB}}}", &["/operator/resources/requests/memory", "64MB"]),
    (
        "prometheusRule: {create: true, overrides: {NearFull: {for: 1h}}}",
        &["no alert NearFull", "HoldfastNearFull"],
    ),
    ("prometheusRule: {overrides: {HoldfastNearFull: {for: soon}}}", &["/prometheusRule/overrides", "soon"]),
    ("serviceMonitor: {interval: 30}", &["/serviceMonitor/interval", "want string"]),
];

/// Values, and others that mean the same.
const SAME: &[(&str, &str)] = &[
    ("", "{}"),
    ("", "cluster: {}"),
    ("", "sharedStorageClass: null"),
    ("", "localStorageClass: null"),
    ("topology: {enabled: true}", "topology: null"),
    ("topology: {enabled: false}", "{topology: {enabled: false}, localStorageClass: {create: false}}"),
    (
        "serviceMonitor: {create: true}",
        "{serviceMonitor: {create: true}, prometheusRule: null, dashboard: null}",
    ),
    (
        "kms: {provider: vault, address: \"http://[::1]:8200\", secretName: vault}",
        "kms: {provider: vault, address: \"http://[::1]:8200\", secretName: vault, allowHTTP: true}",
    ),
    ("", "operator: {nodeSelector: null}"),
    ("", "cluster: {redundancy: \"\", storage: {nodeSelector: {}, devices: [], directory: {size: null}}}"),
    ("kubeletDir: /x/kubelet", "kubeletDir: \"/x/kubelet/\""),
    ("imagePullSecrets: [a, b]", "imagePullSecrets: [{name: a}, {name: \"b\"}]"),
    ("imageRegistry: r.example.com/a", "imageRegistry: r.example.com/a/"),
    ("image: {tag: \"20261222\"}", "image: {tag: 20261222}"),
    ("operator: {resources: {limits: {cpu: 1}}}", "operator: {resources: {limits: {cpu: \"1\"}}}"),
    (
        "cluster: {storage: {directory: {size: 107374182400}}}",
        "cluster: {storage: {directory: {size: \"107374182400\"}}}",
    ),
];

/// Values that are for everything.
const FOR_ALL: &str = r#"
imageRegistry: r.example.com/a
imagePullSecrets: [pull]
operator: &four {resources: {limits: {cpu: 7}}, nodeSelector: {place: here}, tolerations: [{key: taint}], priorityClassName: first}
csiController: *four
csiNode: *four
cluster: {metadata: *four, storage: *four, client: *four}
networkPolicy: {create: true}
serviceMonitor: {create: true, labels: {release: prometheus}}
"#;

/// What each of the four wishes for pods looks like in a manifest.
const FOUR: [&str; 4] = ["cpu: \"7\"", "place: here", "key: taint", "priorityClassName: first"];

pub fn run(cluster: &Cluster, _image: &str) -> anyhow::Result<Outcome> {
    for (values, expected) in REFUSED {
        let Err(error) = template(cluster, values) else { bail!("the chart takes `{values}`") };
        let told = format!("{error:#}");
        for word in *expected {
            ensure!(told.contains(word), "the chart refuses `{values}` without a word of {word}: {told}");
        }
    }
    for (one, other) in SAME {
        let is_same = template(cluster, one)? == template(cluster, other)?;
        ensure!(is_same, "`{one}` and `{other}` are not the same to the chart");
    }
    check_shared_class(cluster)?;
    check_scrapers(cluster)?;
    check_gitops(cluster)?;
    check_role_change(cluster)?;
    let pods = reach_all(&template(cluster, FOR_ALL)?)?;
    println!("values: the same ones reach {pods} kinds of pods, and those that the operator makes");
    println!("values: {} refused by name, {} read as they are meant", REFUSED.len(), SAME.len());
    Ok(Outcome::Passed)
}

/// Checks that another role for the KMS changes the operator's pods.
fn check_role_change(cluster: &Cluster) -> anyhow::Result<()> {
    let deployments = |role: &str| -> anyhow::Result<String> {
        let kms = "provider: aws, aws: {region: eu-west-1}";
        let rendered =
            template(cluster, &format!("kms: {{{kms}, serviceAccountAnnotations: {{role: {role}}}}}"))?;
        Ok(rendered.split("\n---\n").filter(|document| document.contains("\nkind: Deployment\n")).collect())
    };
    ensure!(deployments("a")? != deployments("b")?, "another role does not restart the operator");
    Ok(())
}

/// Checks that no policy opens the metrics to anybody but the listed scrapers.
fn check_scrapers(cluster: &Cluster) -> anyhow::Result<()> {
    let values = "networkPolicy: {create: true, metricsFrom: [{ipBlock: {cidr: 192.0.2.0/24}}]}";
    let rendered = template(cluster, values)?;
    let count = |text: &str| rendered.matches(text).count();
    let (rules, limited) = (count("{port: 7490, protocol: TCP}"), count("cidr: 192.0.2.0/24"));
    ensure!(rules > 0 && rules == limited, "{limited} of {rules} rules for the metrics name the scrapers");
    Ok(())
}

/// Checks that each hook brings its own NetworkPolicy, and that Argo CD and Flux keep what Helm keeps.
fn check_gitops(cluster: &Cluster) -> anyhow::Result<()> {
    let rendered = template(cluster, "{networkPolicy: {create: true}, openShift: {enabled: true}}")?;
    let count = |texts: &[&str]| {
        rendered.split("\n---\n").filter(|document| texts.iter().all(|text| document.contains(text))).count()
    };
    for hook in ["helm.sh/hook: pre-upgrade", "helm.sh/hook: pre-delete"] {
        ensure!(count(&["\nkind: NetworkPolicy\n", hook]) == 1, "no NetworkPolicy has `{hook}`");
    }
    let keep = ["resource-policy: keep", "sync-options: Prune=false", "fluxcd.io/prune: disabled"];
    ensure!(count(&["\nkind: Cluster\n", keep[0]]) == 1, "Helm would delete the Cluster");
    ensure!(count(&keep) == count(&keep[..1]), "a GitOps tool would prune an object that Helm keeps");
    Ok(())
}

/// Checks that the class for shared volumes can be renamed and disabled, and never becomes the default.
fn check_shared_class(cluster: &Cluster) -> anyhow::Result<()> {
    for (values, name) in [
        ("storageClass: {isDefault: true}", Some("holdfast-shared")),
        ("{storageClass: {create: false}, sharedStorageClass: {name: team}}", Some("team")),
        ("sharedStorageClass: {create: false}", None),
    ] {
        let manifest = template(cluster, values)?;
        let class = manifest.split("\n---\n").find(|document| document.contains("\n  consistency: cached\n"));
        let is_right = match (class, name) {
            (Some(class), Some(name)) => {
                class.contains(&format!("name: \"{name}\"")) && !class.contains("is-default-class")
            }
            (class, name) => class.is_none() && name.is_none(),
        };
        ensure!(is_right, "with `{values}`, the shared class should be {name:?}, but is {class:?}");
    }
    Ok(())
}

/// Checks that every pod has what is for all of them, and answers how many there are.
fn reach_all(manifest: &str) -> anyhow::Result<usize> {
    let documents = || manifest.split("\n---\n");
    let pods: Vec<&str> = documents().filter(|document| document.contains(" containers:")).collect();
    for pod in &pods {
        // A test is in no hurry.
        let is_test = pod.contains("\nkind: Pod\n");
        let wishes = if is_test { &FOUR[1..3] } else { &FOUR[..] };
        for wish in wishes.iter().chain(&["- name: pull", "key: kubernetes.io/arch"]) {
            ensure!(pod.contains(wish), "a pod lacks {wish}: {pod}");
        }
        for image in pod.lines().filter(|line| line.trim_start().starts_with("image: ")) {
            ensure!(image.contains(" r.example.com/a/"), "an image comes from elsewhere: {image}");
        }
    }
    let of_kind = |kind: &str| {
        let kind = format!("\nkind: {kind}\n");
        documents().find(|document| document.contains(&kind)).unwrap_or_default()
    };
    for wish in FOUR {
        let wish = wish.replace("first", "\"first\"");
        let count = of_kind("Cluster").matches(&wish).count();
        ensure!(count == 3, "{wish} reaches {count} of the 3 parts of a Cluster: {}", of_kind("Cluster"));
    }
    ensure!(of_kind("ServiceMonitor").contains("release: prometheus"), "Prometheus does not find its label");
    Ok(pods.len())
}

/// What Helm makes of the chart with these values.
fn template(cluster: &Cluster, values: &str) -> anyhow::Result<String> {
    let chart = tree::root().join(tree::CHART);
    let template = ["template", "holdfast", &chart.to_string_lossy(), "--values=-"];
    cluster.helm(TEMPLATE_MAX, &template, values)
}
