//! Sets the limits of the module's memory, and makes the module smaller.

/// Maximum size of the memory. Beyond it, an allocation fails and the module traps.
const MEMORY_BYTES_MAX: usize = 512 << 20;
/// Size of the stack, the same as that of a native main thread.
const STACK_BYTES: usize = 8 << 20;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_ARCH").is_ok_and(|arch| arch == "wasm32") {
        println!("cargo::rustc-link-arg=--max-memory={MEMORY_BYTES_MAX}");
        println!("cargo::rustc-link-arg=-zstack-size={STACK_BYTES}");
        // Indexes take as few bytes as they need, instead of five. The linker allows that only without debug information.
        if std::env::var("DEBUG").is_ok_and(|debug| debug == "false") {
            println!("cargo::rustc-link-arg=--compress-relocations");
        }
    }
}
