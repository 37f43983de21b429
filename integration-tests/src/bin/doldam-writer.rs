//! A client that does what its standard input says, for storms that kill clients: `doldam-writer NAMENODE`.

use std::process::ExitCode;

use doldam_integration_tests::workload::scripted_client::obey;

// Threads of its own keep leases renewed while this one waits for the next line.
#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    let Some(namenode) = std::env::args().nth(1) else {
        eprintln!("doldam-writer NAMENODE");
        return ExitCode::from(2);
    };
    obey(&namenode).await;
    ExitCode::SUCCESS
}
