//! The file with the recorded number of states of each model.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use model::catalog;

/// The file in the clone from which this program was built.
const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/states.txt");
/// Its content, for a program that runs elsewhere.
const BUILT_IN: &str = include_str!("../../states.txt");
const HEADER: &str = "# The number of states of each model. `model check NAME --update` records it.\n";

/// The content of the file.
pub(crate) struct Counts {
    pub(crate) path: PathBuf,
    states: BTreeMap<String, usize>,
}

impl Counts {
    /// Reads this file, or else the one in the clone.
    pub(crate) fn read(given: Option<&Path>) -> Result<Counts> {
        let path = given.unwrap_or(Path::new(SOURCE));
        let reading = || format!("reading {}", path.display());
        let text = if given.is_some() || path.exists() {
            fs::read_to_string(path).with_context(reading)?
        } else {
            BUILT_IN.to_string()
        };
        Ok(Counts { path: path.to_path_buf(), states: parse(&text).with_context(reading)? })
    }

    /// The number of a model. A new model has none.
    pub(crate) fn get(&self, name: &str) -> Option<usize> {
        self.states.get(name).copied()
    }

    /// Writes the file with these numbers, and without the models that no longer exist.
    pub(crate) fn update<'a>(mut self, numbers: impl Iterator<Item = (&'a str, usize)>) -> Result<()> {
        self.states.extend(numbers.map(|(name, states)| (name.to_string(), states)));
        let models = catalog::with_deep();
        self.states.retain(|name, _| models.iter().any(|model| model.name == name));
        let lines: String = self.states.iter().map(|(name, states)| format!("{name} {states}\n")).collect();
        fs::write(&self.path, [HEADER, &lines].concat())
            .with_context(|| format!("writing {}", self.path.display()))
    }
}

fn parse(text: &str) -> Result<BTreeMap<String, usize>> {
    let mut states = BTreeMap::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let words = line.split_once(char::is_whitespace);
        let Some((name, Ok(count))) = words.map(|(name, count)| (name, count.trim().parse())) else {
            bail!("line {number} isn't a name and a number: {line:?}");
        };
        if states.insert(name.to_string(), count).is_some() {
            bail!("line {number} repeats {name:?}");
        }
    }
    Ok(states)
}
