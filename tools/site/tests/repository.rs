//! Tests the site of this repository, with the plain pages that `cargo lab` serves.

use std::sync::LazyLock;

use site::folder::Files;
use site::{Engine, Kind, Site, contents, links, repository};

static SITE: LazyLock<Site> =
    LazyLock::new(|| Site::find(repository(), Engine::Server).expect("the repository can be read"));

#[test]
fn no_link_or_anchor_is_broken() {
    let read = |(address, _, _): (&str, _, _)| (address.to_owned(), SITE.read(address).unwrap());
    let files: Files = SITE.files().map(read).collect();
    assert!(files.contains_key("repository/ARCHITECTURE.html"));
    assert_eq!(links::broken(&files), [""; 0]);
}

#[test]
fn the_contents_list_every_page_once_and_follow_the_index_pages() {
    let summary = contents::summary(&SITE).unwrap();
    for (address, _, _) in SITE.files().filter(|(_, kind, _)| *kind == Kind::Markdown) {
        assert_eq!(
            summary.matches(&format!("]({})", contents::chapter_file(address))).count(),
            1,
            "{address}"
        );
    }
    let in_order = [
        "(index.md",
        "(guide/01-",
        "(guide/02-",
        "# How-to",
        "/install.md",
        "how-to/backup.md",
        "(adr/0001-",
    ];
    assert!(in_order.map(|text| summary.find(text).unwrap()).is_sorted(), "{summary}");
}

#[test]
fn lessons_and_puzzles_lead_to_the_laboratory_and_hide_their_solutions() {
    let is_task = |address: &&str| {
        ["guide/lessons/", "guide/puzzles/"].iter().any(|folder| address.starts_with(folder))
            && !address.ends_with("/index.html")
    };
    let addresses: Vec<&str> = SITE.files().map(|(address, _, _)| address).filter(is_task).collect();
    assert!(!addresses.is_empty());
    for address in addresses {
        let page = String::from_utf8(SITE.read(address).unwrap()).unwrap();
        assert!(page.contains("href=\"../../lab/#lesson="), "{address}");
        assert!(
            !["<h2", "language-begin", "language-solve"].iter().any(|text| page.contains(text)),
            "{address}"
        );
    }
}

#[test]
fn the_text_in_the_pictures_of_the_course_is_readable_on_a_phone() {
    /// Width of a page's text on a screen of 390 pixels.
    const COLUMN_PX: f64 = 342.0;
    const TEXT_PX_MIN: f64 = 11.5;
    let addresses = SITE.files().map(|(address, _, _)| address);
    let pictures: Vec<&str> = addresses.filter(|address| address.starts_with("guide/pictures/")).collect();
    assert!(!pictures.is_empty());
    for address in pictures {
        let svg = String::from_utf8(SITE.read(address).unwrap()).unwrap();
        let number = |before: &str, after: &str| -> f64 {
            svg.split_once(before).unwrap().1.split_once(after).unwrap().0.trim().parse().unwrap()
        };
        let text_px = number("font:", "px") * COLUMN_PX / number("viewBox=\"0 0 ", " ");
        assert!(text_px >= TEXT_PX_MIN, "{address}: the text has {text_px:.1} pixels");
    }
}
