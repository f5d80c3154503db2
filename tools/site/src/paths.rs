//! Relative links, and the address that each file of the repository has on the site.
//!
//! A path starts at the root of the repository, and an address at the root of the site. Both use `/`.

/// The start page.
pub(crate) const START: &str = "tools/site/start.md";
/// The index page of the manual.
pub(crate) const MANUAL: &str = "docs/README.md";
/// The laboratory's page.
pub(crate) const LABORATORY: &str = "tools/lab/web/index.html";
/// The page of Play.
pub(crate) const PLAY: &str = "tools/lab/web/play.html";
/// The page on which learners solve the exercises.
pub(crate) const EDITOR: &str = "tools/exercise/web/index.html";
/// The page that explains the exercises.
pub(crate) const EXERCISES: &str = "docs/guide/exercises/README.md";
/// The page that explains how to build the static site.
pub(crate) const PUBLISHING: &str = "docs/contributing/publish-site.md";

/// Returns the address of a file or folder. `docs` is the root of the site, and the rest is in `repository`.
pub(crate) fn address(path: &str) -> String {
    match path {
        START => return "index.html".to_owned(),
        MANUAL => return "manual.html".to_owned(),
        EDITOR => return "exercises/index.html".to_owned(),
        _ => {}
    }
    let moved = path.strip_prefix("docs/").map_or_else(|| format!("repository/{path}"), str::to_owned);
    // Some hosts don't serve names that begin with a dot.
    let moved = moved.replace("/.", "/dot-");
    if let Some(folder) = moved.strip_suffix("/README.md") {
        format!("{folder}/index.html")
    } else if is_picture(path) {
        moved
    } else {
        format!("{}.html", moved.strip_suffix(".md").unwrap_or(&moved))
    }
}

/// Returns the address in the laboratory, if the file is one of its pages, a golden script, a lesson or a puzzle.
pub(crate) fn in_laboratory(path: &str) -> Option<String> {
    if path == LABORATORY {
        return Some("lab/".to_owned());
    }
    if path == PLAY {
        return Some("lab/play.html".to_owned());
    }
    if let Some(script) = path.strip_prefix("tests/golden/") {
        let (world, _) = script.split_once('/')?;
        return ["consensus", "shard", "replication"]
            .contains(&world)
            .then(|| format!("lab/#script={script}"));
    }
    let page = path.strip_prefix("docs/guide/")?.strip_suffix(".md")?;
    match page.split_once('/')? {
        (_, "README") => None,
        ("lessons", name) => Some(format!("lab/#lesson={name}")),
        ("puzzles", _) => Some(format!("lab/#lesson={page}")),
        _ => None,
    }
}

/// Returns the name of the exercise, if the file is its statement.
pub(crate) fn exercise(path: &str) -> Option<&str> {
    path.strip_prefix("docs/guide/exercises/")?.strip_suffix(".md").filter(|_| path != EXERCISES)
}

pub(crate) fn is_picture(path: &str) -> bool {
    path.ends_with(".svg") || path.ends_with(".png")
}

/// Whether a link names a scheme or a host.
pub(crate) fn is_external(link: &str) -> bool {
    link.starts_with("//") || link.split(['/', '#', '?']).next().is_some_and(|first| first.contains(':'))
}

/// Splits a link before its `#`.
pub(crate) fn split_fragment(link: &str) -> (&str, &str) {
    link.split_at(link.find('#').unwrap_or(link.len()))
}

/// Returns where a link in the file `from` leads, or `None` if it isn't relative or leaves the root.
pub(crate) fn resolve(from: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(from.to_owned());
    }
    if link.starts_with('/') || is_external(link) {
        return None;
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// Returns the link from the page at `address` to the root of the site: nothing, `../`, `../../` and so on.
pub(crate) fn to_root(address: &str) -> String {
    "../".repeat(address.matches('/').count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_file_has_an_address() {
        for (path, expected) in [
            ("docs/guide/05-one-decision.md", "guide/05-one-decision.html"),
            ("docs/guide/README.md", "guide/index.html"),
            ("docs/guide/pictures/lease.svg", "guide/pictures/lease.svg"),
            ("README.md", "repository/index.html"),
            ("crates/paxos/src/io.rs", "repository/crates/paxos/src/io.rs.html"),
            (".ci/run", "repository/dot-ci/run.html"),
        ] {
            assert_eq!(address(path), expected);
        }
    }

    #[test]
    fn scripts_lessons_and_puzzles_are_in_the_laboratory() {
        assert_eq!(in_laboratory("tests/golden/shard/01_a").unwrap(), "lab/#script=shard/01_a");
        assert_eq!(in_laboratory("tests/golden/views/01_a"), None);
        assert_eq!(in_laboratory("docs/guide/lessons/05-a.md").unwrap(), "lab/#lesson=05-a");
        assert_eq!(in_laboratory("docs/guide/puzzles/b.md").unwrap(), "lab/#lesson=puzzles/b");
        assert_eq!(in_laboratory("docs/guide/lessons/README.md"), None);
        assert_eq!(in_laboratory("docs/guide/interview.md"), None);
    }

    #[test]
    fn only_relative_links_inside_the_root_resolve() {
        assert_eq!(resolve("a/b/c.md", "../d/./e.md").unwrap(), "a/d/e.md");
        assert_eq!(resolve("a/b.md", "").unwrap(), "a/b.md");
        for link in ["../../x", "/x", "//example.org", "https://example.org/x", "mailto:x"] {
            assert_eq!(resolve("a/b.md", link), None, "{link}");
        }
    }
}
