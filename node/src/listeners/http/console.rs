//! The console: the files of `node/console`, which are part of the program.
//!
//! Invariants:
//!
//! - They hold no data, so everyone may have them. The page gets its data from `/v1/`, as any client.
//! - The page runs only these scripts, talks only to its own origin, cannot turn text into markup,
//!   and cannot be framed.

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use xxhash_rust::xxh3::xxh3_64;

use super::connections::Connection;

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../../console/", $name)))),*]
    };
}

/// By name.
const FILES: &[(&str, &str)] = files![
    "address.js",
    "api.js",
    "bytes.js",
    "catalog.js",
    "chart.js",
    "diff.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "json.js",
    "login.js",
    "main.js",
    "search.js",
    "style.css",
    "types.js",
    "views/changes.js",
    "views/cluster.js",
    "views/contract.js",
    "views/dead.js",
    "views/erasures.js",
    "views/events.js",
    "views/find.js",
    "views/group.js",
    "views/groups.js",
    "views/hot.js",
    "views/indexes.js",
    "views/jobs.js",
    "views/key.js",
    "views/keyspace.js",
    "views/keyspaces.js",
    "views/queue-rates.js",
    "views/queue.js",
    "views/queues.js",
    "views/records.js",
    "views/ring.js",
    "views/settings.js",
    "views/transaction.js",
    "views/versions.js",
    "widgets.js",
];

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const PROTECTION: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    // Browsers ask again each time, so they never mix the files of two releases.
    (header::CACHE_CONTROL, "no-cache"),
];

pub(super) fn routes() -> Router {
    // Relative, so that it works below the path of a proxy too.
    let routes = Router::new()
        .route("/console", get(async || Redirect::permanent("console/")))
        .route("/", get(async || Redirect::temporary("console/")));
    FILES.iter().fold(routes, |routes, &(name, text)| {
        let path = format!("/console/{}", name.trim_end_matches("index.html"));
        let serve = async move |Extension(connection): Extension<Connection>, asked: HeaderMap| {
            file(name, text, &connection, &asked)
        };
        routes.route(&path, get(serve))
    })
}

fn file(name: &str, text: &'static str, connection: &Connection, asked: &HeaderMap) -> Response {
    // Nobody shall be asked for a password there.
    if connection.lacks_tls {
        let text = "the console is served only with TLS (http.tls): use https://\n";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let tag = format!("\"{:016x}\"", xxh3_64(text.as_bytes()));
    let is_known = asked.get(header::IF_NONE_MATCH).is_some_and(|known| *known == *tag);
    let tag = [(header::ETAG, tag)];
    if is_known {
        return (StatusCode::NOT_MODIFIED, PROTECTION, tag).into_response();
    }
    (PROTECTION, tag, [(header::CONTENT_TYPE, content_type)], text).into_response()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_file_of_the_folder_is_served() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
        let (mut folders, mut found) = (vec![root.clone()], Vec::new());
        while let Some(folder) = folders.pop() {
            for path in folder.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    folders.push(path);
                } else {
                    found.push(path.strip_prefix(&root).unwrap().display().to_string());
                }
            }
        }
        found.sort();
        assert_eq!(found, FILES.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    }
}
