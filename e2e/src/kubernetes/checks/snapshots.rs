//! Snapshots, clones, settings, rollback and recovery of a claim, with the commands of the manual.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::{Outcome, namespace_of};
use crate::harness::page::commands;
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::snapshotter;

const MANUAL: &str = "docs/use/snapshots-on-kubernetes.md";

/// The longest that a pod may take to start and end.
const POD_MAX: Duration = Duration::from_secs(90);

/// The longest that a clone's claim may take to bind, including the calls of kubectl.
const BIND_MAX: Duration = Duration::from_secs(5);

/// Appends each number to the log and then to the data, and never syncs.
const WRITER: &str =
    "i=0; while :; do i=$((i+1)); echo $i >> /log/lines; echo $i >> /data/lines; sleep 0.02; done";

/// Prints the number of lines in a file, if they count up from 1.
const COUNT: &str = "awk '$0 != NR { exit 1 } END { print NR }'";

struct Check<'a> {
    cluster: &'a Cluster,
    lab: &'a Lab,
    image: &'a str,
    manual: String,
}

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let manual = std::fs::read_to_string(tree::root().join(MANUAL)).context("read the manual")?;
    let check = Check { cluster, lab: &lab, image, manual };
    snapshotter::with(cluster, &lab, || {
        check.claim("data", "app: db", "")?;
        check.claim("log", "app: db", "")?;
        check.start("writer", "data", Some("log"), WRITER)?;
        let in_snapshot = check.snapshot_and_clones()?;
        check.group()?;
        check.settings()?;
        check.rollback(in_snapshot)?;
        check.recovery(in_snapshot)?;
        check.clean_up()
    })?;
    Ok(Outcome::Passed)
}

impl Check<'_> {
    /// Returns the number of lines in the snapshot.
    fn snapshot_and_clones(&self) -> anyhow::Result<u64> {
        let before = self.written_beyond(20)?;
        self.timed("Take a snapshot")?;
        let after = self.written_beyond(0)?;
        let later = self.written_beyond(after + 20)?;
        for section in ["Restore a snapshot", "Clone a claim", "Create a read-only clone"] {
            let took = self.timed(section)?;
            ensure!(took <= BIND_MAX, "{section}: the claim bound after {took:?}");
        }
        let restored = self.count("restored", "echo changed > /data/lines")?;
        ensure!(
            (before..=after).contains(&restored),
            "the snapshot has {restored} lines, not {before} to {after}"
        );
        let copied = self.count("copy", "rm /data/lines")?;
        ensure!(copied >= later, "the clone has {copied} lines, but {later} were written before it");
        let frozen = self
            .count("frozen", "grep -q ' /data [^ ]* ro[, ]' /proc/mounts; ! touch /data/new 2>/dev/null")?;
        ensure!(frozen == restored, "the read-only clone has {frozen} lines, not {restored}");
        Ok(restored)
    }

    fn group(&self) -> anyhow::Result<()> {
        let before = self.written_beyond(0)?;
        self.timed("Take a snapshot of several claims")?;
        for of in ["data", "log"] {
            let members = "{range .items[?(@.status.volumeGroupSnapshotName)]}{.metadata.name} \
                           {.spec.source.persistentVolumeClaimName}{\"\\n\"}{end}";
            let member = wait::until_some(POD_MAX, "did the group have its members", || {
                let members =
                    self.shell(&format!("kubectl get volumesnapshots --output jsonpath='{members}'"))?;
                Ok(members.lines().find_map(|line| line.strip_suffix(&format!(" {of}"))).map(str::to_owned))
            })?;
            let source = format!(
                "dataSource: {{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: {member}}}"
            );
            self.claim(&format!("group-{of}"), "", &source)?;
        }
        let (data, log) = (self.count("group-data", ":")?, self.count("group-log", ":")?);
        println!("snapshots: the group has {data} lines of data and {log} of its log");
        ensure!(
            data.min(log) >= before,
            "the group lacks some of the {before} lines that were written before it"
        );
        Ok(())
    }

    fn settings(&self) -> anyhow::Result<()> {
        self.timed("Set a schedule, a limit and the time in the trash")?;
        let applied = self.volume_field("{.status.snapshotSchedule} {.status.trashRetention}")?;
        ensure!(applied == "1h:24,1d:7 7d", "the Volume has the settings {applied:?}");
        Ok(())
    }

    fn rollback(&self, in_snapshot: u64) -> anyhow::Result<()> {
        self.shell("kubectl delete pod writer")?;
        self.timed("Roll a claim back")?;
        let lines = self.count("data", ":")?;
        ensure!(lines == in_snapshot, "the volume has {lines} lines after the rollback, not {in_snapshot}");
        Ok(())
    }

    fn recovery(&self, expected: u64) -> anyhow::Result<()> {
        self.shell(
            "volume=$(kubectl get pvc data --output jsonpath='{.spec.volumeName}')
             kubectl delete pvc data; kubectl wait --for=delete persistentvolume/$volume --timeout=90s",
        )?;
        let steps = commands(&self.manual, "Recover a deleted claim")?;
        let (listed, claim) = (self.shell(&steps[0])?, format!(" {}/data ", namespace_of("snapshots")));
        let id = listed
            .lines()
            .filter(|line| line.contains(&claim))
            .filter_map(|line| line.split(' ').next()?.parse::<u32>().ok());
        let id = id.max().with_context(|| format!("the trash does not list the claim:\n{listed}"))?;
        self.shell(&format!("id={id} namespace={}\n{}", namespace_of("snapshots"), steps[1..].concat()))?;
        let lines = self.count("data", "echo more >> /data/lines")?;
        ensure!(lines == expected, "the recovered volume has {lines} lines, not {expected}");
        println!("snapshots: volume {id} was recovered with all {lines} lines");
        Ok(())
    }

    fn clean_up(&self) -> anyhow::Result<()> {
        self.shell(
            r#"kubectl delete volumegroupsnapshots --all; kubectl delete volumesnapshots --all; kubectl delete pvc data
               kubectl delete persistentvolume holdfast-data; kubectl delete volumeattributesclass holdfast-hourly
               kubectl -n holdfast-system patch volumes.holdfast.io data --type merge --patch '{"spec": {"erase": true}}'"#,
        )?;
        wait::until(POD_MAX, "were all Snapshot resources deleted", || {
            Ok(self.shell("kubectl -n holdfast-system get snapshots.holdfast.io --output name")?.is_empty())
        })
    }

    /// Runs all commands of a section of the manual, and prints how long they took.
    fn timed(&self, section: &str) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.shell(&commands(&self.manual, section)?.concat()).with_context(|| section.to_owned())?;
        println!("snapshots: {section}: {:.1} s", began.elapsed().as_secs_f64());
        Ok(began.elapsed())
    }

    /// Runs a script in which `kubectl` defaults to the test's namespace. A later `-n` overrides that.
    fn shell(&self, script: &str) -> anyhow::Result<String> {
        let script = format!(
            "kubectl() {{ if [ $1 = holdfast ]; then \"$KUBECTL-holdfast\" \"${{@:2}}\"; \
             else \"$KUBECTL\" --namespace {} \"$@\"; fi; }}\n{script}",
            namespace_of("snapshots")
        );
        let mut bash = Command::new("timeout");
        bash.args(["180", "bash", "-euo", "pipefail", "-c", &script]);
        shell::read(
            bash.env("KUBECTL", self.lab.dir().join("bin/kubectl"))
                .env("KUBECONFIG", self.cluster.kubeconfig()),
        )
    }

    fn apply(&self, manifest: &str) -> anyhow::Result<()> {
        self.cluster
            .feed(&["apply", "--namespace", &namespace_of("snapshots"), "--filename=-"], manifest.as_bytes())
    }

    fn claim(&self, name: &str, labels: &str, source: &str) -> anyhow::Result<()> {
        self.apply(&format!(
            "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}, labels: {{{labels}}}}}, spec: \
             {{storageClassName: holdfast, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 10Gi}}}}, {source}}}}}"
        ))
    }

    /// Starts a pod. Its fsGroup differs from the writer's, so a read-only clone fails if the driver walks it.
    fn start(&self, name: &str, claim: &str, log: Option<&str>, script: &str) -> anyhow::Result<()> {
        let group = if log.is_some() { "1000" } else { "2000" };
        let log = log
            .map_or("emptyDir: {}".to_owned(), |log| format!("persistentVolumeClaim: {{claimName: {log}}}"));
        let script = serde_json::to_string(script)?;
        let values = [
            ("NAME", name),
            ("GROUP", group),
            ("IMAGE", self.image),
            ("CLAIM", claim),
            ("LOG", &log),
            ("SCRIPT", &script),
        ];
        let pod = include_str!("snapshots.yaml").to_owned();
        self.apply(&values.iter().fold(pod, |pod, (key, value)| pod.replace(key, value)))
    }

    /// Waits until the writer has written more than `lines`, and returns how many it has written.
    fn written_beyond(&self, lines: u64) -> anyhow::Result<u64> {
        wait::until_some(POD_MAX, "did the writer continue", || {
            let written =
                self.shell(&format!("kubectl exec writer -- {COUNT} /data/lines")).unwrap_or_default();
            Ok(written.trim().parse().ok().filter(|written| *written > lines))
        })
    }

    /// Counts the lines in a claim with a pod of its own, which then runs the script `then`.
    fn count(&self, claim: &str, then: &str) -> anyhow::Result<u64> {
        self.start("reader", claim, None, &format!("{COUNT} /data/lines; {then}"))?;
        let ended = [
            "wait",
            "pod/reader",
            "--namespace",
            &namespace_of("snapshots"),
            "--for=jsonpath={.status.phase}=Succeeded",
        ];
        let waited = self.cluster.wait(POD_MAX, &ended);
        let printed = self.shell("kubectl logs reader").unwrap_or_default();
        waited.with_context(|| format!("the reader of {claim} printed: {printed}"))?;
        self.shell("kubectl delete pod reader")?;
        printed.trim().parse().with_context(|| format!("the reader of {claim} printed: {printed}"))
    }

    fn volume_field(&self, path: &str) -> anyhow::Result<String> {
        let name = "$(kubectl get pvc data --output jsonpath='{.spec.volumeName}')";
        self.shell(&format!(
            "kubectl -n holdfast-system get volumes.holdfast.io {name} --output jsonpath='{path}'"
        ))
    }
}
