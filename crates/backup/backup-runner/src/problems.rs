//! The problem codes of errors. Only [`Code::Unavailable`] may pass without anybody's help.

use backup::ErrorKind;
use backup_format::Error;
use status::problem::{Code, Problem};

pub(crate) fn of_backup(error: backup::Error) -> Problem {
    let code = match error.kind {
        ErrorKind::Unavailable | ErrorKind::Fenced => Code::Unavailable,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::Refused => Code::Refused,
        ErrorKind::NoSpace | ErrorKind::TargetFull => Code::Full,
        ErrorKind::Damaged => Code::VolumeBackupAtRisk,
    };
    Problem::new(code, error.message)
}

pub(crate) fn of_format(error: Error) -> Problem {
    match error {
        Error::Invalid(message) => Problem::new(Code::Invalid, message),
        Error::NotFound(_) | Error::NoBackups { .. } => Problem::new(Code::NotFound, error.to_string()),
        error if error.is_damage() => Problem::new(Code::VolumeBackupAtRisk, error.to_string()),
        error => of_backup(error.into()),
    }
}

/// The result of a task that has yielded. A leader of release 0.3 never asks for that.
pub(crate) fn yielded() -> Problem {
    Problem::new(Code::Unavailable, "it has given its slot to another task")
}

/// Says which target a problem is about.
pub(crate) fn in_target(name: &str, problem: Problem) -> Problem {
    Problem::new(problem.code, format!("target {name}: {problem}")).about(name)
}
