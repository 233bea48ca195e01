//! Keeps released `HOLDFAST_LOG` filters working after crates and modules are renamed.

/// The crates of release 0.2 that have moved, and the moved modules that log, each with its present name.
const MOVED: &[(&str, &str)] = &[
    ("bucket::gateway", "bucket::mover"),
    ("bucket::keeper", "bucket::sync"),
    ("cli::restore", "recovery::restore"),
    ("cli", "plugin"),
    ("metadata::served", "metadata::rpc_service"),
    ("nfs3", "nfs::v3"),
    ("nfs4", "nfs::v4"),
    ("placement::fill", "placement::backfill"),
    ("placement::providing", "placement::provisioner"),
    ("replication", "one_way"),
    ("two_way_merge", "two_way::algorithm"),
    ("web_console", "admin_api::console"),
    ("xdr", "onc_rpc::xdr"),
];

/// Repeats each directive that names a former target, with the present name of that target.
///
/// The original directive stays: a target is a prefix, so it may also select code that has not moved.
pub(super) fn translate(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        directives.push(directive.to_owned());
        directives.extend(MOVED.iter().find_map(|(old, new)| {
            let rest = directive.trim().strip_prefix(old)?;
            (rest.is_empty() || rest.starts_with([':', '=', '['])).then(|| format!("{new}{rest}"))
        }));
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::translate;

    #[test]
    fn former_targets_select_the_same_code() {
        for (filter, expected) in [
            ("nfs4=debug", "nfs4=debug,nfs::v4=debug"),
            ("nfs4", "nfs4,nfs::v4"),
            ("replication::send=trace,info", "replication::send=trace,one_way::send=trace,info"),
            ("bucket::keeper::points=off", "bucket::keeper::points=off,bucket::sync::points=off"),
        ] {
            assert_eq!(translate(filter), expected);
        }
    }

    #[test]
    fn other_filters_are_unchanged() {
        for filter in
            ["", "info,openraft=warn", "nfs4_state=debug", "operator::replication=debug", "bucket=debug"]
        {
            assert_eq!(translate(filter), filter);
        }
    }
}
