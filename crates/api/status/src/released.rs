//! The frozen phrases of releases 0.1 and 0.2. **Do not reword anything in this file.**
//!
//! Those releases have no problem codes, and recognize a few problems by their wording. During a rolling upgrade they meet
//! this release in both directions:
//!
//! - They read our text. [`text`] and its siblings make sure that it contains the phrases, however a message is worded.
//! - We read their documents, and ours after they have passed through them, which drops the codes. The other functions
//!   recover the codes from the phrases, and only if the document has none.
//!
//! This is the only module that may look inside a message of Holdfast; `cargo xtask verify` enforces that.

use crate::CertificateReport;
use crate::problem::{CAUSE, Code, MANUAL, Problem, RENEWAL};
use crate::snapshot::SnapshotSummary;

/// In `why` of the leader's status, around a node's name. Read by the operator and by `doctor`.
const DISK_OF: &str = "a disk of ";
const NOT_TAKEN: &str = " is not taken: ";

/// In a certificate's warnings: the start of one about the CA, and the advice to renew by hand. Read by `doctor`.
const CA: &str = "the CA certificate";
const CERT_CREATE: &str = "holdfast cert create";

/// In `failing_schedules`, after the volume's name. Read by `doctor`.
const AFTER_VOLUME: &str = ": ";

/// In the errors of the CSI driver. Read by the operator and by `doctor`.
const POD_MOUNT: &str = "this pod's mount of the volume";
const FUSE: &str = "/dev/fuse";
const KUBELET_DIR: [&str; 2] = ["--kubelet-dir", "kubelet's directory"];

/// The whole text of two replies to a request to remove metadata replicas. The replica that asked retries after them.
/// That protocol has no field for a code, so replicas of this release exchange these texts too.
const LEADS: &str = "the replica is the leader and must transfer leadership first";
const NO_QUORUM: &str =
    "the remaining replicas would have no quorum; start or replace those that do not respond";

/// The text of a problem for a status document. For most codes, it is the message.
pub fn text(problem: &Problem) -> String {
    let (message, subject) = (&problem.message, problem.subject.as_deref().unwrap_or_default());
    match problem.code {
        Code::DiskRefused => format!("{DISK_OF}{subject}{NOT_TAKEN}{}", problem.cause()),
        Code::SnapshotScheduleFailing => format!("{subject}{AFTER_VOLUME}{}", problem.cause()),
        Code::CaExpiring if !message.starts_with(CA) => format!("{CA} needs attention: {message}"),
        _ if problem.field(RENEWAL) == Some(MANUAL) && !message.contains(CERT_CREATE) => {
            format!("{message}; see `{CERT_CREATE}`")
        }
        _ => message.clone(),
    }
}

/// The text of a problem for an error of the CSI driver.
pub(crate) fn event_text(Problem { code, message, .. }: &Problem) -> String {
    let has = |phrase: &str| message.contains(phrase);
    match code {
        Code::MountLost if !has(POD_MOUNT) => format!("{POD_MOUNT} is affected: {message}"),
        Code::NoFuse if !has(FUSE) => format!("{message}; check {FUSE}"),
        Code::KubeletDir if !KUBELET_DIR.into_iter().any(has) => {
            format!("{message}; check {}", KUBELET_DIR[0])
        }
        _ => message.clone(),
    }
}

/// The text of a metadata replica's refusal to change the members.
pub fn membership_text(problem: Problem) -> String {
    match problem.code {
        Code::ReplicaLeads => LEADS.to_owned(),
        Code::NoQuorum => NO_QUORUM.to_owned(),
        _ => problem.message,
    }
}

/// The refused disks in a status document, given its fields `problems` and `why`.
pub fn refused_disks(problems: &[Problem], why: Option<&str>) -> Vec<Problem> {
    if !problems.is_empty() {
        return problems.iter().filter(|problem| problem.code == Code::DiskRefused).cloned().collect();
    }
    let parse = |part: &str| {
        let part = part.trim_end_matches("; ");
        let (node, cause) = part.split_once(NOT_TAKEN)?;
        Some(Problem::new(Code::DiskRefused, format!("{DISK_OF}{part}")).about(node).with(CAUSE, cause))
    };
    why.into_iter().flat_map(|why| why.split(DISK_OF)).filter_map(parse).collect()
}

/// The problems of a certificate. The phrases cannot tell one problem of the process's own certificate from another.
pub fn certificate_problems(certificate: &CertificateReport) -> Vec<Problem> {
    let parse = |warning: &String| match (warning.starts_with(CA), warning.contains(CERT_CREATE)) {
        (true, _) => Problem::new(Code::CaExpiring, warning),
        (false, true) => Problem::new(Code::Unknown, warning).with(RENEWAL, MANUAL),
        (false, false) => Problem::new(Code::Unknown, warning),
    };
    match certificate.problems.is_empty() {
        true => certificate.warnings.iter().map(parse).collect(),
        false => certificate.problems.clone(),
    }
}

/// The problems of the snapshot schedules.
pub fn schedule_problems(summary: &SnapshotSummary) -> Vec<Problem> {
    let parse = |line: &String| {
        let problem = Problem::new(Code::SnapshotScheduleFailing, line);
        match line.split_once(AFTER_VOLUME) {
            Some((volume, cause)) => problem.about(volume).with(CAUSE, cause),
            None => problem,
        }
    };
    match summary.problems.is_empty() {
        true => summary.failing_schedules.iter().map(parse).collect(),
        false => summary.problems.clone(),
    }
}

/// The code of a CSI driver's error that has no tag.
pub(crate) fn code_of_event(text: &str) -> Code {
    if text.contains(POD_MOUNT) {
        Code::MountLost
    } else if text.contains(FUSE) {
        Code::NoFuse
    } else if KUBELET_DIR.iter().any(|phrase| text.contains(phrase)) {
        Code::KubeletDir
    } else {
        Code::Unknown
    }
}

/// The problem in a metadata replica's refusal to change the members.
pub fn membership_problem(reply: String) -> Problem {
    let code = match reply.as_str() {
        LEADS => Code::ReplicaLeads,
        NO_QUORUM => Code::NoQuorum,
        _ => Code::Refused,
    };
    Problem::new(code, reply)
}

/// The literals in these tests are what the released programs send and look for.
#[cfg(test)]
mod tests {
    use super::{
        certificate_problems, membership_problem, membership_text, refused_disks, schedule_problems, text,
    };
    use crate::CertificateReport;
    use crate::problem::{self, CAUSE, Code, MANUAL, Problem, RENEWAL, code_in};
    use crate::snapshot::SnapshotSummary;

    fn reworded(code: Code) -> Problem {
        Problem::new(code, "any words")
    }

    #[test]
    fn released_peers_find_their_phrases_in_any_wording() {
        let of_n1 = |code| text(&reworded(code).about("n1").with(CAUSE, "why"));
        assert_eq!(of_n1(Code::DiskRefused), "a disk of n1 is not taken: why");
        assert_eq!(of_n1(Code::SnapshotScheduleFailing), "n1: why");
        assert_eq!(
            membership_text(reworded(Code::ReplicaLeads)),
            "the replica is the leader and must transfer leadership first"
        );
        assert_eq!(
            membership_text(reworded(Code::NoQuorum)),
            "the remaining replicas would have no quorum; start or replace those that do not respond"
        );
        assert!(text(&reworded(Code::CaExpiring)).starts_with("the CA certificate"));
        let manual = reworded(Code::CertificateExpiring).with(RENEWAL, MANUAL);
        assert!(text(&manual).contains("holdfast cert create"));
        assert_eq!(text(&reworded(Code::CertificateExpiring)), "any words");
        for (code, phrase) in [
            (Code::MountLost, "this pod's mount of the volume"),
            (Code::NoFuse, "/dev/fuse"),
            (Code::KubeletDir, "--kubelet-dir"),
        ] {
            assert!(reworded(code).tagged().contains(phrase), "{code:?}");
            assert_eq!(Problem::new(code, phrase).tagged().matches(phrase).count(), 1, "{code:?}");
            assert_eq!(text(&reworded(code)), "any words", "only events need the phrase");
        }
    }

    #[test]
    fn the_messages_of_released_peers_get_their_codes() {
        let why = "data is at risk; a disk of a is not taken: /dev/x: used; a disk of b is not taken: small";
        let disks = refused_disks(&[], Some(why));
        let disks: Vec<_> = disks.iter().map(|disk| (disk.subject.as_deref(), disk.cause())).collect();
        assert_eq!(disks, [(Some("a"), "/dev/x: used"), (Some("b"), "small")]);

        let warnings = ["the CA certificate in /c expires", "use `holdfast cert create DIR`", "other"];
        let certificate =
            CertificateReport { warnings: warnings.map(String::from).into(), ..Default::default() };
        let problems = certificate_problems(&certificate);
        let problems: Vec<_> = problems.iter().map(|one| (one.code, one.field(RENEWAL))).collect();
        assert_eq!(
            problems,
            [(Code::CaExpiring, None), (Code::Unknown, Some(MANUAL)), (Code::Unknown, None)]
        );

        let summary = SnapshotSummary { failing_schedules: vec!["db: full: x".into()], ..Default::default() };
        assert_eq!(schedule_problems(&summary)[0].subject.as_deref(), Some("db"));

        for (event, code) in [
            ("rpc error: this pod's mount of the volume is lost", Code::MountLost),
            ("cannot open /dev/fuse", Code::NoFuse),
            ("pass it to the driver as --kubelet-dir", Code::KubeletDir),
            ("open kubelet's directory /k", Code::KubeletDir),
            ("no engine", Code::Unknown),
        ] {
            assert_eq!(code_in(event), code, "{event}");
        }
        for code in [Code::ReplicaLeads, Code::NoQuorum, Code::Refused] {
            assert_eq!(membership_problem(membership_text(reworded(code))).code, code);
        }
    }

    #[test]
    fn a_document_with_codes_is_not_searched_for_phrases() {
        let problems = [Problem::new(Code::BucketBehind, "a disk of a is not taken: says the bucket")];
        assert_eq!(refused_disks(&problems, problem::why(&problems).as_deref()), []);
        let certificate = CertificateReport {
            warnings: vec!["the CA certificate".into()],
            problems: vec![reworded(Code::CertificateForeign)],
            ..Default::default()
        };
        assert_eq!(certificate_problems(&certificate), certificate.problems);
    }
}
