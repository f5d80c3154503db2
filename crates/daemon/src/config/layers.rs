//! The sources of settings: a file, the environment, and flags, which override each other in this order. Each
//! setting keeps its origin, so that an error can name it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use textfile::toml_file;

use super::keys::{Key, Kind, NODE_KEYS, Value};
use super::program::Program;
use super::{Config, ConfigError, NodeEntry};

/// The source of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A file, by its path.
    File(String),
    /// An environment variable.
    Environment(String),
    /// A flag.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File(path) => f.write_str(path),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// A value that hasn't been checked yet.
#[derive(Clone, Debug)]
enum Raw {
    Toml(toml::Value),
    Word(String),
}

/// Settings by dotted name. Later ones replace earlier ones.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    program: Program,
    settings: BTreeMap<String, (Origin, Raw)>,
}

impl Layers {
    /// Creates empty layers for the keys and variables of a program.
    pub fn of(program: Program) -> Layers {
        Layers { program, settings: BTreeMap::new() }
    }

    /// The program that the settings are for.
    pub fn program(&self) -> Program {
        self.program
    }

    /// Adds all settings of a file.
    ///
    /// # Errors
    /// If it can't be read or isn't TOML.
    pub fn file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let name = path.display().to_string();
        let fail = |reason: String| ConfigError::new(Origin::File(name.clone()), "", reason);
        let text = textfile::read(path).map_err(|e| fail(e.to_string()))?;
        self.text(&text, Origin::File(name.clone()))
    }

    /// Adds all settings of a file's text.
    ///
    /// # Errors
    /// If it isn't TOML.
    pub fn text(&mut self, text: &str, origin: Origin) -> Result<(), ConfigError> {
        let table = toml_file::parse(text)
            .map_err(|error| ConfigError::new(origin.clone(), "", error.to_string()))?;
        let mut own = Layers::of(self.program);
        own.flatten("", toml::Value::Table(table), &origin)?;
        self.add(own);
        Ok(())
    }

    fn flatten(&mut self, prefix: &str, value: toml::Value, origin: &Origin) -> Result<(), ConfigError> {
        let join = |name: &str| if prefix.is_empty() { name.to_string() } else { format!("{prefix}.{name}") };
        match value {
            toml::Value::Table(table) if prefix.is_empty() || !table.is_empty() => {
                for (name, value) in table {
                    let key = join(&name.replace('-', "_"));
                    if name.contains('_') && self.settings.contains_key(&key) {
                        return Err(ConfigError::new(origin.clone(), &key, "is set twice, once with dashes"));
                    }
                    self.flatten(&key, value, origin)?;
                }
            }
            toml::Value::Array(entries) if prefix == "nodes" => {
                for (index, entry) in entries.into_iter().enumerate() {
                    self.flatten(&join(&index.to_string()), entry, origin)?;
                }
            }
            toml::Value::Table(_) if is_section(self.program, prefix) => {}
            value => {
                self.settings.insert(prefix.to_string(), (origin.clone(), Raw::Toml(value)));
            }
        }
        Ok(())
    }

    /// Adds the settings among environment variables: `KVSERVER_LIMITS__BATCH` is `limits.batch`. An unknown
    /// name without `__` is ignored, since container platforms set such names for services. An empty
    /// variable clears a key that may be empty, and otherwise counts as not set.
    pub fn environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        let prefix = self.program.variable("");
        for (name, value) in variables {
            let Some(rest) = name.strip_prefix(&prefix) else { continue };
            let key = rest.to_lowercase().replace("__", ".");
            let is_set = !value.is_empty() || may_be_empty(self.program, &key);
            if is_set && (key.contains('.') || is_key(self.program, &key)) {
                self.settings.insert(key, (Origin::Environment(name), Raw::Word(value)));
            }
        }
    }

    /// Adds the dotted flags among `args` and returns the other arguments.
    ///
    /// # Errors
    /// If the last one has no value.
    pub fn flags(&mut self, args: impl IntoIterator<Item = String>) -> Result<Vec<String>, ConfigError> {
        let mut others = Vec::new();
        let mut args = args.into_iter();
        while let Some(arg) = args.next() {
            let (flag, value) = match arg.split_once('=') {
                Some((flag, value)) => (flag.to_string(), Some(value.to_string())),
                None => (arg.clone(), None),
            };
            let key = flag.strip_prefix("--").map(|key| key.replace('-', "_"));
            let Some(key) = key.filter(|key| key.contains('.') || is_key(self.program, key)) else {
                others.push(arg);
                continue;
            };
            let value = value.or_else(|| args.next());
            let origin = Origin::Flag(flag);
            let value = value.ok_or_else(|| ConfigError::new(origin.clone(), &key, "needs a value"))?;
            self.settings.insert(key, (origin, Raw::Word(value)));
        }
        Ok(others)
    }

    /// Adds the settings of `later`, which override the existing ones.
    pub fn add(&mut self, later: Layers) {
        self.settings.extend(later.settings);
    }

    /// Applies the settings to the defaults. The result isn't validated as a whole.
    ///
    /// # Errors
    /// The first setting that isn't a key or whose value doesn't fit.
    pub(super) fn apply(self) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        let mut nodes: BTreeMap<usize, NodeEntry> = BTreeMap::new();
        for (name, (origin, raw)) in self.settings {
            let result = match node_key(&name) {
                Some((index, field)) => set(NODE_KEYS, field, nodes.entry(index).or_default(), &raw, &origin),
                None => set(self.program.keys(), &name, &mut config, &raw, &origin),
            };
            let result = result.unwrap_or_else(|| Err(unknown(self.program, &name)));
            result.map_err(|reason| ConfigError::new(origin, &name, reason))?;
        }
        config.nodes = nodes.into_values().collect();
        Ok(config)
    }
}

/// Returns `None` if there is no such key.
fn set<T: 'static>(
    keys: impl IntoIterator<Item = &'static Key<T>>,
    field: &str,
    owner: &mut T,
    raw: &Raw,
    origin: &Origin,
) -> Option<Result<(), String>> {
    let key = keys.into_iter().find(|key| key.name == field)?;
    let value: Result<Value, String> = match raw {
        Raw::Toml(value) => key.parse(value),
        Raw::Word(word) => key.parse_word(word),
    };
    let located = value.map(|value| match (value, origin) {
        (Value::Text(path), Origin::File(file)) if key.kind == Kind::File => {
            Value::Text(toml_file::locate(Path::new(&path), Path::new(file)).display().to_string())
        }
        (value, _) => value,
    });
    Some(located.map(|value| (key.set)(owner, value)))
}

/// Splits a name like `nodes.2.client` into its index and its field: (2, `client`).
fn node_key(name: &str) -> Option<(usize, &str)> {
    let (index, field) = name.strip_prefix("nodes.")?.split_once('.')?;
    Some((index.parse().ok()?, field))
}

fn is_key(program: Program, name: &str) -> bool {
    program.keys().any(|key| key.name == name)
}

fn may_be_empty(program: Program, name: &str) -> bool {
    match node_key(name) {
        Some((_, field)) => NODE_KEYS.iter().any(|key| key.name == field && key.parse_word("").is_ok()),
        None => program.keys().any(|key| key.name == name && key.parse_word("").is_ok()),
    }
}

fn is_section(program: Program, name: &str) -> bool {
    program.keys().any(|key| key.name.split_once('.').is_some_and(|(section, _)| section == name))
}

fn unknown(program: Program, name: &str) -> String {
    if is_section(program, name) {
        return "is a section, not a key".to_string();
    }
    let suggestion = match node_key(name) {
        Some((index, field)) => {
            nearest(field, NODE_KEYS.iter().map(|key| key.name)).map(|field| format!("nodes.{index}.{field}"))
        }
        None => {
            let known = program.keys().map(|key| key.name);
            nearest(name, known.chain(["nodes"])).or_else(|| by_last_word(program, name)).map(str::to_string)
        }
    };
    match suggestion {
        Some(suggestion) => format!("unknown key; did you mean {suggestion}?"),
        None => "unknown key".to_string(),
    }
}

/// Finds a key that has the same last word in another section, or in none.
fn by_last_word(program: Program, name: &str) -> Option<&'static str> {
    let last = |name: &str| name.rsplit('.').next().map(str::to_string);
    program.keys().map(|key| key.name).find(|key| last(key) == last(name))
}

/// The word of `known` that is most similar to `word`, if any is similar.
fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let allowed = (word.chars().count() / 3).max(2);
    let ranked = known.into_iter().map(|candidate| (edits(word, candidate), candidate));
    ranked.min().filter(|(distance, _)| *distance <= allowed).map(|(_, candidate)| candidate)
}

/// Number of insertions, deletions and substitutions from `a` to `b` (Levenshtein distance).
fn edits(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let substituted = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(row[j + 1] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_is_recognised_and_nonsense_is_not() {
        let known = ["limits.batch", "limits.queue", "timing.lease"];
        assert_eq!(nearest("limts.batch", known), Some("limits.batch"));
        assert_eq!(nearest("limits.qeue", known), Some("limits.queue"));
        assert_eq!(nearest("zebra", known), None);
    }

    #[test]
    fn edits_are_counted() {
        assert_eq!(edits("kitten", "sitting"), 3);
        assert_eq!(edits("", "abc"), 3);
        assert_eq!(edits("same", "same"), 0);
    }
}
