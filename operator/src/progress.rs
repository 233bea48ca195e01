//! Describes the progress of a job in a status.

use status::admin::JobReport;
use types::ByteSize;

/// For example `40% of 10.0 GiB, about 3 min left`. It is coarse, because each change of a status triggers a reconcile.
pub fn of(job: &JobReport) -> String {
    let percent = (u128::from(job.done_bytes) * 100 / u128::from(job.total_bytes.max(1))).min(100);
    let left =
        job.remaining_seconds.map(|seconds| format!(", about {} min left", seconds.div_ceil(60).max(1)));
    format!("{percent}% of {}{}", ByteSize(job.total_bytes), left.unwrap_or_default())
}

#[cfg(test)]
pub mod tests {
    use status::admin::{JobKind, JobReport, JobState};

    /// A running job.
    pub fn job() -> JobReport {
        JobReport {
            id: 4,
            kind: JobKind::Redundancy,
            target: "a".into(),
            state: JobState::Running,
            done_bytes: 4 << 30,
            total_bytes: 10 << 30,
            remaining_seconds: Some(130),
            message: None,
            history: Vec::new(),
        }
    }

    #[test]
    fn progress_is_rounded() {
        assert_eq!(super::of(&job()), "40% of 10.0 GiB, about 3 min left");
        let empty = JobReport { done_bytes: 0, total_bytes: 0, remaining_seconds: None, ..job() };
        assert!(super::of(&empty).starts_with("0% of 0"));
    }
}
