//! Logging to standard error: human-readable on a terminal, JSON lines otherwise.

mod targets;

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, ensure};
use request_id::RequestId;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// The default filter. openraft's info messages are useful only to its developers. It warns of each failed heartbeat,
/// ten times a second, although replication reports the same failure.
const DEFAULT: &str = "info,openraft=warn,openraft::core::heartbeat=error";

/// Added to every filter. s3s logs valid signatures, and each mistake of a client as an error.
const NEVER: &str = "s3s=off";

/// Starts logging for this process. `HOLDFAST_LOG` chooses what is shown, as `info` or `vfs=debug,info`.
///
/// # Errors
/// The variable is not a valid filter.
pub fn start() -> anyhow::Result<()> {
    let text = std::env::var("HOLDFAST_LOG").unwrap_or_default();
    let filter = directives(&text)
        .and_then(|directives| Ok(EnvFilter::try_new(targets::translate(&directives))?))
        .with_context(|| format!("invalid HOLDFAST_LOG {text:?}"))?;
    let filter = filter.add_directive(NEVER.parse().expect("a valid directive"));
    let is_json = !io::stderr().is_terminal();
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || Stderr { is_json });
    // A second start in one process (tests) keeps the first.
    let _ = if is_json {
        builder.json().flatten_event(true).try_init()
    } else {
        builder.with_target(false).compact().try_init()
    };
    Ok(())
}

/// The directives of a filter. Without a level for all targets, those that it does not name keep their default.
fn directives(filter: &str) -> anyhow::Result<String> {
    let (mut all, mut has_default) = (Vec::new(), false);
    for directive in filter.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        // A module or a span alone selects all levels. A single word would too, but is more likely a misspelled level.
        if directive.ends_with(']') || (directive.contains("::") && !directive.contains('=')) {
            all.push(directive.to_owned());
            continue;
        }
        let (target, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
        let level = if level.eq_ignore_ascii_case("warning") { "warn" } else { level };
        ensure!(
            level.parse::<LevelFilter>().is_ok(),
            "{level:?} is not a log level; use off, error, warn, info, debug or trace, or TARGET=LEVEL as in vfs=debug"
        );
        has_default |= target.is_empty();
        all.push(format!("{target}{level}"));
    }
    if !has_default {
        all.insert(0, DEFAULT.to_owned());
    }
    Ok(all.join(","))
}

/// Standard error. Adds the current request ID to each event, which the subscriber writes as one line in one call.
struct Stderr {
    is_json: bool,
}

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let with_id = RequestId::current().and_then(|id| with_request_id(line, id, self.is_json));
        let event = with_id.as_ref().map_or(line, String::as_bytes);
        io::stderr().write_all(with_exact_forms(event).as_ref().map_or(event, String::as_bytes))?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Adds the exact forms to a JSON line that may contain an integer of 2^53 or more, which has at least 16 digits.
fn with_exact_forms(line: &[u8]) -> Option<String> {
    line.split(|byte| !byte.is_ascii_digit()).find(|digits| digits.len() >= 16)?;
    Some(admin_api::exact::add(str::from_utf8(line).ok()?).into_owned())
}

/// Appends the field `request_id` to a line. `None` if the event has that field already.
fn with_request_id(line: &[u8], id: RequestId, is_json: bool) -> Option<String> {
    let line = str::from_utf8(line).ok()?;
    match is_json {
        true if line.contains(r#""request_id":"#) => None,
        true => Some(format!("{},\"request_id\":\"{id}\"}}\n", line.strip_suffix("}\n")?)),
        false if line.contains("request_id") => None,
        false => Some(format!("{} request_id={id}\n", line.strip_suffix('\n')?)),
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use request_id::RequestId;

    use super::{DEFAULT, directives, with_exact_forms, with_request_id};

    #[test]
    fn no_filter_silences_the_log_by_accident() {
        for (filter, expected) in [
            ("warning", "warn".to_owned()),
            ("info, vfs=WARNING,nfs::v4", "info,vfs=warn,nfs::v4".to_owned()),
            ("", DEFAULT.to_owned()),
            ("vfs=debug", format!("{DEFAULT},vfs=debug")),
        ] {
            assert_eq!(directives(filter).expect(filter), expected);
        }
        for filter in ["verbose", "info,vfs=loud"] {
            assert!(directives(filter).expect_err(filter).to_string().contains("debug or trace"));
        }
    }

    #[test]
    fn a_large_number_in_an_event_gets_its_exact_form() {
        let line = with_exact_forms(b"{\"a\":9007199254740993}\n");
        assert_eq!(line.as_deref(), Some("{\"a\":9007199254740993,\"a_exact\":\"9007199254740993\"}\n"));
    }

    #[test]
    fn an_event_gets_the_request_id_once() {
        let id = RequestId(NonZeroU64::MIN);
        for (line, is_json, expected) in [
            ("{\"message\":\"x\"}\n", true, "{\"message\":\"x\",\"request_id\":\"0000000000000001\"}\n"),
            ("WARN x\n", false, "WARN x request_id=0000000000000001\n"),
        ] {
            assert_eq!(with_request_id(line.as_bytes(), id, is_json).as_deref(), Some(expected));
            assert_eq!(with_request_id(expected.as_bytes(), id, is_json), None);
        }
    }
}
