//! Reads and writes folders as a whole. An update removes only the files that an earlier update wrote.

use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::{fs, io};

/// The file that lists the others that [`update`] wrote.
const RECORD: &str = ".synod-site";

/// The contents of files, by their paths in a folder.
pub type Files = BTreeMap<String, Vec<u8>>;

/// Reads all files below `folder`.
///
/// # Errors
/// If one can't be read.
pub fn read(folder: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    for name in files_in(folder)? {
        let file = folder.join(&name);
        files.insert(name, fs::read(&file).map_err(naming(&file))?);
    }
    Ok(files)
}

/// Checks that [`update`] may write to a folder.
///
/// # Errors
/// Unless the folder is missing, empty, or the result of an update.
pub fn check_writable(folder: &Path) -> io::Result<()> {
    if !folder.exists() || folder.join(RECORD).exists() {
        return Ok(());
    }
    if fs::read_dir(folder).map_err(naming(folder))?.next().is_none() {
        return Ok(());
    }
    let folder = folder.display();
    Err(io::Error::other(format!(
        "{folder} has files that `cargo x site` didn't write; name a new or empty folder"
    )))
}

/// Replaces the files of the last update. Files that somebody else added stay.
///
/// # Errors
/// The same as [`check_writable`], and if a file can't be removed or written.
pub fn update(folder: &Path, files: &Files) -> io::Result<()> {
    check_writable(folder)?;
    let record = fs::read_to_string(folder.join(RECORD)).unwrap_or_default();
    let is_inside =
        |name: &&str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    for file in record.lines().filter(is_inside).map(|name| folder.join(name)).filter(|file| file.is_file()) {
        fs::remove_file(&file).map_err(naming(&file))?;
    }
    // The record comes first, so that the next update accepts what an interrupted one left.
    let names: String = files.keys().map(|name| format!("{name}\n")).collect();
    write(&folder.join(RECORD), names.as_bytes())?;
    for (name, bytes) in files {
        write(&folder.join(name), bytes)?;
    }
    Ok(())
}

fn write(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = file.parent().unwrap_or(file);
    fs::create_dir_all(folder).and_then(|()| fs::write(file, bytes)).map_err(naming(file))
}

/// Returns the sorted paths of all files below `folder`, without those that npm installed.
pub(crate) fn files_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder).map_err(naming(folder))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !entry.file_type()?.is_dir() {
            names.push(name);
        } else if name != "node_modules" {
            names.extend(files_in(&entry.path())?.iter().map(|inner| format!("{name}/{inner}")));
        }
    }
    names.sort();
    Ok(names)
}

/// Adds a path to the message of an error.
pub(crate) fn naming(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(names: &[&str]) -> Files {
        names.iter().map(|name| ((*name).to_owned(), Vec::new())).collect()
    }

    #[test]
    fn an_update_removes_only_its_own_files() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("site");
        update(&folder, &files(&["a/old.html", "index.html"])).unwrap();
        fs::write(folder.join("CNAME"), "").unwrap();
        update(&folder, &files(&["index.html"])).unwrap();
        assert_eq!(files_in(&folder).unwrap(), [RECORD, "CNAME", "index.html"]);

        fs::write(parent.path().join("outside"), "").unwrap();
        fs::write(folder.join(RECORD), "../outside\n").unwrap();
        update(&folder, &files(&[])).unwrap();
        assert!(parent.path().join("outside").exists());
    }

    #[test]
    fn a_folder_with_other_files_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        check_writable(folder.path()).unwrap();
        fs::write(folder.path().join("index.html"), "mine").unwrap();
        let error = update(folder.path(), &files(&["index.html"])).unwrap_err();
        assert!(error.to_string().contains("name a new or empty folder"), "{error}");
        assert_eq!(fs::read(folder.path().join("index.html")).unwrap(), b"mine");
    }
}
