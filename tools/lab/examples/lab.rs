//! A command line for authors of lessons. `docs/contributing/lessons.md` explains it.

use std::fmt::Write;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use lab::lesson::Lesson;
use lab::view::{Move, View};

const USAGE: &str = "\
usage: check FILE...   checks lessons and puzzles
       view FILE       prints the picture after a script, with the commands of all buttons
       answer          answers the request on standard input";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let output = match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["check", files @ ..] if !files.is_empty() => check(files),
        ["view", file] => {
            read(file).and_then(|text| lab::view(&lab::open(&text, None)?)).map(|view| describe(&view))
        }
        ["answer"] => {
            io::read_to_string(io::stdin()).map(|request| lab::answer(&request)).map_err(|e| e.to_string())
        }
        _ => Err(USAGE.to_string()),
    };
    let written = match &output {
        Ok(text) => writeln!(io::stdout(), "{}", text.trim_end()),
        Err(error) => writeln!(io::stderr(), "{error}"),
    };
    if output.is_ok() && written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn read(file: &str) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))
}

fn check(files: &[&str]) -> Result<String, String> {
    let check = |file: &str| {
        let path = Path::new(file).canonicalize().map_err(|error| error.to_string())?;
        let is_puzzle = path.parent().is_some_and(|folder| folder.ends_with("puzzles"));
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let name = format!("{}{stem}", if is_puzzle { lab::catalog::PUZZLE } else { "" });
        Lesson::parse(&name, &read(file)?)?.check()
    };
    let files = files.iter().filter(|file| !file.ends_with("README.md"));
    let mistakes: Vec<String> =
        files.filter_map(|file| Some(format!("{file}: {}", check(file).err()?))).collect();
    if mistakes.is_empty() { Ok("ok".to_string()) } else { Err(mistakes.join("\n")) }
}

fn describe(view: &View) -> String {
    let buttons =
        |moves: &[Move]| moves.iter().map(|m| format!(" [{}: {}]", m.label, m.line)).collect::<String>();
    let mut text = format!("{}\n", view.summary);
    for row in &view.rows {
        let _ =
            writeln!(text, "{} {}; {}\n {}", row.name, row.role, row.facts.join("; "), buttons(&row.moves));
        for cell in &row.cells {
            let conflict = if cell.conflict { " (conflict)" } else { "" };
            let _ = writeln!(
                text,
                "  cell {} {} {} {}{conflict}",
                cell.label, cell.text, cell.meaning, cell.note
            );
        }
        for pending in &row.pending {
            let _ =
                writeln!(text, "  pending {}: {}{}", pending.title, pending.detail, buttons(&pending.moves));
        }
    }
    let marks = view.diagram.marks.iter().filter(|mark| !mark.caption.text.is_empty());
    let marks: Vec<String> =
        marks.map(|mark| format!("{} {}", view.rows[mark.row].name, mark.caption.text)).collect();
    let _ = writeln!(text, "moves:{}\ndiagram: {}", buttons(&view.moves), marks.join(" | "));
    for error in &view.errors {
        let _ = writeln!(text, "step {} was refused: {}", error.step + 1, error.text);
    }
    if let Some(violation) = &view.violation {
        let _ =
            writeln!(text, "step {} violated {}: {}", violation.step + 1, violation.property, violation.text);
    }
    text + "output of the last step:\n" + &view.output.join("\n")
}
