//! A client that executes instructions from its standard input, for chaos tests that kill clients. Usage:
//! `doldam-writer NAMENODE`.

use std::process::ExitCode;

use doldam_integration_tests::workload::scripted_client::obey;

// The runtime's worker thread keeps renewing leases while the main thread blocks on the next input line.
#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    let Some(namenode) = std::env::args().nth(1) else {
        eprintln!("doldam-writer NAMENODE");
        return ExitCode::from(2);
    };
    obey(&namenode).await;
    ExitCode::SUCCESS
}
