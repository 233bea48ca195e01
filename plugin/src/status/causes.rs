//! The causes with which `holdfast status` begins. They replace the problems of the status document that they explain.

use std::time::Duration;

use status::Report;
use status::admin::FileFault;
use status::finding::Finding;
use status::problem::{self, Code};

use crate::doctor::{diagnose, paragraphs};
use crate::server::Server;

/// If the facts take longer, the status shows its problems as they are.
const PATIENCE: Duration = Duration::from_secs(5);

/// The findings of `holdfast doctor`.
#[derive(Default)]
pub(super) struct Causes {
    /// Those that stand for others.
    causes: Vec<Finding>,
    others: Vec<Finding>,
}

/// Runs the checks, if the report shows that something has happened.
pub(super) async fn gather(server: &Server, report: &Report) -> Causes {
    if !::doctor::shows_cause(report) {
        return Causes::default();
    }
    let diagnosis = tokio::time::timeout(PATIENCE, diagnose(server)).await;
    Causes::of(diagnosis.map(|diagnosis| diagnosis.causes).unwrap_or_default())
}

impl Causes {
    fn of(findings: Vec<Finding>) -> Causes {
        let (others, causes) = findings.into_iter().partition(|finding| finding.symptoms.is_empty());
        Causes { causes, others }
    }

    pub(super) fn text(&self) -> String {
        if self.causes.is_empty() { String::new() } else { format!("\n{}", paragraphs(&self.causes)) }
    }

    /// Whether the causes stand for all that the checks have found of this kind.
    fn explain(&self, code: Code) -> bool {
        let is_same = |other: Code| kind(other) == kind(code);
        self.causes.iter().flat_map(|one| &one.symptoms).any(|symptom| is_same(symptom.code))
            && !self.others.iter().any(|finding| is_same(finding.code))
    }

    /// The report without what [`Causes::text`] says.
    pub(super) fn unexplained(&self, report: &Report) -> Report {
        let mut rest = report.clone();
        rest.problems.retain(|problem| !self.explain(problem.code));
        // Release 0.2 reports only `why`.
        if !report.problems.is_empty() {
            rest.why = problem::why(&rest.problems);
        }
        if let Some(all) = rest.data.readability.as_mut().filter(|_| self.explain(Code::DataUnreadable)) {
            all.volumes.retain(|volume| volume.fault != FileFault::Unavailable);
        }
        rest
    }
}

/// The status may have several problems where a check reports one.
fn kind(code: Code) -> Code {
    match code {
        Code::DataAtRisk => Code::DataUnavailable,
        Code::PartitionDegraded => Code::ReplicaAway,
        code => code,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use serde_json::json;
    use status::problem::Problem;

    use super::{Causes, Code, Finding, Report};

    fn finding(code: Code, symptoms: &[Code]) -> Finding {
        let symptoms = Vec::from_iter(symptoms.iter().map(|code| json!({"check": "", "code": code})));
        let finding = json!({
            "check": "", "code": code, "severity": "warning", "summary": "", "cause": "", "advice": "", "command": "",
            "claims": [], "symptoms": symptoms,
        });
        serde_json::from_value(finding).expect("a finding")
    }

    #[test]
    fn only_the_problems_that_a_cause_explains_are_left_out() {
        let codes = [Code::DataAtRisk, Code::DataUnavailable, Code::ReplicaAway, Code::CaRotating];
        let report = Report::of_process(uuid::Uuid::nil(), 1, Instant::now())
            .with_problems(codes.map(|code| Problem::new(code, code.name())));
        let why = |findings| Causes::of(findings).unexplained(&report).why;
        let node = finding(Code::NodeSilent, &[Code::DataUnavailable, Code::ReplicaAway]);
        assert_eq!(why(Vec::new()), report.why);
        assert_eq!(why(vec![node.clone()]).as_deref(), Some("ca-rotating"));
        let with_another_replica = why(vec![node, finding(Code::ReplicaAway, &[])]);
        assert_eq!(with_another_replica.as_deref(), Some("replica-away; ca-rotating"));
    }
}
