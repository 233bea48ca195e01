//! The files of the console, embedded in the binary.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Response, StatusCode};

use crate::console::response::answer;

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../assets/", $name)))),*]
    };
}

/// The name and the content of each file in `assets/`.
static FILES: &[(&str, &str)] = embed![
    "actions.js",
    "api.js",
    "chart.js",
    "cluster.js",
    "dom.js",
    "fields.js",
    "format.js",
    "forms/backups.js",
    "forms/claims.js",
    "forms/inputs.js",
    "forms/options.js",
    "forms/quotas.js",
    "forms/snapshots.js",
    "forms/volumes.js",
    "icons.js",
    "index.html",
    "layout.css",
    "logo.svg",
    "main.js",
    "pages/backups.js",
    "pages/claim.js",
    "pages/claims.js",
    "pages/cluster.js",
    "pages/gateways.js",
    "pages/jobs.js",
    "pages/limits.js",
    "pages/nodes.js",
    "pages/overview.js",
    "pages/sessions.js",
    "pages/sign-in.js",
    "pages/sites.js",
    "pages/snapshots.js",
    "pages/trash.js",
    "pages/volume-backups.js",
    "parse.js",
    "shell.js",
    "store.js",
    "table.js",
    "theme.css",
    "widgets.css",
    "widgets.js",
];

/// The response to a `GET` of `path`, if that is a file of the console. The files contain no data and need no token.
pub fn asset(path: &str) -> Option<Response<Full<Bytes>>> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "css" => "text/css; charset=utf-8",
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    Some(answer(StatusCode::OK, content_type, *content))
}

#[cfg(test)]
mod tests {
    use super::{FILES, asset};

    #[test]
    fn every_file_is_served_and_nothing_else() {
        for dir in ["/", "/forms/", "/pages/"] {
            let entries =
                std::fs::read_dir(format!("{}/assets{dir}", env!("CARGO_MANIFEST_DIR"))).expect("listed");
            for entry in entries.map(|entry| entry.expect("an entry")) {
                let path = format!("{dir}{}", entry.file_name().display());
                assert_eq!(asset(&path).is_some(), entry.path().is_file(), "{path}");
            }
        }
        for path in ["", "main.js", "/../Cargo.toml", "/api/v1/claims"] {
            assert!(asset(path).is_none(), "{path}");
        }
    }

    #[test]
    fn the_files_are_smaller_than_180_kib() {
        let bytes: usize = FILES.iter().map(|(_, content)| content.len()).sum();
        assert!(bytes < 180 << 10, "{bytes} bytes");
    }
}
