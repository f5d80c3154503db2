//! Plain HTML pages, for Markdown and for source files. Headings get the same anchors as on GitHub.

use std::collections::BTreeMap;

use pulldown_cmark::{Event, Tag};

use crate::{markdown, paths};

/// Returns the page at `address` for a Markdown text.
pub(crate) fn from_markdown(address: &str, text: &str) -> String {
    let mut events: Vec<Event> = markdown::parse(text).collect();
    let mut uses = BTreeMap::new();
    for index in 0..events.len() {
        let (before, after) = events.split_at_mut(index + 1);
        if let Event::Start(Tag::Heading { id, .. }) = &mut before[index] {
            *id = Some(anchor(&markdown::heading_text(after.iter().cloned()), &mut uses).into());
        }
    }
    let mut body = String::new();
    pulldown_cmark::html::push_html(&mut body, events.into_iter());
    page(address, &markdown::title(text).unwrap_or_default(), &body)
}

/// Returns the page at `address` for the text of the source file at `path`.
pub(crate) fn from_source(address: &str, path: &str, text: &str) -> String {
    page(address, path, &format!("<h1>{}</h1>\n<pre>{}</pre>\n", escape(path), escape(text)))
}

/// Returns the anchor of a heading. `uses` counts the earlier ones, because repeated anchors get a number.
fn anchor(heading: &str, uses: &mut BTreeMap<String, usize>) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
    let count = uses.entry(anchor.clone()).or_default();
    *count += 1;
    if *count == 1 { anchor } else { format!("{anchor}-{}", *count - 1) }
}

fn page(address: &str, title: &str, body: &str) -> String {
    let root = paths::to_root(address);
    let title = escape(title);
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<link rel="icon" href="{root}favicon.svg">
<link rel="stylesheet" href="{root}lab/console/base.css">
<link rel="stylesheet" href="{root}lab/lab.css">
<link rel="stylesheet" href="{root}plain.css">
<header>
<a class="logo" href="{root}lab/">Synod <span>laboratory</span></a>
<nav>
<a href="{root}guide/evening.html">One evening</a> <a href="{root}lab/">Lessons</a> <a href="{root}lab/play.html">Play</a>
<a href="{root}guide/index.html">Course</a> <a href="{root}manual.html">Manual</a>
</nav>
</header>
<main class="card">
{body}</main>
</html>
"#
    )
}

fn escape(text: &str) -> String {
    let mut escaped = String::new();
    pulldown_cmark_escape::escape_html(&mut escaped, text).expect("writing to a string succeeds");
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anchors_match_github() {
        let html = from_markdown("a.html", "# 5. Why `P4`, a_b & *x-y*?\n## Größe\n## Größe\n");
        for id in ["5-why-p4-a_b--x-y", "größe", "größe-1"] {
            assert!(html.contains(&format!(" id=\"{id}\"")), "{id} in {html}");
        }
    }

    #[test]
    fn source_code_stays_text() {
        assert!(
            from_source("a.html", "a.rs", "</pre><b>&").contains("<pre>&lt;/pre&gt;&lt;b&gt;&amp;</pre>")
        );
    }
}
