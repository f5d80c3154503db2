//! `cargo x site`: builds the laboratory and the judge as WebAssembly, the editor with npm and the pages with
//! mdBook, checks all links, and writes the site to a folder.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use lexopt::prelude::*;
use site::folder::{self, Files};
use site::{Engine, Kind, Site, contents, links, repository};

const HELP: &str = "\
cargo x site [FOLDER] [--toolchain FOLDER]

Writes the course, the manual and the laboratory as static files, for any web host.

  FOLDER              a new or empty folder, or an earlier site [default: target/site]
  --toolchain FOLDER  builds the WebAssembly with bin/cargo and bin/rustc of this folder

It needs mdBook, npm and Rust's target for WebAssembly: see docs/contributing/publish-site.md.";
const TARGET: &str = "wasm32-unknown-unknown";

#[derive(Default)]
struct Args {
    folder: Option<PathBuf>,
    toolchain: Option<PathBuf>,
    help: bool,
}

fn main() -> ExitCode {
    match parse_args() {
        Ok(Args { help: true, .. }) => println!("{HELP}"),
        Ok(args) => {
            if let Err(error) = build(&args) {
                eprintln!("error: {error:#}");
                return ExitCode::FAILURE;
            }
        }
        Err(error) => {
            eprintln!("error: {error}\n\n{HELP}");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

fn parse_args() -> Result<Args> {
    let mut args = Args::default();
    let mut parser = lexopt::Parser::from_env();
    while let Some(arg) = parser.next()? {
        match arg {
            Long("toolchain") => args.toolchain = Some(std::path::absolute(parser.value()?)?),
            Short('h') | Long("help") => args.help = true,
            Value(folder) if args.folder.is_none() => args.folder = Some(std::path::absolute(folder)?),
            _ => return Err(arg.unexpected().into()),
        }
    }
    Ok(args)
}

fn build(args: &Args) -> Result<()> {
    let target = repository().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));
    let destination = args.folder.clone().unwrap_or_else(|| target.join("site"));
    folder::check_writable(&destination)?;
    check_tools(args)?;

    let site = Site::find(repository(), Engine::WebAssembly)?;
    let mut files = build_book(&site, &target.join("lab/book"))?;
    for (address, _, _) in site.files().filter(|(_, kind, _)| *kind != Kind::Markdown) {
        files.insert(address.to_owned(), site.read(address)?);
    }
    files.extend(build_editor(&target.join("lab/editor.js"))?);
    let broken = links::broken(&files);
    ensure!(broken.is_empty(), "the site has broken links:\n{}", broken.join("\n"));
    files.extend(build_modules(args, &target.join("lab"))?);

    folder::update(&destination, &files)?;
    println!("Wrote {} files to {}. Any web server can serve them.", files.len(), destination.display());
    Ok(())
}

/// Names all missing tools at once, before anything is built.
fn check_tools(args: &Args) -> Result<()> {
    let mut missing = Vec::new();
    if Command::new("mdbook").arg("--version").output().is_err() {
        missing.push("mdBook is missing; `cargo install --locked mdbook` installs it".to_owned());
    }
    if Command::new("npm").arg("--version").output().is_err() {
        missing.push("npm is missing; it comes with Node.js".to_owned());
    }
    let mut rustc = rust_tool(args, "rustc");
    let libraries = rustc.args(["--print", "target-libdir", "--target", TARGET]).output();
    let libraries = libraries.with_context(|| format!("cannot run {}", rustc.get_program().display()))?;
    if !Path::new(String::from_utf8_lossy(&libraries.stdout).trim()).is_dir() {
        missing.push(format!(
            "Rust's target for WebAssembly is missing; `rustup target add {TARGET}` installs it"
        ));
    }
    ensure!(missing.is_empty(), missing.join("\nerror: "));
    Ok(())
}

/// Runs mdBook in the folder `work`, and returns its files.
fn build_book(site: &Site, work: &Path) -> Result<Files> {
    let mut sources = folder::read(&repository().join("tools/site/theme"))?;
    sources.insert("theme/favicon.svg".to_owned(), site.read("favicon.svg")?);
    sources.insert("src/SUMMARY.md".to_owned(), contents::summary(site)?.into());
    for (address, _, path) in site.files().filter(|(_, kind, _)| *kind == Kind::Markdown) {
        sources.insert(format!("src/{}", contents::chapter_file(address)), site.markdown(path)?.into());
    }
    folder::update(work, &sources)?;
    run(Command::new("mdbook").arg("build").arg(work))?;
    Ok(folder::read(&work.join("book"))?)
}

/// Bundles the editor with its packages in the file `bundle`. Returns it, and the licenses of the packages.
fn build_editor(bundle: &Path) -> Result<Files> {
    let page = repository().join("tools/exercise/web");
    let install = ["ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"];
    run(Command::new("npm").args(install).arg("--include=dev").current_dir(&page))?;
    let packages = page.join("node_modules");
    let mut esbuild = Command::new(packages.join(".bin/esbuild"));
    esbuild.arg(page.join("editor.js")).arg(format!("--outfile={}", bundle.display()));
    run(esbuild.args(["--bundle", "--minify", "--format=esm", "--log-level=warning"]))?;
    let mut licenses = String::new();
    for (path, text) in folder::read(&packages)? {
        if let Some(package) = path.strip_suffix("/LICENSE") {
            licenses += &format!("{package}\n\n{}\n\n", String::from_utf8_lossy(&text));
        }
    }
    Ok(Files::from([
        ("exercises/editor.js".to_owned(), read(bundle)?),
        ("exercises/licenses.txt".to_owned(), licenses.into()),
    ]))
}

/// Builds both WebAssembly modules at once, so that they share their dependencies.
fn build_modules(args: &Args, target: &Path) -> Result<Files> {
    let mut cargo = rust_tool(args, "cargo");
    cargo.args(["build", "--locked", "--manifest-path", "tools/lab/Cargo.toml"]);
    cargo.args(["--package", "lab-wasm", "--package", "exercise-wasm"]);
    cargo.args(["--profile", "wasm", "--target", TARGET, "--target-dir"]).arg(target);
    cargo.envs(args.toolchain.as_ref().map(|toolchain| ("RUSTC", toolchain.join("bin/rustc"))));
    run(&mut cargo)?;
    let built = target.join(TARGET).join("wasm");
    Ok(Files::from([
        ("lab/engine.wasm".to_owned(), read(&built.join("lab_wasm.wasm"))?),
        ("exercises/judge.wasm".to_owned(), read(&built.join("exercise_wasm.wasm"))?),
    ]))
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Returns a command that runs in the repository, where `rust-toolchain.toml` applies.
fn rust_tool(args: &Args, name: &str) -> Command {
    let program = args.toolchain.as_ref().map_or_else(|| name.into(), |folder| folder.join("bin").join(name));
    let mut command = Command::new(program);
    command.current_dir(repository());
    command
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "{program} failed ({status})");
    Ok(())
}
