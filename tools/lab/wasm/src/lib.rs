//! Exports [`lab::answer`] from a WebAssembly module. `instance.js` is the other side.
//!
//! One buffer holds the request, and then the response or the message of a panic. JavaScript reads and writes it
//! between calls, so no Rust code follows a raw pointer.

// Exporting a function needs `no_mangle`, which is unsafe because names can collide. These have a prefix.
#![expect(unsafe_code)]

use std::cell::RefCell;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Makes room for a request of `length` bytes.
#[unsafe(no_mangle)]
pub extern "C" fn lab_reserve(length: usize) {
    BUFFER.take();
    BUFFER.set(vec![0; length]);
}

/// Returns the address of the buffer.
#[unsafe(no_mangle)]
pub extern "C" fn lab_address() -> *mut u8 {
    BUFFER.with_borrow_mut(Vec::as_mut_ptr)
}

/// Returns the number of bytes in the buffer.
#[unsafe(no_mangle)]
pub extern "C" fn lab_length() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Replaces the request by its response. After a trap, the buffer has the message of the panic, or is empty.
#[unsafe(no_mangle)]
pub extern "C" fn lab_answer() {
    std::panic::set_hook(Box::new(|panic| BUFFER.set(panic.payload_as_str().unwrap_or("a panic").into())));
    let request = BUFFER.take();
    let request = str::from_utf8(&request).expect("a request is UTF-8");
    BUFFER.set(lab::answer(request).into_bytes());
}
