//! Checks that the modules of a crate don't import each other in a cycle. Cycles between a parent and its own
//! children are allowed.

use std::collections::{BTreeMap, BTreeSet};

use super::{PURE_CRATES, Tree, assert_none, shipped, the_tree};

/// The crates that are checked besides the pure ones.
const OTHER_CRATES: &[&str] = &[
    // One per line.
    "bench",
    "crates/bulk",
    "crates/client",
    "crates/cmdline",
    "crates/connections",
    "crates/kvctl",
    "crates/live-console",
    "crates/monitoring",
    "crates/runtime",
    "crates/kvserver",
    "crates/security",
    "crates/daemon",
    "crates/service",
    "crates/wire",
    "testing/simulated",
    "testing/testkit",
    "tools/kvmirror",
    "tools/kvmon",
    "tools/kvredis",
    "tools/lab",
    "tools/lab/server",
    "tools/site",
    "tools/usage",
];

/// The crates whose folders form layers, too.
const LAYERED_CRATES: &[&str] = &["crates/kvserver", "crates/runtime", "crates/daemon", "crates/service"];

/// The modules of a crate and their imports. All paths begin with `crate`.
#[derive(Default)]
struct Modules {
    /// The paths that each module names.
    paths: BTreeMap<String, Vec<String>>,
    /// The full path of each imported name, by module.
    names: BTreeMap<String, String>,
}

impl Modules {
    fn of(tree: &Tree, folder: &str) -> Modules {
        let source = format!("{folder}/src/");
        let mut modules = Modules::default();
        for (path, text) in tree.ending(".rs").filter(|(path, _)| !path.contains("tests")) {
            let Some(path) = path.strip_prefix(&source) else { continue };
            let parts = path.trim_end_matches(".rs").split('/').filter(|part| !["lib", "mod"].contains(part));
            modules.add(&["crate"].into_iter().chain(parts).collect::<Vec<_>>().join("::"), shipped(text));
        }
        modules
    }

    fn add(&mut self, module: &str, text: &str) {
        let (declarations, code) = split(text);
        let mut paths = Vec::new();
        for declaration in &declarations {
            expand("", declaration, &mut paths);
        }
        for path in &mut paths {
            let (target, name) = path.split_once(" as ").unwrap_or((path.as_str(), last(path)));
            let name = format!("{module}::{name}");
            let target = from_root(module, target);
            // Another crate may have the same name as an item in it.
            if !target.starts_with(&name) {
                self.names.insert(name, target.clone());
            }
            *path = target;
        }
        let words = code.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        let inside = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
        paths.extend(inside.map(|word| from_root(module, word)));
        self.paths.insert(module.to_string(), paths);
    }

    /// Returns the module that defines the item at a path.
    fn definer(&self, path: &str) -> &str {
        let ends = path.match_indices("::").map(|(end, _)| end).chain([path.len()]);
        for end in ends.collect::<Vec<_>>().into_iter().rev() {
            let (known, rest) = path.split_at(end);
            if let Some(target) = self.names.get(known) {
                return self.definer(&format!("{target}{rest}"));
            }
            if let Some((module, _)) = self.paths.get_key_value(known) {
                return module;
            }
        }
        "crate"
    }

    /// The modules that a module imports, without its parents and children.
    fn imports(&self, module: &str) -> BTreeSet<&str> {
        let is_inside = |inner: &str, outer: &str| format!("{inner}::").starts_with(&format!("{outer}::"));
        let imported = self.paths.get(module).into_iter().flatten().map(|path| self.definer(path));
        imported.filter(|other| !is_inside(other, module) && !is_inside(module, other)).collect()
    }
}

/// The `use` declarations in a text, without `use`, and the rest. Comments are left out.
pub(super) fn split(text: &str) -> (Vec<String>, String) {
    let mut declarations = Vec::new();
    let mut code = String::new();
    let mut is_open = false;
    for line in text.lines().map(|line| line.split("//").next().unwrap_or_default().trim()) {
        if line.starts_with("use ") || line.starts_with("pub") && line.contains(" use ") {
            declarations.push(String::new());
            is_open = true;
        }
        match declarations.last_mut().filter(|_| is_open) {
            Some(declaration) => *declaration += line.split_once("use ").map_or(line, |(_, tree)| tree),
            None => code.extend([line, "\n"]),
        }
        is_open &= !line.ends_with(';');
    }
    (declarations, code)
}

/// Expands `a::{b, c::{d, e}};` to `a::b`, `a::c::d` and `a::c::e`.
pub(super) fn expand(prefix: &str, tree: &str, found: &mut Vec<String>) {
    let tree = tree.trim().trim_end_matches(';');
    let Some((head, list)) = tree.split_once('{') else {
        let path = format!("{prefix}{tree}");
        found.extend((!tree.is_empty()).then(|| path.trim_end_matches("::self").to_string()));
        return;
    };
    let mut depth = 0;
    let ends_name = |c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    };
    for name in list.trim_end_matches('}').split(ends_name) {
        expand(&format!("{prefix}{head}"), name, found);
    }
}

fn last(path: &str) -> &str {
    path.rsplit("::").next().unwrap_or(path)
}

/// Returns a path in a module as a path from the root of the crate. A path into another crate becomes one
/// below the module.
fn from_root(module: &str, path: &str) -> String {
    let mut module = module;
    let mut path = path.strip_prefix("self::").unwrap_or(path);
    while let Some(rest) = path.strip_prefix("super::") {
        module = module.rsplit_once("::").map_or(module, |(parent, _)| parent);
        path = rest;
    }
    if path.starts_with("crate::") { path.to_string() } else { format!("{module}::{path}") }
}

/// Whether a module imports another one, directly or through other modules.
fn leads(imports: &BTreeMap<&str, BTreeSet<&str>>, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut open = vec![from];
    while let Some(module) = open.pop() {
        if module == to {
            return true;
        }
        if seen.insert(module) {
            open.extend(imports.get(module).into_iter().flatten());
        }
    }
    false
}

/// Returns the imports that are part of a cycle, if each module counts as the `unit` that it belongs to.
fn circles_of(tree: &Tree, name: &str, unit: fn(&str) -> &str) -> Vec<String> {
    let modules = Modules::of(tree, name);
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for module in modules.paths.keys() {
        let others = modules.imports(module).into_iter().map(unit).filter(|other| *other != unit(module));
        imports.entry(unit(module)).or_default().extend(others);
    }
    let mut found = Vec::new();
    for (module, imported) in &imports {
        let back = imported.iter().filter(|other| leads(&imports, other, module));
        found.extend(back.map(|other| format!("{name}: {module} imports {other}, which leads back to it")));
    }
    found
}

fn circles(tree: &Tree, name: &str) -> Vec<String> {
    circles_of(tree, name, |module| module)
}

/// Returns `crate::a` for `crate::a::b`.
fn top_folder(module: &str) -> &str {
    module.match_indices("::").nth(1).map_or(module, |(end, _)| &module[..end])
}

#[test]
fn modules_import_each_other_in_one_direction() {
    let tree = the_tree();
    for name in PURE_CRATES.iter().chain(OTHER_CRATES) {
        assert!(Modules::of(&tree, name).paths.len() > 1, "{name} has modules");
        assert_none(&circles(&tree, name));
    }
}

#[test]
fn modules_that_import_each_other_are_noticed() {
    let circles = |a: &str, b: &str| {
        let root = ("crates/paxos/src/lib.rs", "mod a;\nmod b;\npub use a::{\n    c::D,\n    A,\n};\n");
        let child = ("crates/paxos/src/a/c.rs", "use super::A;\npub struct D;\n");
        let files = [root, child, ("crates/paxos/src/a/mod.rs", a), ("crates/paxos/src/b.rs", b)];
        circles(&Tree::of(&files), "crates/paxos").len()
    };
    let a = "mod c;\nuse std::{fmt, io};\nuse c::D;\nuse crate::b::{self, B as E};\n";
    for one_way in [
        "use std::fmt;\n",
        "// crate::a::A\n",
        "fn b() {}\n#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}\n",
    ] {
        assert_eq!(circles(a, one_way), 0, "{one_way}");
    }
    for back in [
        "use crate::a::A;\n",
        "use super::{a::A};\n",
        "pub(crate) use crate::A;\n",
        "fn b() { crate::a::a() }\n",
    ] {
        assert_eq!(circles(a, back), 2, "{back}");
    }
    assert_eq!(circles("mod c;\nfn a() {}\n", "use crate::D;\n"), 0);
    assert_eq!(
        circles("mod c;\nuse crate::b::B;\n", "use crate::D;\n"),
        0,
        "b imports c, which imports nothing but its parent"
    );
}

#[test]
fn folders_form_layers() {
    let tree = the_tree();
    for name in LAYERED_CRATES {
        assert_none(&circles_of(&tree, name, top_folder));
    }
}

#[test]
fn folders_that_import_each_other_are_noticed() {
    let tree = Tree::of(&[
        ("x/src/a/high.rs", "use crate::b::low::B;\n"),
        ("x/src/a/low.rs", "pub struct A;\n"),
        ("x/src/b/high.rs", "use crate::a::low::A;\n"),
        ("x/src/b/low.rs", "pub struct B;\n"),
    ]);
    assert_eq!(circles(&tree, "x").len(), 0);
    assert_eq!(circles_of(&tree, "x", top_folder).len(), 2);
}
