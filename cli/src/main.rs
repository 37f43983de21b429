//! The `doldam` binary.

fn main() -> std::process::ExitCode {
    doldam::main()
}
