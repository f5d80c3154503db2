//! The server and its command line.

fn main() -> std::process::ExitCode {
    service::main::<job_queue::Queue>()
}
