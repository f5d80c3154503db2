//! `cargo exercise`: lists the exercises, writes a starter, or judges a solution.

mod new;
mod verdict;

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use exercise::sources::{Language, Variant};
use exercise::{Exercise, Options};
use lexopt::prelude::*;

const HELP: &str = "\
cargo exercise list
cargo exercise new NAME [--language python|javascript|rust] [--broken|--reference] DIR
cargo exercise NAME [OPTIONS] -- COMMAND...

Write a protocol of the course in any language, and have it judged. See docs/guide/exercises/README.md.

`new` writes the statement and a starter into DIR:
  --language L  [default: python]
  --broken      a nearly correct solution to repair, instead of the starter
  --reference   a correct solution

The judge exits with 0 if the solution passes, and with 9 if it fails:
  --step S      judges a part of `store`: election, replication, restarts or reads [default: reads, which is all]
  --nodes N     3, or 5 for `paxos` and `store` [default: 3]
  --runs N      the number of random runs [default: as many as fit into a fixed budget; a pass prints it]
  --seed N      the seed of the random runs [default: 0]
  --timeout T   the time limit of one step [default: 5s]
  --save DIR    the folder for counterexamples [default: counterexamples]
  --json        prints the report as JSON";

enum Task {
    Print(String),
    New(Exercise, Language, Variant, PathBuf),
    Judge(verdict::Request),
}

fn main() -> ExitCode {
    let done = match parse_args() {
        Ok(Task::Print(text)) => Ok((text, 0)),
        Ok(Task::New(exercise, language, variant, folder)) => {
            new::write(exercise, language, variant, &folder).map(|text| (text, 0))
        }
        Ok(Task::Judge(request)) => request.judge(),
        Err(error) => {
            eprintln!("error: {error}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok((text, code)) => {
            // A closed pipe doesn't change the verdict.
            let _ = writeln!(std::io::stdout(), "{text}");
            ExitCode::from(code)
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn parse_args() -> Result<Task> {
    let mut all = std::env::args_os().skip(1);
    let own: Vec<OsString> = all.by_ref().take_while(|arg| arg != "--").collect();
    let mut parser = lexopt::Parser::from_args(own.iter().skip(1));
    match own.first() {
        _ if own.iter().any(|arg| arg == "-h" || arg == "--help") || own == ["help"] => {
            Ok(Task::Print(HELP.to_string()))
        }
        None => bail!("name an exercise, or list them with `cargo exercise list`"),
        Some(word) if word == "list" => {
            parser.next()?.map_or_else(|| Ok(Task::Print(new::list())), |arg| Err(arg.unexpected().into()))
        }
        Some(word) if word == "new" => parse_new(parser),
        Some(name) => parse_judge(find(name)?, parser, all.collect()),
    }
}

fn parse_new(mut parser: lexopt::Parser) -> Result<Task> {
    let mut language = Language::Python;
    let mut variant = Variant::Starter;
    let mut words = Vec::new();
    while let Some(arg) = parser.next()? {
        match arg {
            Long("language") => {
                let name = parser.value()?;
                let found =
                    Language::ALL.into_iter().find(|language| name.eq_ignore_ascii_case(language.name()));
                language = found.context("there are starters for python, javascript and rust")?;
            }
            Long("broken") => variant = Variant::Broken,
            Long("reference") => variant = Variant::Reference,
            Value(word) => words.push(word),
            _ => return Err(arg.unexpected().into()),
        }
    }
    let [name, folder] = &words[..] else { bail!("`new` takes the name of an exercise and a folder") };
    Ok(Task::New(find(name)?, language, variant, folder.into()))
}

fn parse_judge(exercise: Exercise, mut parser: lexopt::Parser, command: Vec<OsString>) -> Result<Task> {
    let name = exercise.name();
    ensure!(
        !command.is_empty(),
        "put your program after `--`, as in `cargo exercise {name} -- python3 {name}.py`"
    );
    let mut request = verdict::Request {
        exercise,
        command,
        options: Options::default(),
        timeout: exercise::process::TIMEOUT,
        folder: "counterexamples".into(),
        json: false,
    };
    while let Some(arg) = parser.next()? {
        match arg {
            Long(option @ ("nodes" | "step")) => {
                let option = option.to_string();
                let value = parser.value()?.string()?;
                request
                    .options
                    .rules
                    .set(exercise, &option, &value)
                    .map_err(|rule| anyhow!("--{option}: {rule}"))?;
            }
            Long("runs") => {
                request.options.runs = Some(parser.value()?.parse().context("--runs takes a number")?)
            }
            Long("seed") => {
                request.options.seed = parser.value()?.parse().context("--seed takes a number")?
            }
            Long("timeout") => {
                let timeout = textfile::units::duration(&parser.value()?.string()?).ok();
                request.timeout = timeout
                    .filter(|time| !time.is_zero())
                    .context("--timeout takes a duration such as 30s")?;
            }
            Long("save") => request.folder = parser.value()?.into(),
            Long("json") => request.json = true,
            _ => return Err(arg.unexpected().into()),
        }
    }
    Ok(Task::Judge(request))
}

fn find(name: &OsStr) -> Result<Exercise> {
    let names = Exercise::ALL.map(Exercise::name).join(", ");
    name.to_str()
        .and_then(Exercise::named)
        .with_context(|| format!("there is no exercise {name:?}; choose from {names}"))
}

/// Returns a word as a shell needs it.
fn quoted(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy().replace(|c: char| c.is_control() && c != '\n', "?");
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_./=".contains(c));
    if is_plain { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
