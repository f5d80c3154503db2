//! Checks that the laboratory stays in a workspace of its own. It enables the seeded bugs, and Cargo would enable
//! them for every program in the same build.

use super::{Tree, assert_none, resolve, the_tree};

/// The manifest of the laboratory's workspace.
pub(super) const MANIFEST: &str = "tools/lab/Cargo.toml";
const LOCK: &str = "tools/lab/Cargo.lock";
/// The folders of its packages.
const FOLDERS: &[&str] = &["tools/exercise/", "tools/lab/", "tools/site/"];
/// The programs that ship.
const PROGRAMS: &[&str] = &["synod-kvserver", "synod-kvctl"];

/// Finds other manifests that name its packages as dependencies or members, and programs that it builds.
fn ties(tree: &Tree) -> Vec<String> {
    let is_inside = |path: &str| FOLDERS.iter().any(|folder| format!("{path}/").starts_with(folder));
    let mut found = Vec::new();
    for (path, text) in tree.ending("Cargo.toml").filter(|(path, _)| !is_inside(path)) {
        let folder = path.trim_end_matches("Cargo.toml");
        let lines = text.lines().filter(|line| !line.starts_with('#') && !line.starts_with("exclude"));
        let strings = lines.flat_map(|line| line.split('"').skip(1).step_by(2));
        let named = strings.filter_map(|string| resolve(folder, string));
        let named = named.filter(|named| is_inside(named) || named == "tools/*");
        found.extend(named.map(|named| format!("{path} names {named}, which has the seeded bugs")));
    }
    let lock = tree.files.get(LOCK).map_or("", String::as_str);
    let built = PROGRAMS.iter().filter(|name| lock.contains(&format!("name = \"{name}\"")));
    found.extend(built.map(|name| format!("{MANIFEST} builds {name} with the seeded bugs")));
    found
}

#[test]
fn no_other_package_is_built_with_the_laboratory() {
    let tree = the_tree();
    assert!(tree.files[MANIFEST].lines().any(|line| line == "[workspace]") && tree.has(LOCK));
    assert!(PROGRAMS.iter().all(|name| tree.files["Cargo.lock"].contains(&format!("name = \"{name}\""))));
    assert_none(&ties(&tree));
}

#[test]
fn a_tie_to_the_laboratory_is_noticed() {
    let found = |path, text| ties(&Tree::of(&[(path, text)])).len();
    assert_eq!(found("tools/lab/server/Cargo.toml", "lab = { path = \"..\" }"), 0);
    assert_eq!(found("Cargo.toml", "exclude = [\"tools/lab\"]\nmembers = [\"tools/label\"]"), 0);
    assert_eq!(found("crates/kvctl/Cargo.toml", "x = { path = \"../../tools/lab\" }"), 1);
    assert_eq!(found("Cargo.toml", "members = [\"tools/*\", \"tools/lab/wasm\", \"tools/site\"]"), 3);
    assert_eq!(found(LOCK, "name = \"synod-paxos\"\nname = \"synod-kvserver\"\n"), 1);
}
