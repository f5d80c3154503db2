//! Compares the pages in docs/reference with the code: commands, flags, variables, the keys of kvctl.toml, exit codes
//! and error codes.

use std::collections::BTreeSet;

use clap::{Command, CommandFactory as _};
use serde::de::{self, Deserialize as _, Visitor};
use test_helpers::docgen::commands::{self, Argument};
use test_helpers::docgen::markdown::{code, table};
use test_helpers::docgen::{Page, source};

use crate::cli::Cli;
use crate::cli::headings::HEADINGS;
use crate::failure::Exit;
use crate::{settings, shell};

const KVCTL: Page = Page("kvctl.md");
const SETTINGS: Page = Page("kvctl-toml.md");
const ERRORS: Page = Page("errors.md");

fn sources() -> Vec<String> {
    let packages = ["kvctl", "cmdline", "connections", "bulk", "live-console"];
    packages.map(|name| source::files(&format!("crates/{name}/src"))).concat()
}

fn definition() -> Command {
    let mut command = Cli::command();
    command.build();
    command
}

#[test]
fn every_command_and_flag_has_an_entry() {
    let kvctl = definition();
    let index = HEADINGS.map(|(heading, names)| {
        let links: Vec<String> = names.iter().map(|name| format!("[{name}](#kvctl-{name})")).collect();
        [heading.to_owned(), links.join(", ")]
    });
    KVCTL.check("index", &table(&["topic", "commands"], index));
    KVCTL.check("global flags", &commands::arguments(&kvctl.get_arguments().collect::<Vec<_>>()));
    // Another test checks that each command has a heading.
    let mut text = String::new();
    for (heading, names) in HEADINGS {
        text += &format!("## {heading}\n\n");
        for name in names {
            text += &commands::sections_in(&kvctl, kvctl.find_subcommand(name).unwrap(), 3);
        }
    }
    KVCTL.check("commands", &text);
}

#[test]
fn every_command_of_the_shell_has_an_entry() {
    KVCTL.check_rows("shell", shell::EXIT_COMMANDS.into_iter().chain([shell::CLEAR_COMMAND]));
}

#[test]
fn every_variable_has_an_entry() {
    let mut names = BTreeSet::new();
    for file in sources() {
        let is_own = |name: &str| name.starts_with("KVCTL_") || name.starts_with("SYNOD_");
        let reads_variables = file.contains("env::var") || file.contains("variables::get");
        names.extend(source::capitals(&file).into_iter().filter(|name| is_own(name) || reads_variables));
    }
    // The variables of flags are listed with the flags.
    let of_flags = definition().get_arguments().filter_map(|flag| Argument::of(flag).variable).collect();
    KVCTL.check_rows("variables", &(&names - &of_flags) - &error_codes());
}

/// A deserializer that only records the fields of a struct.
struct Fields<'a>(&'a mut Vec<&'static str>);

impl<'de> de::Deserializer<'de> for Fields<'_> {
    type Error = de::value::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.extend(fields);
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there are no values"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[test]
fn every_key_of_the_settings_file_has_an_entry() {
    let mut keys = Vec::new();
    settings::File::deserialize(Fields(&mut keys)).unwrap_err();
    let kvctl = definition();
    // A key with a dash is another spelling.
    let rows = keys.iter().filter(|key| !key.contains('-')).map(|key| {
        let long = key.replace('_', "-");
        let flag = kvctl.get_arguments().find(|flag| flag.get_long() == Some(&long));
        let Argument { default, variable, meaning, .. } = Argument::of(flag.expect("each key has a flag"));
        [code(key), code(&format!("--{long}")), code(&variable.unwrap_or_default()), default, meaning]
    });
    SETTINGS.check("keys", &table(&["key", "flag", "variable", "default", "meaning"], rows));

    let page = SETTINGS.text();
    let (example, _) = page.split_once("```toml\n").unwrap().1.split_once("```").unwrap();
    toml::from_str::<settings::File>(example).unwrap();
}

#[test]
fn every_exit_code_has_an_entry() {
    ERRORS.check_rows("exit codes of kvctl", Exit::ALL.map(|exit| exit as u8));
}

/// Returns the codes of the client library, and those that `kvctl` passes to `Failure::new`.
fn error_codes() -> BTreeSet<String> {
    let library = source::files("crates/client/src/error.rs");
    let mut codes: BTreeSet<String> = source::capitals(&library[0]).into_iter().collect();
    for file in sources() {
        for argument in source::arguments(&file, "Failure::new", 1) {
            match source::literal(argument) {
                Some("") => {}
                Some(code) => codes.extend([code.to_owned()]),
                // The code is in a variable, so each literal of the file may be one.
                None => codes.extend(source::capitals(&file)),
            }
        }
    }
    codes
}

#[test]
fn every_error_code_has_an_entry_with_its_exit_codes() {
    let rows = ERRORS.check_rows("error codes", error_codes());
    for file in sources() {
        let [exits, codes] = [0, 1].map(|index| source::arguments(&file, "Failure::new", index));
        for (exit, name) in exits.into_iter().zip(codes) {
            let exit = Exit::ALL.into_iter().find(|known| exit == format!("Exit::{known:?}"));
            let row = rows.iter().find(|row| source::literal(name).is_some_and(|name| row[0] == code(name)));
            if let (Some(exit), Some(row)) = (exit, row) {
                let number = (exit as u8).to_string();
                assert!(
                    row[1].split(", ").any(|it| it == number),
                    "errors.md: {name} also exits with {number}"
                );
            }
        }
    }
}
