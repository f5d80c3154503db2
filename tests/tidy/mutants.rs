//! Checks that only builds that explicitly enable the seeded bugs contain them, that each bug is in the
//! listed file, and that the bugs of `paxos` have lines of their own.

use super::{Tree, assert_none, laboratory, the_tree};

const FEATURE: &str = "mutants";
const FLAG: &str = "--features";
pub(super) const LIST: &str = "crates/base/src/mutants.rs";
/// The only file that starts a build with seeded bugs, for command lines that request one by name.
const MAKER: &str = "testing/scripted/src/mutants.rs";

/// Finds manifests that enable the seeded bugs other than by forwarding the feature, and commands that enable
/// all features. Only the laboratory always has the bugs.
fn leaks(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in tree.ending("Cargo.toml").filter(|(path, _)| *path != laboratory::MANIFEST) {
        // An array may have several lines. They belong to the last name before them.
        let mut section = "";
        let mut name = "";
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            if let Some(header) = line.strip_prefix('[').filter(|header| header.ends_with(']')) {
                (section, name) = (header.trim_matches(['[', ']']), "");
                continue;
            }
            if let Some((key, _)) = line.split_once('=') {
                name = key.trim();
            }
            let is_forwarded = section == "features" && name == FEATURE;
            let names_it = line.split('"').any(|word| word == FEATURE || word.ends_with("/mutants"));
            // A test target may require the feature, which doesn't turn it on.
            if names_it && !is_forwarded && section != "test" {
                found.push(format!("{path}: [{section}] {name} turns {FEATURE} on"));
            }
        }
    }
    let commands = tree.files.iter().filter(|(path, _)| {
        path.starts_with(".ci/") || path.starts_with(".cargo/") || path.starts_with("xtask/")
    });
    let all_features = ["--all", "-features"].concat();
    for (path, text) in commands {
        if text.contains(&all_features) {
            found.push(format!("{path} turns all features on"));
        }
        let mut lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let is_for_searches =
            |line: &str| line.contains("--profile sim") || line.contains(".ci/optimized.toml");
        if lines.any(|line| line.contains(FLAG) && line.contains(FEATURE) && !is_for_searches(line)) {
            found.push(format!("{path} turns {FEATURE} on in a build that isn't for searches"));
        }
    }
    let code = tree.ending(".rs").filter(|(path, _)| *path != MAKER && !path.starts_with("tests/tidy"));
    let makers = code.filter(|(_, text)| text.contains(&format!("\"{FLAG}\"")));
    found.extend(makers.map(|(path, _)| format!("{path} chooses features of a build; {MAKER} may")));
    found
}

/// Finds seeded bugs that aren't in the listed file.
fn strays(tree: &Tree) -> Vec<String> {
    let list = tree.files.get(LIST).map_or("", String::as_str);
    let mut found = Vec::new();
    for line in list.lines().map(str::trim).filter(|line| line.starts_with(|c: char| c.is_ascii_digit())) {
        let variant = line.split_whitespace().nth(1).unwrap_or_default();
        let place = line.split('"').nth(3).unwrap_or_default();
        let stands = tree.files.get(place).is_some_and(|text| text.contains(&format!("Mutant::{variant}")));
        if !stands {
            found.push(format!("{LIST} says that {variant} stands in {place}"));
        }
    }
    found
}

/// Finds lines of `paxos` that use a seeded bug and aren't one whole call of `seeded::bug!`.
fn unmarked(tree: &Tree) -> Vec<String> {
    let is_protocol =
        |path: &str| path.starts_with("crates/paxos/src/") && path != LIST && !path.ends_with("/seeded.rs");
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| is_protocol(path)) {
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
            let uses_bug = ["Mutant::", "seeded::", "is_on("].iter().any(|word| line.contains(word));
            let is_marked = line.starts_with("seeded::bug!(Mutant::") && line.ends_with(");");
            if uses_bug && !is_marked {
                found.push(format!("{path}: give the seeded bug a line of its own: {line}"));
            }
        }
    }
    found
}

#[test]
fn seeded_bugs_are_opt_in() {
    let tree = the_tree();
    assert!(tree.files.get(LIST).is_some_and(|list| list.contains(" Canary ")));
    assert_none(&leaks(&tree));
    assert_none(&strays(&tree));
}

#[test]
fn seeded_bugs_of_paxos_have_their_own_lines() {
    assert_none(&unmarked(&the_tree()));
}

#[test]
fn a_seeded_bug_inside_a_condition_is_noticed() {
    let unmarked = |text| unmarked(&Tree::of(&[("crates/paxos/src/a.rs", text)])).len();
    assert_eq!(unmarked("seeded::bug!(Mutant::Bug => return true);"), 0);
    assert_eq!(unmarked("if is_late && !mutants::is_on(Mutant::Bug) {"), 1);
    assert_eq!(unmarked("let counts_again = seeded::counts_again(from);"), 1);
}

#[test]
fn a_build_with_seeded_bugs_by_default_is_noticed() {
    let manifest = |text| Tree::of(&[("crates/x/Cargo.toml", text)]);
    let good = "[features]\n# mutants\nmutants = [\n  \"paxos/mutants\",\n]\nserver = []\n[dependencies]\npaxos.workspace = true\n";
    assert_none(&leaks(&manifest(good)));
    for bad in [
        "[features]\ndefault = [\"mutants\"]\n",
        "[features]\nmutants = []\nserver = [\n  \"paxos/mutants\",\n]\n",
        "[dependencies]\npaxos = { path = \"..\", features = [\"mutants\"] }\n",
        "[dev-dependencies]\npaxos = { workspace = true, features = [\"mutants\"] }\n",
    ] {
        assert_eq!(leaks(&manifest(bad)).len(), 1, "{bad}");
    }
    let all = ["cargo test --all", "-features"].concat();
    assert_eq!(leaks(&Tree::of(&[(".ci/run", &all)])).len(), 1);
}

#[test]
fn a_command_that_makes_a_build_with_seeded_bugs_is_noticed() {
    let leaks = |path, text| leaks(&Tree::of(&[(path, text)])).len();
    assert_eq!(leaks(".ci/run", "cargo test --profile sim -p model --features mutants"), 0);
    assert_eq!(leaks(".ci/run", "cargo build --release --features mutants"), 1);
    assert_eq!(leaks(".ci/run", "cargo test --features model/mutants"), 1);
    let code = "Command::new(cargo).args([\"build\", \"--features\", \"x\"])";
    assert_eq!((leaks("crates/x/src/main.rs", code), leaks(MAKER, code)), (1, 0));
}

#[test]
fn a_bug_that_is_not_where_the_list_says_is_noticed() {
    let list = "seeded! {\n    1 Bug \"bug\" in \"a.rs\":\n        \"…\" against \"…\";\n}";
    assert_eq!(strays(&Tree::of(&[(LIST, list), ("a.rs", "//! A.")])).len(), 1);
    assert_eq!(strays(&Tree::of(&[(LIST, list), ("a.rs", "mutants::is_on(Mutant::Bug)")])).len(), 0);
}
