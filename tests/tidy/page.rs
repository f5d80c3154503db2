//! Checks the files of all pages for a browser: their first comment, and that they create no HTML from text.

use super::{Tree, assert_none, the_tree};

/// The folders with files for a browser.
const PAGES: &[&str] = &[
    "crates/live-console/web/",
    "tools/lab/web/",
    "tools/lab/server/",
    "tools/lab/wasm/",
    "tools/site/",
    "tools/exercise/web/",
];
/// The kinds of files that a browser loads.
const ENDINGS: &[&str] = &[".js", ".css", ".html", ".svg"];
/// Libraries. They are unchanged, so these rules don't apply to them.
const VENDORED: &str = "crates/live-console/web/vendor/";
/// What would turn the text of a key or value into HTML or code, or what the page's security policy forbids.
const FORBIDDEN: &[&str] = &[
    "innerHTML",
    "outerHTML",
    "insertAdjacentHTML",
    "unsafeHTML",
    "unsafeSVG",
    "eval(",
    "Function(",
    "style=",
];

fn violations(tree: &Tree) -> Vec<String> {
    PAGES.iter().flat_map(|page| violations_in(tree, page)).collect()
}

fn violations_in(tree: &Tree, page: &str) -> Vec<String> {
    let is_loaded = |path: &str| ENDINGS.iter().any(|end| path.ends_with(end)) && !path.ends_with(".test.js");
    let files = tree.files.iter().filter(|(path, _)| path.starts_with(page) && is_loaded(path));
    let mut found = Vec::new();
    for (path, text) in files.filter(|(path, _)| !path.starts_with(VENDORED)) {
        let is_code = path.ends_with(".js") || path.ends_with(".css");
        if is_code && !text.starts_with("// ") && !text.starts_with("/* ") {
            found.push(format!("{path} doesn't begin with a comment that states its job"));
        }
        let words = FORBIDDEN.iter().filter(|word| text.contains(*word));
        found.extend(words.map(|word| format!("{path} contains {word}")));
    }
    found
}

#[test]
fn the_pages_create_no_html_from_text() {
    let tree = the_tree();
    assert!(PAGES.iter().all(|page| tree.has(page)));
    assert_none(&violations(&tree));
}

#[test]
fn a_violation_in_the_page_is_noticed() {
    let found = |path, text: &str| violations(&Tree::of(&[(path, &format!("// Job.\n{text}"))])).len();
    assert_eq!(violations(&Tree::of(&[("tools/lab/web/a.js", "run();")])).len(), 1);
    assert_eq!(found("tools/lab/wasm/a.js", "node.innerHTML = key;"), 1);
    assert_eq!(found("crates/live-console/web/a.js", "node.textContent = key;"), 0);
    assert_eq!(found("crates/live-console/web/a.js", "node.innerHTML = eval(key);"), 2);
    assert_eq!(found("crates/live-console/web/vendor/a.js", "node.innerHTML = key;"), 0);
}
