//! The table of contents, in mdBook's format. It follows the index pages of `docs`, so nobody maintains a list.
//!
//! A page belongs to the README of the nearest folder that has one, and stands where that page lists it. The bold
//! lines of the manual's index are the titles of parts.

use std::collections::BTreeSet;
use std::io;

use pulldown_cmark::{Event, Tag, TagEnd};

use crate::paths::{self, MANUAL, START};
use crate::{Kind, Site, markdown};

/// The index page of the course.
const COURSE: &str = "docs/guide/README.md";

/// Returns `SUMMARY.md`, which lists every page of the site once.
///
/// # Errors
/// If a page can't be read.
pub fn summary(site: &Site) -> io::Result<String> {
    let pages = site.files().filter(|(_, kind, _)| *kind == Kind::Markdown);
    let pages: BTreeSet<&str> = pages.map(|(_, _, path)| path).collect();
    let mut summary = Summary { site, unlisted: pages.clone(), pages, text: String::new() };
    summary.add(START, 0)?;
    summary.add_part("The course");
    summary.add(COURSE, 0)?;
    summary.add_children(COURSE, 0)?;
    summary.add_part("The manual");
    summary.add(MANUAL, 0)?;
    for entry in summary.entries(MANUAL)? {
        match entry {
            Entry::Part(title) => summary.add_part(&title),
            Entry::Page(page) => summary.add_with_children(&page, 0)?,
        }
    }
    summary.add_part("More pages");
    while let Some(page) = summary.unlisted.first() {
        summary.add(page, 0)?;
    }
    Ok(summary.text)
}

/// Returns the name of the file from which mdBook makes the page at `address`.
#[must_use]
pub fn chapter_file(address: &str) -> String {
    format!("{}.md", address.strip_suffix(".html").unwrap_or(address))
}

struct Summary<'a> {
    site: &'a Site,
    pages: BTreeSet<&'a str>,
    unlisted: BTreeSet<&'a str>,
    text: String,
}

/// A line of an index page.
enum Entry {
    Part(String),
    Page(String),
}

impl Summary<'_> {
    fn add_part(&mut self, title: &str) {
        self.text += &format!("\n# {title}\n\n");
    }

    /// Adds a page, unless it is already listed.
    fn add(&mut self, page: &str, depth: usize) -> io::Result<()> {
        if self.unlisted.remove(page) {
            let title = markdown::title(&self.site.text(page)?).unwrap_or_else(|| page.to_owned());
            let escape = |c: char| if c.is_ascii_punctuation() { format!("\\{c}") } else { c.to_string() };
            let title: String = title.chars().map(escape).collect();
            let file = chapter_file(&paths::address(page));
            self.text += &format!("{}- [{title}]({file})\n", "  ".repeat(depth));
        }
        Ok(())
    }

    fn add_with_children(&mut self, page: &str, depth: usize) -> io::Result<()> {
        if self.unlisted.contains(page) {
            self.add(page, depth)?;
            self.add_children(page, depth + 1)?;
        }
        Ok(())
    }

    /// Adds the pages that belong to an index page: first those in its lists and tables, then the others.
    fn add_children(&mut self, index: &str, depth: usize) -> io::Result<()> {
        let children = self.unlisted.iter().filter(|page| self.index_of(page).as_deref() == Some(index));
        let mut children: Vec<&str> = children.copied().collect();
        let entries = self.entries(index)?;
        children.sort_by_key(|child| {
            let names_it = |entry: &Entry| matches!(entry, Entry::Page(page) if page == child);
            entries.iter().position(names_it).unwrap_or(usize::MAX)
        });
        for child in children {
            self.add_with_children(child, depth)?;
        }
        Ok(())
    }

    fn index_of(&self, page: &str) -> Option<String> {
        let mut indexes = page.rmatch_indices('/').map(|(end, _)| format!("{}/README.md", &page[..end]));
        indexes.find(|index| index != page && self.pages.contains(index.as_str()))
    }

    /// Returns the bold lines of an index page, and the links in its lists and tables.
    fn entries(&self, index: &str) -> io::Result<Vec<Entry>> {
        let text = self.site.text(index)?;
        let mut entries = Vec::new();
        let mut lists = 0;
        for (event, span) in markdown::parse(&text).into_offset_iter() {
            match event {
                Event::Start(Tag::List(_) | Tag::Table(_)) => lists += 1,
                Event::End(TagEnd::List(_) | TagEnd::Table) => lists -= 1,
                Event::Start(Tag::Paragraph) if lists == 0 => {
                    let title = text[span].trim().strip_prefix("**").and_then(|rest| rest.strip_suffix("**"));
                    entries.extend(title.map(|title| Entry::Part(title.to_owned())));
                }
                Event::Start(Tag::Link { dest_url, .. }) if lists > 0 => {
                    entries
                        .extend(self.site.target(index, paths::split_fragment(&dest_url).0).map(Entry::Page));
                }
                _ => {}
            }
        }
        Ok(entries)
    }
}
