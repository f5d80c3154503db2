//! The files of the page. They are part of the program, so that it needs no other files.

use std::path::{Path, PathBuf};

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use super::response::refuse;

/// Embeds files of the folder `web`, by their paths in it.
macro_rules! embedded {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_bytes!(concat!("../web/", $path)))),*]
    };
}

/// All files of the page.
const FILES: &[(&str, &[u8])] = embedded![
    "app.css",
    "app.js",
    "base.css",
    "board.js",
    "captions.js",
    "control.js",
    "drawing.js",
    "files.js",
    "header.js",
    "history.js",
    "replica-logs.js",
    "icon.svg",
    "index.html",
    "keys.js",
    "live.js",
    "minute.js",
    "overview.js",
    "player.js",
    "ring.js",
    "sequence-diagram.js",
    "server.js",
    "shapes.js",
    "sheets.js",
    "stage.js",
    "tables.js",
    "try.js",
    "vendor/lit-html/LICENSE",
    "vendor/lit-html/lit-html.js",
];

/// Returns a file of the page by the path in its address. With `folder`, it is read from there, so that
/// somebody who works on the page sees changes at once.
pub(super) fn file(path: &str, folder: Option<&PathBuf>) -> Response {
    let name = match path.trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    let bytes = match folder {
        Some(folder) => read(folder, name),
        None => FILES.iter().find(|(known, _)| *known == name).map(|(_, bytes)| Bytes::from_static(bytes)),
    };
    match bytes {
        Some(bytes) => ([(header::CONTENT_TYPE, content_type(name))], bytes).into_response(),
        None => refuse(StatusCode::NOT_FOUND, "there is no such page"),
    }
}

/// Reads a file inside of `folder`.
fn read(folder: &Path, name: &str) -> Option<Bytes> {
    let is_plain =
        |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains(['\\', '%', '\0']);
    if !name.split('/').all(is_plain) {
        return None;
    }
    std::fs::read(folder.join(name)).ok().map(Bytes::from)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, extension)| extension) {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the paths of all files below `folder`.
    fn paths(folder: &Path, inside: &str) -> Vec<String> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(folder.join(inside)).unwrap().flatten() {
            let path = format!("{inside}{}", entry.file_name().to_string_lossy());
            if entry.file_type().unwrap().is_dir() {
                found.extend(paths(folder, &format!("{path}/")));
            } else {
                found.push(path);
            }
        }
        found
    }

    #[test]
    fn all_files_of_the_page_are_embedded() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let is_served = |path: &String| !path.ends_with(".d.ts");
        let there: BTreeSet<String> = paths(&folder, "").into_iter().filter(is_served).collect();
        let embedded: BTreeSet<String> = FILES.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(embedded, there, "FILES must list the files of crates/live-console/web");
    }

    #[test]
    fn files_have_their_types() {
        let index = file("/", None);
        assert_eq!(index.status(), StatusCode::OK);
        assert_eq!(index.headers()["content-type"], "text/html; charset=utf-8");
        assert_eq!(file("/nothing.js", None).status(), StatusCode::NOT_FOUND);
    }

    #[test]
    fn nothing_outside_of_the_folder_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().join("web");
        std::fs::create_dir_all(folder.join("vendor")).unwrap();
        std::fs::write(directory.path().join("secret"), "x").unwrap();
        std::fs::write(folder.join("vendor/a.js"), "y").unwrap();
        assert_eq!(file("/vendor/a.js", Some(&folder)).status(), StatusCode::OK);
        for path in ["/../secret", "/vendor/../../secret", "//secret", "/%2e%2e/secret", "/vendor/"] {
            assert_eq!(file(path, Some(&folder)).status(), StatusCode::NOT_FOUND, "{path}");
        }
    }
}
