//! Keeps deeply nested values from overflowing the stack. Serde, `Clone` and `Drop` recurse once for each level of a
//! list or tree, so they run on a large stack, and reading and writing fail before it is used up.

use std::io::{self, Read, Write};

use serde_json::ser::Formatter;

/// Size of a large stack, in bytes. Only the part that is used takes memory.
pub(crate) const STACK_BYTES: usize = 256 << 20;
/// Minimum free part of a stack that counts as large, in bytes.
const FREE_BYTES_MIN: usize = STACK_BYTES - (16 << 20);
/// Maximum part of the stack that reading or writing a value may use, in bytes.
pub(crate) const USED_BYTES_MAX: usize = 208 << 20;
/// The same for the trial before a checkpoint. It is lower, because the build that reads the checkpoint may need more.
pub(crate) const TRIAL_BYTES_MAX: usize = 128 << 20;
/// Maximum number of nested arrays and objects that `serde_json` reads.
const JSON_LEVELS_MAX: usize = 127;

/// Runs a function on a large stack, in the calling thread.
pub fn on_large_stack<T>(run: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(FREE_BYTES_MIN, STACK_BYTES, run)
}

/// Runs a recursive function on a large stack. Its stream fails once it has used this many bytes of the stack.
pub(crate) fn limited<S, T>(
    stream: S,
    used_bytes_max: usize,
    run: impl FnOnce(&mut Limited<S>) -> Result<T, String>,
) -> Result<T, String> {
    on_large_stack(|| {
        let free_bytes_min = stacker::remaining_stack().unwrap_or(0).saturating_sub(used_bytes_max);
        let mut limited = Limited { stream, free_bytes_min, is_exceeded: false };
        let result = run(&mut limited);
        if limited.is_exceeded { Err("it nests too deeply".to_owned()) } else { result }
    })
}

/// A stream that fails while too little of the stack is free.
pub(crate) struct Limited<S> {
    stream: S,
    free_bytes_min: usize,
    is_exceeded: bool,
}

impl<S> Limited<S> {
    fn checked(&mut self) -> io::Result<&mut S> {
        self.is_exceeded |= stacker::remaining_stack().is_some_and(|free| free < self.free_bytes_min);
        if self.is_exceeded { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(&mut self.stream) }
    }
}

impl<S: Read> Read for Limited<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.checked()?.read(buffer)
    }
}

impl<S: Write> Write for Limited<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.checked()?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Writes compact JSON, but no more levels than `serde_json` reads. Any stack has room for them.
#[derive(Default)]
pub(crate) struct ShallowJson {
    levels: usize,
}

impl ShallowJson {
    fn open(&mut self, output: &mut (impl Write + ?Sized), bracket: u8) -> io::Result<()> {
        self.levels += 1;
        if self.levels > JSON_LEVELS_MAX {
            return Err(io::Error::other(format!("it nests more than {JSON_LEVELS_MAX} levels deep")));
        }
        output.write_all(&[bracket])
    }

    fn close(&mut self, output: &mut (impl Write + ?Sized), bracket: u8) -> io::Result<()> {
        self.levels -= 1;
        output.write_all(&[bracket])
    }
}

impl Formatter for ShallowJson {
    fn begin_array<W: Write + ?Sized>(&mut self, output: &mut W) -> io::Result<()> {
        self.open(output, b'[')
    }

    fn end_array<W: Write + ?Sized>(&mut self, output: &mut W) -> io::Result<()> {
        self.close(output, b']')
    }

    fn begin_object<W: Write + ?Sized>(&mut self, output: &mut W) -> io::Result<()> {
        self.open(output, b'{')
    }

    fn end_object<W: Write + ?Sized>(&mut self, output: &mut W) -> io::Result<()> {
        self.close(output, b'}')
    }
}
