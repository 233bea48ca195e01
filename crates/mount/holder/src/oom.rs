//! OOM scores that make the kernel kill the engine, which can be restarted, instead of the holder.

use std::fs;
use std::io;

/// The engine's `oom_score_adj`, which makes it a preferred victim; see proc_pid_oom_score_adj(5).
const ENGINE: i32 = 500;

/// The `oom_score_adj` values that the holder tries, lowest first. Lowering the score needs a privilege that it may
/// lack.
const HOLDER: [i32; 4] = [-1000, -900, -500, 0];

/// Lowers the OOM score of this process as far as permitted, and returns the resulting value.
pub(crate) fn spare_this_process() -> Option<i32> {
    let now: i32 = fs::read_to_string("/proc/self/oom_score_adj").ok()?.trim().parse().ok()?;
    let lower = HOLDER.into_iter().filter(|value| *value < now);
    lower.map(|value| write("self", value).map(|()| value)).find_map(Result::ok).or(Some(now))
}

/// Raises an engine's OOM score, so that the OOM killer picks it early.
pub(crate) fn offer_engine(pid: u32) -> io::Result<()> {
    write(&pid.to_string(), ENGINE)
}

/// Whether an OOM kill in this cgroup kills all its processes (`memory.oom.group`), as in containers that kubelet
/// starts.
pub(crate) fn is_ended_with_others() -> bool {
    let of = |groups: String| {
        let path = groups.lines().find_map(|line| line.strip_prefix("0::"))?.to_string();
        fs::read_to_string(format!("/sys/fs/cgroup{path}/memory.oom.group")).ok()
    };
    let told = fs::read_to_string("/proc/self/cgroup").ok().and_then(of);
    told.is_some_and(|group| group.trim() == "1")
}

fn write(process: &str, value: i32) -> io::Result<()> {
    fs::write(format!("/proc/{process}/oom_score_adj"), value.to_string())
}
