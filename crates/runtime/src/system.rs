//! The system calls that differ between Linux and macOS. Only the clock matters for correctness; the others make a
//! node faster.

pub(crate) use implementation::{CLOCK, open_direct, read_ahead, set_thread_priority};

#[cfg(target_os = "linux")]
mod implementation {
    use std::fs::{File, OpenOptions};
    use std::num::NonZeroU64;
    use std::os::unix::fs::OpenOptionsExt as _;
    use std::path::Path;

    use rustix::fs::{Advice, OFlags, fadvise};
    use rustix::time::ClockId;

    /// A clock that continues while the machine is suspended, so that a lease expires during a suspend, too.
    pub(crate) const CLOCK: ClockId = ClockId::Boottime;

    /// Opens a file for direct I/O, if its file system supports that.
    pub(crate) fn open_direct(path: &Path) -> Option<File> {
        let flags = OFlags::DIRECT.bits().cast_signed();
        OpenOptions::new().read(true).write(true).custom_flags(flags).open(path).ok()
    }

    /// Asks the kernel to read a part of a file in the background.
    pub(crate) fn read_ahead(file: &File, offset: u64, length: u64) {
        let _hint = fadvise(file, offset, NonZeroU64::new(length), Advice::WillNeed);
    }

    /// Sets the nice value of this thread. If that fails, the thread still runs, but disturbs requests more.
    pub(crate) fn set_thread_priority(nice: i32) {
        let _hint = rustix::process::setpriority_process(Some(rustix::thread::gettid()), nice);
    }
}

#[cfg(target_os = "macos")]
mod implementation {
    use std::fs::File;
    use std::path::Path;

    use rustix::time::ClockId;

    /// Unlike on Linux, this clock continues while the machine is suspended.
    pub(crate) const CLOCK: ClockId = ClockId::Monotonic;

    pub(crate) fn open_direct(_: &Path) -> Option<File> {
        None
    }

    pub(crate) fn read_ahead(_: &File, _offset: u64, _length: u64) {}

    pub(crate) fn set_thread_priority(_nice: i32) {}
}
