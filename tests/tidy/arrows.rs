//! Checks that the dependencies between crates are those that `crates/README.md` lists.

use std::collections::BTreeSet;

use super::{Tree, assert_none, the_tree};

const MAP: &str = "crates/README.md";

/// Pairs of crates that depend on each other.
type Arrows<'a> = BTreeSet<(&'a str, &'a str)>;

/// Returns the dependencies in the map. Each line is one importer: `a, b <- c`.
fn drawn(map: &str) -> Arrows<'_> {
    let mut arrows = Arrows::new();
    for (imported, importer) in map.lines().filter_map(|line| line.split_once(" <- ")) {
        arrows.extend(imported.split(", ").map(|imported| (importer, imported)));
    }
    arrows
}

/// Returns the dependencies in the manifests, without those of tests.
fn made(tree: &Tree) -> Arrows<'_> {
    let manifests = tree.ending("/Cargo.toml");
    let crates: Vec<_> = manifests.filter_map(|(_, text)| Some((name_of(text)?, text))).collect();
    let mut arrows = Arrows::new();
    for (importer, text) in &crates {
        let mut section = "";
        for line in text.lines() {
            if line.starts_with('[') {
                section = line;
            }
            let dependency = line.split(['.', ' ']).next().unwrap_or_default();
            if section == "[dependencies]" && crates.iter().any(|(known, _)| *known == dependency) {
                arrows.insert((*importer, dependency));
            }
        }
    }
    arrows
}

/// Returns the name of a manifest's package.
fn name_of(manifest: &str) -> Option<&str> {
    let (_, package) = manifest.split_once("[package]")?;
    package.lines().find_map(|line| line.strip_prefix("name = "))?.split('"').nth(1)
}

fn wrong_arrows(tree: &Tree) -> Vec<String> {
    let (drawn, made) = (drawn(tree.files.get(MAP).map_or("", String::as_str)), made(tree));
    let missing = made.difference(&drawn).map(|(a, b)| format!("{MAP} lacks {b} <- {a}"));
    let invented = drawn.difference(&made).map(|(a, b)| format!("{MAP} draws {b} <- {a}, which isn't there"));
    missing.chain(invented).collect()
}

#[test]
fn the_map_has_the_arrows_of_the_manifests() {
    assert_none(&wrong_arrows(&the_tree()));
}

#[test]
fn a_missing_arrow_and_an_invented_one_are_noticed() {
    let manifest = "[package]\nname = \"c\"\n\
        [dependencies]\na.workspace = true\nb = { optional = true }\nx = \"1\"\n\
        [dev-dependencies]\nd.workspace = true\n";
    let tree = |map| {
        let bare = [
            ("crates/a/Cargo.toml", "[package]\nname = \"a\""),
            ("crates/other/Cargo.toml", "[package]\nname = \"b\""),
            ("d/Cargo.toml", "[package]\nname = \"d\""),
        ];
        Tree::of(&[&bare[..], &[("crates/c/Cargo.toml", manifest), (MAP, map)]].concat())
    };
    assert_none(&wrong_arrows(&tree("a, b <- c\n")));
    assert_eq!(wrong_arrows(&tree("a, d <- c\n")).len(), 2);
}
