//! The excerpts of code in the pages are equal to the source. A page names them in a comment above the block:
//! `<!-- excerpt: PATH ITEM -->`, where ITEM is `fn name`, `struct Name`, `enum Name`, `const NAME` or
//! `impl Type::method`, and may continue with `, from "FIRST LINE" to "LAST LINE"`. `cargo x record pages` writes
//! the blocks anew.

use std::fmt::Write as _;
use std::path::Path;

use super::{Tree, assert_none, the_tree};

const BEGIN: &str = "<!-- excerpt: ";

/// Whether a line begins the definition of an item, whatever its visibility.
fn defines(line: &str, kind: &str, name: &str) -> bool {
    let mut words = line.split_whitespace().skip_while(|word| {
        word.starts_with("pub")
            || *word != kind && matches!(*word, "async" | "const" | "unsafe")
            || *word == "in"
    });
    let begins = |rest: &str| {
        rest.strip_prefix(name)
            .is_some_and(|after| !after.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    };
    words.next() == Some(kind) && words.next().is_some_and(begins)
}

/// The lines of an item in a formatted source, without its comments and attributes.
fn item(source: &str, wanted: &str) -> Option<String> {
    let (name, part) = wanted.split_once(", from ").map_or((wanted, None), |(name, part)| (name, Some(part)));
    let lines: Vec<&str> = source.lines().collect();
    let (kind, name) = name.split_once(' ')?;
    let (from, kind, name) = match name.split_once("::") {
        Some((of, method)) if kind == "impl" => {
            let is_impl = |line: &&str| line.starts_with("impl") && line.contains(of);
            let has_it = |at: usize| {
                let body = lines[at..].iter().take_while(|line| **line != "}");
                lines[at..].first().is_some_and(is_impl)
                    && body.clone().any(|line| defines(line, "fn", method))
            };
            ((0..lines.len()).find(|at| has_it(*at))?, "fn", method)
        }
        _ => (0, kind, name),
    };
    let begin = from + lines[from..].iter().position(|line| defines(line, kind, name))?;
    let indent = lines[begin].len() - lines[begin].trim_start().len();
    let ends = |line: &&str| {
        let (before, text) = line.split_at(indent.min(line.len()));
        before.trim().is_empty() && ["}", "};", ")", "];"].contains(&text)
    };
    let length = match lines[begin].ends_with([';', '}']) {
        true => 1,
        false => 1 + lines[begin..].iter().position(ends)?,
    };
    let mut taken = &lines[begin..begin + length];
    if let Some(part) = part {
        let (first, last) = part.trim_matches('"').split_once("\" to \"")?;
        let first = taken.iter().position(|line| line.contains(first))?;
        let last = first + taken[first..].iter().position(|line| line.contains(last))?;
        taken = &taken[first..=last];
    }
    let indent = taken
        .iter()
        .filter(|line| !line.is_empty())
        .map(|line| line.len() - line.trim_start().len())
        .min()?;
    let mut text = String::new();
    for line in taken {
        let _ = writeln!(text, "{}", line.get(indent..).unwrap_or_default());
    }
    Some(text)
}

/// A page with its excerpts as the sources have them, and the excerpts that no source has.
fn fresh(tree: &Tree, path: &str, page: &str) -> (String, Vec<String>) {
    let mut text = String::new();
    let mut missing = Vec::new();
    let mut rest = page;
    while let Some((before, after)) = rest.split_once(BEGIN) {
        text += before;
        text += BEGIN;
        let block = after.split_once(" -->").and_then(|(marker, below)| {
            let (gap, code) = below.split_once("```rust\n")?;
            let (_, rest) = code.split_once("```")?;
            gap.trim().is_empty().then_some((marker, rest))
        });
        let Some((marker, after_block)) = block else {
            missing.push(format!("{path}: no block of code below an excerpt's marker"));
            rest = after;
            continue;
        };
        let found = marker.split_once(' ').and_then(|(file, wanted)| item(tree.files.get(file)?, wanted));
        if found.is_none() {
            missing.push(format!("{path}: no source has {marker}"));
        }
        let _ = write!(text, "{marker} -->\n```rust\n{}```", found.unwrap_or_default());
        rest = after_block;
    }
    text += rest;
    (text, missing)
}

fn differences(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (path, page) in tree.ending(".md").filter(|(_, page)| page.contains(BEGIN)) {
        let (text, missing) = fresh(tree, path, page);
        found.extend(missing.iter().cloned());
        if missing.is_empty() && text != page {
            found.push(format!(
                "{path}: an excerpt differs from its source; `cargo x record pages` writes it anew"
            ));
        }
    }
    found
}

#[test]
fn excerpts_in_pages_are_equal_to_the_source() {
    let tree = the_tree();
    assert!(tree.ending(".md").any(|(_, page)| page.contains(BEGIN)), "no page has an excerpt");
    if std::env::var_os("UPDATE_EXPECTED").is_some() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (path, page) in tree.ending(".md").filter(|(_, page)| page.contains(BEGIN)) {
            std::fs::write(root.join(path), fresh(&tree, path, page).0).expect("the page can be written");
        }
    }
    assert_none(&differences(&the_tree()));
}

#[test]
fn a_changed_source_is_noticed() {
    let source = "struct A;\n\nimpl A {\n    /// Doc.\n    pub(crate) fn b(&self) {\n        c();\n        d();\n    }\n}\n";
    let page = |code: &str| format!("x\n{BEGIN}a.rs impl A::b -->\n```rust\n{code}```\ny\n");
    let tree = |code: &str| Tree::of(&[("a.rs", source), ("p.md", &page(code))]);
    assert!(differences(&tree("pub(crate) fn b(&self) {\n    c();\n    d();\n}\n")).is_empty());
    assert_eq!(differences(&tree("pub(crate) fn b(&self) {\n    c();\n}\n")).len(), 1);
    assert_eq!(item(source, "fn b, from \"c()\" to \"d()\"").as_deref(), Some("c();\nd();\n"));
    assert_eq!(item(source, "struct A").as_deref(), Some("struct A;\n"));
    assert_eq!(item(source, "fn missing"), None);
}
