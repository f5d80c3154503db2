//! The server and its command line.

fn main() -> std::process::ExitCode {
    synod::service::main::<job_queue::Queue>()
}
