//! The starters, solutions and typical mistakes in `exercises/`, each as one file that runs on its own.

use serde::Serialize;

use crate::rules::Rules;
use crate::setting::Exercise;

/// A language that has starters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// Python 3.9 or later.
    Python,
    /// Node.js, or a browser.
    JavaScript,
    /// Rust, which has only starters.
    Rust,
}

impl Language {
    /// All languages.
    pub const ALL: [Language; 3] = [Language::Python, Language::JavaScript, Language::Rust];

    /// Returns its name in commands, which is also that of its folder.
    pub fn name(self) -> &'static str {
        match self {
            Language::Python => "python",
            Language::JavaScript => "javascript",
            Language::Rust => "rust",
        }
    }

    /// Returns the extension of its files.
    pub fn extension(self) -> &'static str {
        match self {
            Language::Python => "py",
            Language::JavaScript => "mjs",
            Language::Rust => "rs",
        }
    }
}

/// A point to start from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    /// It works only without faults.
    Starter,
    /// The reference with its first mistake.
    Broken,
    /// A correct solution.
    Reference,
}

/// A program in three parts.
#[derive(Clone, Debug, Serialize)]
pub struct Source {
    /// The code that all exercises share.
    pub given: String,
    /// The learner's part.
    pub own: String,
    /// The line that starts the loop.
    pub last: String,
}

impl Source {
    /// Returns the whole file.
    pub fn text(&self) -> String {
        format!("{}{}{}", self.given, self.own, self.last)
    }
}

/// A reference with a typical mistake.
pub struct Mistake {
    /// What it does wrong.
    pub title: String,
    /// The name of the property that the judge reports.
    pub property: String,
    /// The program.
    pub source: Source,
}

/// Returns a program, if the language has this variant.
pub fn source(exercise: Exercise, language: Language, variant: Variant) -> Option<Source> {
    match variant {
        Variant::Starter => program(&format!("{}_starter", exercise.name()), language),
        Variant::Reference => program(exercise.name(), language),
        Variant::Broken => mistakes(exercise, language).into_iter().next().map(|mistake| mistake.source),
    }
}

/// Returns a program by the stem of its file's name, such as `store_ticks`.
pub fn program(stem: &str, language: Language) -> Option<Source> {
    let read = |stem: &str| file(&format!("{}/{stem}.{}", language.name(), language.extension()));
    let text = read(stem)?;
    let shared = read("node")?;
    let (given, import, last) = match language {
        Language::Python => {
            (format!("{shared}\n\n# Your part begins here.\n\n"), "from node import", "\n\nrun(step)\n")
        }
        Language::JavaScript => (
            shared.replace("\nexport ", "\n") + "\n// Your part begins here.\n\n",
            "./node.mjs",
            "\nrun(step);\n",
        ),
        Language::Rust => return Some(Source { given: shared, own: text, last: String::new() }),
    };
    let paragraphs: Vec<_> =
        text.strip_suffix(last)?.split("\n\n").filter(|lines| !lines.contains(import)).collect();
    Some(Source { given, own: paragraphs.join("\n\n"), last: last.to_string() })
}

/// Returns the mistakes of `mistakes.txt` for a reference.
pub fn mistakes(exercise: Exercise, language: Language) -> Vec<Mistake> {
    mistakes_of(exercise.name(), language, Rules::default())
}

/// Returns the mistakes of any [`program`] that are listed for these rules.
///
/// # Panics
/// If a mistake doesn't fit its reference. The tests run them all.
pub fn mistakes_of(stem: &str, language: Language, rules: Rules) -> Vec<Mistake> {
    let heading = format!("{stem}.{}{rules}] ", language.extension());
    let parse = |block: &str| {
        let mut lines = block.strip_prefix(&heading)?.trim_end().lines();
        let (property, title) = lines.next()?.split_once(": ")?;
        let mut source = program(stem, language)?;
        while let Some((old, new)) = lines.next().zip(lines.next()) {
            let [old, new] = [old, new].map(|line| line.get(2..).unwrap_or_default().replace("\\n", "\n"));
            assert!(source.own.contains(&old), "the mistake \"{title}\" doesn't find: {old}");
            source.own = source.own.replace(&old, &new);
        }
        Some(Mistake { title: title.to_string(), property: property.to_string(), source })
    };
    file("mistakes.txt").unwrap_or_default().split("\n[").filter_map(parse).collect()
}

/// Reads from the clone, so that an edit there rebuilds nothing.
#[cfg(not(target_family = "wasm"))]
fn file(path: &str) -> Option<String> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../exercises");
    Some(std::fs::read_to_string(folder.join(path)).ok()?.replace("\r\n", "\n"))
}

#[cfg(target_family = "wasm")]
fn file(path: &str) -> Option<String> {
    macro_rules! files {
        ($($path:expr),*) => { [$(($path, include_str!(concat!("../../../exercises/", $path)))),*] };
    }
    macro_rules! exercises {
        ($($name:literal)*) => {
            files!("mistakes.txt", "javascript/node.mjs", $(
                concat!("javascript/", $name, ".mjs"), concat!("javascript/", $name, "_starter.mjs")
            ),*)
        };
    }
    let files = exercises!("once" "backup" "paxos" "store" "move" "commit");
    files.iter().find(|(name, _)| *name == path).map(|(_, text)| text.replace("\r\n", "\n"))
}
