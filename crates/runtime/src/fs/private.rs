//! Takes the permissions of other users away from files that an older release or a library has created.
//!
//! It only removes permissions. Some mounts don't allow that, which matters only if other users can then reach a file.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The permissions of the group and of other users.
const OTHERS: u32 = 0o077;
/// Marks a directory that many users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Restricts the entries of a directory whose names are the caller's own. The directory itself is restricted only if it
/// holds nothing else, because others may need their files in it.
pub(super) fn restrict_own(dir: &Path, is_own: fn(&str) -> bool) -> io::Result<()> {
    let mut own = Vec::new();
    let mut is_shared = mode_of(dir)? & STICKY != 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_own(&name) {
            own.push(entry.path());
        } else if name != "lost+found" {
            is_shared = true;
        }
    }
    let is_hidden = if is_shared { mode_of(dir)? & OTHERS == 0 } else { restrict(dir)? };
    for path in own {
        // A link may lead to another volume, which this directory doesn't hide.
        let is_private = restrict_tree(&path)? || (is_hidden && !path.is_symlink());
        if !is_private {
            let reason = format!(
                "other users can access {}, and its permissions can't be changed; make this user its owner, or mount \
                 the volume for this user alone",
                path.display()
            );
            return Err(io::Error::new(ErrorKind::PermissionDenied, reason));
        }
    }
    Ok(())
}

/// Restricts a file, or a directory with its contents. Returns whether other users are kept from all of it.
pub(crate) fn restrict_tree(path: &Path) -> io::Result<bool> {
    let is_private = restrict(path)?;
    if !path.is_dir() {
        return Ok(is_private);
    }
    let mut has_private_contents = true;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !entry.file_type()?.is_symlink() && entry.file_name() != "lost+found" {
            has_private_contents &= restrict_tree(&entry.path())?;
        }
    }
    Ok(is_private || has_private_contents)
}

/// Returns whether other users have no permissions afterwards. A file that has vanished gives them none.
fn restrict(path: &Path) -> io::Result<bool> {
    let restricted = mode_of(path).and_then(|mode| {
        if mode & OTHERS != 0 {
            // Some file systems refuse this and others ignore it, so only the resulting mode counts.
            let _checked_below = fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS));
        }
        mode_of(path)
    });
    match restricted {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        mode => Ok(mode? & OTHERS == 0),
    }
}

fn mode_of(path: &Path) -> io::Result<u32> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o7777)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open_directory(names: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for name in names {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
            fs::set_permissions(path.parent().unwrap(), Permissions::from_mode(0o755)).unwrap();
        }
        root
    }

    fn modes<const N: usize>(root: &Path, names: [&str; N]) -> [u32; N] {
        names.map(|name| mode_of(&root.join(name)).unwrap())
    }

    #[test]
    fn a_directory_with_only_own_files_becomes_private() {
        let root = open_directory(&["own", "own-tree/file", "lost+found/file"]);
        restrict_own(root.path(), |name| name.starts_with("own")).unwrap();
        assert_eq!(
            modes(root.path(), [".", "own", "own-tree", "own-tree/file"]),
            [0o700, 0o600, 0o700, 0o600]
        );
        assert_eq!(modes(root.path(), ["lost+found"]), [0o755]);
    }

    #[test]
    fn the_files_of_others_stay_as_they_are() {
        let root = open_directory(&["own", "notes"]);
        restrict_own(root.path(), |name| name == "own").unwrap();
        assert_eq!(modes(root.path(), [".", "own", "notes"]), [0o755, 0o600, 0o644]);
    }

    #[test]
    fn a_directory_on_another_volume_is_restricted_through_its_link() {
        let [root, volume] = [open_directory(&["own"]), open_directory(&["file"])];
        std::os::unix::fs::symlink(volume.path(), root.path().join("own-link")).unwrap();
        restrict_own(root.path(), |name| name.starts_with("own")).unwrap();
        assert_eq!(modes(volume.path(), [".", "file"]), [0o700, 0o600]);
    }
}
