//! The files of the site: everything in `docs`, the files that its pages link to, and the pages of the laboratory and
//! the exercises.
//!
//! No other file has an address, so a server that looks up addresses here reveals nothing else.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::folder::{files_in, naming};
use crate::{experiments, html, markdown, paths};

/// The folders of the laboratory's page, with their addresses.
const PAGE_FOLDERS: [(&str, &str); 2] =
    [("lab", "tools/lab/web"), ("lab/console", "crates/live-console/web")];
/// The files that plain pages load, with their addresses.
const PLAIN_FILES: [(&str, &str); 2] =
    [("plain.css", "tools/site/plain.css"), ("favicon.svg", "crates/live-console/web/icon.svg")];

/// Returns the root of the repository in which this program was built.
#[must_use]
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the package is in tools/site")
}

/// The files of the site.
pub struct Site {
    root: PathBuf,
    engine: Engine,
    /// The kind and path of each file, by address.
    files: BTreeMap<String, (Kind, String)>,
}

/// How a file of the repository appears on the site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// As a page.
    Markdown,
    /// As a page with the file's text, or with the names of a folder's files.
    Source,
    /// Unchanged.
    Verbatim,
}

/// Where the laboratory's page sends its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// To the server of `cargo lab`.
    Server,
    /// To a worker in the browser.
    WebAssembly,
}

impl Site {
    /// Finds the files in the repository at `root`.
    ///
    /// # Errors
    /// If a folder or a page can't be read.
    pub fn find(root: &Path, engine: Engine) -> io::Result<Site> {
        let mut site = Site { root: root.to_owned(), engine, files: BTreeMap::new() };
        site.add_with_links(paths::START)?;
        for name in files_in(&root.join("docs"))?.iter().filter(|name| !is_hidden(name)) {
            site.add_with_links(&format!("docs/{name}"))?;
        }
        let editor = (engine == Engine::WebAssembly).then_some(("exercises", "tools/exercise/web"));
        for (address, folder) in PAGE_FOLDERS.into_iter().chain(editor) {
            for name in files_in(&root.join(folder))? {
                if !is_hidden(&name) && !name.ends_with(".d.ts") && !name.ends_with(".json") {
                    site.add_verbatim(&format!("{address}/{name}"), &format!("{folder}/{name}"));
                }
            }
        }
        // The console's own page needs a cluster.
        site.files.remove("lab/console/index.html");
        let (folder, names): (_, &[_]) = match engine {
            Engine::Server => ("tools/lab/server", &["engine.js"]),
            Engine::WebAssembly => ("tools/lab/wasm", &["engine.js", "worker.js", "instance.js"]),
        };
        for name in names {
            site.add_verbatim(&format!("lab/{name}"), &format!("{folder}/{name}"));
        }
        for (address, path) in PLAIN_FILES {
            site.add_verbatim(address, path);
        }
        Ok(site)
    }

    /// Returns the address, kind and path of each file.
    pub fn files(&self) -> impl Iterator<Item = (&str, Kind, &str)> {
        self.files.iter().map(|(address, (kind, path))| (address.as_str(), *kind, path.as_str()))
    }

    /// Returns the file at an address, with Markdown as a plain page.
    ///
    /// # Errors
    /// If the site has no such file, or it can't be read.
    pub fn read(&self, address: &str) -> io::Result<Vec<u8>> {
        let (kind, path) = self.files.get(address).ok_or(io::ErrorKind::NotFound)?;
        let file = self.root.join(path);
        Ok(match kind {
            Kind::Markdown => html::from_markdown(address, &self.markdown(path)?).into(),
            Kind::Source if file.is_dir() => {
                html::from_source(address, path, &files_in(&file)?.join("\n")).into()
            }
            Kind::Source => html::from_source(address, path, &self.text(path)?).into(),
            Kind::Verbatim => fs::read(&file).map_err(naming(&file))?,
        })
    }

    /// Returns a page with links to addresses instead of files, and with links below its experiments. A lesson or
    /// puzzle has only its introduction, and a link to the laboratory.
    ///
    /// # Errors
    /// If the file can't be read.
    pub fn markdown(&self, path: &str) -> io::Result<String> {
        let text = self.text(path)?;
        let to_root = paths::to_root(&paths::address(path));
        let change = |link: &str| {
            let (file, fragment) = paths::split_fragment(link);
            let target = self.target(path, file)?;
            let address = paths::in_laboratory(&target).unwrap_or_else(|| paths::address(&target) + fragment);
            Some(format!("{to_root}{address}"))
        };
        let Some(lesson) = paths::in_laboratory(path) else {
            let mut page = experiments::add_links(&markdown::change_targets(&text, change), &to_root);
            if let Some(name) = paths::exercise(path).filter(|_| self.engine == Engine::WebAssembly) {
                let address = format!("{to_root}{}#exercise={name}", paths::address(paths::EDITOR));
                let link = format!("<a href=\"{address}\"><b>Solve it in your browser</b></a>");
                page = page.replacen('\n', &format!("\n\n<p class=\"solve\">{link}</p>\n\n"), 1);
            }
            return Ok(page);
        };
        let introduction = markdown::change_targets(markdown::introduction(&text), change);
        Ok(format!("{introduction}\n**[Open it in the laboratory]({to_root}{lesson})**\n"))
    }

    pub(crate) fn text(&self, path: &str) -> io::Result<String> {
        let file = self.root.join(path);
        Ok(String::from_utf8_lossy(&fs::read(&file).map_err(naming(&file))?).into_owned())
    }

    /// Returns the path of the other file that a link in `page` names. A folder stands for its README.
    pub(crate) fn target(&self, page: &str, file: &str) -> Option<String> {
        let path = paths::resolve(page, file).filter(|path| !file.is_empty() && !path.is_empty())?;
        if path == paths::EDITOR && self.engine == Engine::Server {
            // Only the static site has the editor. The page about the exercises must not lead to itself.
            return Some(
                if page == paths::EXERCISES { paths::PUBLISHING } else { paths::EXERCISES }.to_owned(),
            );
        }
        [format!("{path}/README.md"), path].into_iter().find(|path| self.root.join(path).exists())
    }

    fn add_with_links(&mut self, path: &str) -> io::Result<()> {
        let kind = if path.ends_with(".md") {
            Kind::Markdown
        } else if paths::is_picture(path) {
            Kind::Verbatim
        } else {
            Kind::Source
        };
        let is_new = self.files.insert(paths::address(path), (kind, path.to_owned())).is_none();
        if !is_new || kind != Kind::Markdown {
            return Ok(());
        }
        let text = self.text(path)?;
        for place in markdown::targets(&text) {
            let target = self.target(path, paths::split_fragment(&text[place]).0);
            if let Some(target) =
                target.filter(|target| ![paths::LABORATORY, paths::PLAY].contains(&&target[..]))
            {
                self.add_with_links(&target)?;
            }
        }
        for experiment in experiments::find(&text) {
            self.add_with_links(experiment.script)?;
        }
        Ok(())
    }

    fn add_verbatim(&mut self, address: &str, path: &str) {
        self.files.insert(address.to_owned(), (Kind::Verbatim, path.to_owned()));
    }
}

/// Whether a file or one of its folders begins with a dot, as those of editors and file managers do.
fn is_hidden(name: &str) -> bool {
    name.split('/').any(|part| part.starts_with('.'))
}
