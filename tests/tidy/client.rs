//! Checks that a test runs each public method of the client under the check of a test cluster.

use super::{Tree, assert_none, shipped, the_tree};

/// The files with the methods of `Client`, `Tx`, `Scan`, `Cache`, `Claim` and `Watch`.
const SOURCES: [&str; 6] =
    ["client.rs", "client/run.rs", "client/scan.rs", "client/cache.rs", "client/claim.rs", "watch.rs"];
const TEST: &str = "crates/testcluster/tests/clusters/every_method.rs";

fn unchecked_methods(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for text in SOURCES.iter().filter_map(|file| tree.files.get(&format!("crates/client/src/{file}"))) {
        let lines: Vec<&str> = shipped(text).lines().collect();
        for pair in lines.windows(2).filter(|pair| pair[0].trim() != "#[doc(hidden)]") {
            let Some(rest) =
                ["    pub fn ", "    pub async fn "].iter().find_map(|start| pair[1].strip_prefix(start))
            else {
                continue;
            };
            let name = rest.split(['(', '<']).next().unwrap_or_default();
            let is_cursor = ["start", "to_bytes", "from_bytes"].contains(&name);
            if !is_cursor
                && ![format!(".{name}("), format!("::{name}(")]
                    .iter()
                    .any(|call| tree.files[TEST].contains(call))
            {
                found.push(format!("{TEST} doesn't call {name}"));
            }
        }
    }
    found
}

#[test]
fn every_method_of_the_client_runs_under_the_check() {
    let tree = the_tree();
    assert!(SOURCES.iter().all(|file| tree.has(&format!("crates/client/src/{file}"))));
    assert_none(&unchecked_methods(&tree));
}

#[test]
fn an_unchecked_method_is_noticed() {
    let source = "impl Client {\n    pub async fn get(&self) {}\n    pub fn new<T>() {}\n    #[doc(hidden)]\n    pub fn probe() {}\n}";
    let tree = Tree::of(&[("crates/client/src/client.rs", source), (TEST, "db.get(key)")]);
    assert_eq!(unchecked_methods(&tree), [format!("{TEST} doesn't call new")]);
}
