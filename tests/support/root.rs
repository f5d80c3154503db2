//! Resources that need root: small file systems, file systems that can be frozen, and processes with little
//! memory. Tests that need them are ignored by default, and fail if they can't create them. Everything is
//! removed at the end of a test, even if it fails.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// Runs a command and returns its standard output.
///
/// # Errors
/// The error output of the command.
pub fn run(command_line: &[&str]) -> Result<String, String> {
    let mut command = Command::new(command_line[0]);
    let output = command.args(&command_line[1..]).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{}: {error}", command_line[0]))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("{}: {}", command_line.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}

/// A small file system. It is unmounted when this is dropped.
pub struct Mount {
    at: PathBuf,
    is_frozen: bool,
}

impl Mount {
    /// Mounts a file system in memory, with this size in MiB.
    ///
    /// # Errors
    /// The reason why it can't be mounted.
    pub fn in_memory(at: &Path, mib: u64) -> Result<Mount, String> {
        let size = format!("size={mib}m");
        Mount::made_by(at, &["mount", "-t", "tmpfs", "-o", &size, "tmpfs", &at.display().to_string()])
    }

    /// Mounts an ext4 file system with this size in MiB. Its data is in a file next to the mount point. It
    /// can be frozen.
    ///
    /// # Errors
    /// The reason why it can't be mounted.
    pub fn in_a_file(at: &Path, mib: u64) -> Result<Mount, String> {
        let image = at.with_extension("img");
        let file = std::fs::File::create(&image).map_err(|error| error.to_string())?;
        file.set_len(mib << 20).map_err(|error| error.to_string())?;
        let image = image.display().to_string();
        run(&["mkfs.ext4", "-q", "-F", &image])?;
        Mount::made_by(at, &["mount", "-o", "loop", &image, &at.display().to_string()])
    }

    fn made_by(at: &Path, command_line: &[&str]) -> Result<Mount, String> {
        std::fs::create_dir_all(at).map_err(|error| error.to_string())?;
        run(command_line)?;
        Ok(Mount { at: at.to_path_buf(), is_frozen: false })
    }

    /// Freezes the file system. All writes and syncs block until [`Mount::thaw`].
    ///
    /// # Errors
    /// The reason why it can't be frozen.
    pub fn freeze(&mut self) -> Result<(), String> {
        run(&["fsfreeze", "-f", &self.at.display().to_string()])?;
        self.is_frozen = true;
        Ok(())
    }

    /// Thaws the file system.
    ///
    /// # Errors
    /// The reason why it can't be thawed.
    pub fn thaw(&mut self) -> Result<(), String> {
        self.is_frozen = false;
        run(&["fsfreeze", "-u", &self.at.display().to_string()]).map(drop)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.is_frozen {
            let _may_fail = self.thaw();
        }
        // A lazy unmount, because a process that is being killed may still have open files.
        if let Err(error) = run(&["umount", "-l", &self.at.display().to_string()]) {
            eprintln!("{error}");
        }
    }
}

/// A cgroup with a memory limit. It is removed when this is dropped. Its processes must have ended before.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a cgroup with this memory limit in bytes, with version 1 or 2 of cgroups.
    ///
    /// # Errors
    /// The reason why it can't be created.
    pub fn with_memory(bytes: u64) -> Result<Cgroup, String> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let name = format!("synod-test-{}-{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed));
        let version_1 = Path::new("/sys/fs/cgroup/memory");
        let (parent, limit) = if version_1.is_dir() {
            (version_1, "memory.limit_in_bytes")
        } else {
            (Path::new("/sys/fs/cgroup"), "memory.max")
        };
        let cgroup = Cgroup(parent.join(name));
        let made = std::fs::create_dir(&cgroup.0)
            .and_then(|()| std::fs::write(cgroup.0.join(limit), bytes.to_string()));
        made.map(|()| cgroup).map_err(|error| format!("a cgroup in {}: {error}", parent.display()))
    }

    /// Returns the beginning of a command line that runs a program in this cgroup.
    pub fn command_prefix(&self) -> Vec<String> {
        let script = format!("echo $$ > {}/cgroup.procs && exec \"$0\" \"$@\"", self.0.display());
        vec!["sh".to_string(), "-c".to_string(), script]
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // The kernel releases the cgroup a moment after its last process has ended.
        for _ in 0..100 {
            if std::fs::remove_dir(&self.0).is_ok() {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        eprintln!("{} is left", self.0.display());
    }
}
