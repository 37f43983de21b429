//! The `doldam` binary.

#[global_allocator]
static ALLOCATOR: doldam::Allocator = doldam::Allocator;

fn main() -> std::process::ExitCode {
    doldam::main()
}
