//! Checks a finished site: every link and anchor exists, no link depends on the base path, and no page loads a
//! file from another host.

use std::collections::{BTreeMap, BTreeSet};

use crate::folder::Files;
use crate::paths;

/// Describes each broken link in the pages.
#[must_use]
pub fn broken(files: &Files) -> Vec<String> {
    let pages = files.iter().filter(|(address, _)| address.ends_with(".html"));
    let pages: BTreeMap<&str, Vec<Attribute>> = pages
        .map(|(address, html)| (address.as_str(), attributes(str::from_utf8(html).unwrap_or_default())))
        .collect();
    let mut anchors = BTreeSet::new();
    for (address, attributes) in &pages {
        anchors.extend(attributes.iter().filter(|found| found.name == "id").map(|id| (*address, id.value)));
    }
    let mut faults = Vec::new();
    for (address, attributes) in &pages {
        for link in attributes.iter().filter(|found| found.name != "id") {
            if let Err(fault) = check(files, &anchors, address, link) {
                faults.push(format!("{address}: {} {fault}", link.value));
            }
        }
    }
    faults
}

/// An `id`, `href` or `src` of an element.
struct Attribute<'a> {
    element: &'a str,
    name: &'static str,
    value: &'a str,
}

/// Finds the attributes in generated HTML, whose text has no `<` and whose values are in double quotes.
fn attributes(html: &str) -> Vec<Attribute<'_>> {
    let mut found = Vec::new();
    for (tag, _) in html.split('<').skip(1).filter_map(|rest| rest.split_once('>')) {
        let element = tag.split_whitespace().next().unwrap_or_default();
        for (name, start) in [("id", " id=\""), ("href", " href=\""), ("src", " src=\"")] {
            let value = tag.split_once(start).and_then(|(_, rest)| rest.split_once('"'));
            found.extend(value.map(|(value, _)| Attribute { element, name, value }));
        }
    }
    found
}

fn check(
    files: &Files,
    anchors: &BTreeSet<(&str, &str)>,
    page: &str,
    link: &Attribute,
) -> Result<(), &'static str> {
    if link.value.starts_with("data:") {
        return Ok(());
    }
    if paths::is_external(link.value) {
        return if link.element == "a" { Ok(()) } else { Err("is loaded from another host") };
    }
    let (file, fragment) = paths::split_fragment(link.value);
    let file = if file.ends_with('/') { format!("{file}index.html") } else { file.to_owned() };
    let target = paths::resolve(page, &file).ok_or("leads out of the site")?;
    if !files.contains_key(&target) {
        return Err("doesn't exist");
    }
    let exists = match fragment.split_once('=') {
        Some(("#lesson", name)) if name.starts_with("puzzles/") => {
            files.contains_key(&format!("guide/{name}.html"))
        }
        Some(("#lesson", name)) => files.contains_key(&format!("guide/lessons/{name}.html")),
        Some(("#exercise", name)) => files.contains_key(&format!("guide/exercises/{name}.html")),
        Some(("#script", rest)) => {
            let name = rest.split('&').next().unwrap_or(rest);
            files.contains_key(&paths::address(&format!("tests/golden/{name}")))
        }
        _ => fragment.len() <= 1 || anchors.contains(&(target.as_str(), &fragment[1..])),
    };
    if exists { Ok(()) } else { Err("has no such anchor") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(html: &str) -> Vec<String> {
        let others =
            [("b.html", "<h2 id=\"there\">"), ("lab/index.html", ""), ("guide/lessons/one.html", "")];
        let files = others.into_iter().chain([("guide/a.html", html)]);
        broken(&files.map(|(address, html)| (address.to_owned(), html.into())).collect())
    }

    #[test]
    fn working_links_pass() {
        for link in ["../b.html#there", "#here", "#", "../lab/", "../lab/#lesson=one", "https://example.org"]
        {
            assert_eq!(faults(&format!("<a id=\"here\" href=\"{link}\"> href=\"text\"</a>")), [""; 0]);
        }
    }

    #[test]
    fn broken_links_are_noticed() {
        assert_eq!(faults("<a href=\"../lab/#script=shard/none\">").len(), 1);
        for link in ["b.html", "../b.html#here", "#there", "/b.html", "../../b.html", "../lab/#lesson=two"] {
            assert_eq!(faults(&format!("<a href=\"{link}\">")).len(), 1, "{link}");
        }
        assert_eq!(
            faults("<img src=\"//example.org/a.png\"><link href=\"https://example.org/a.css\">").len(),
            2
        );
    }
}
