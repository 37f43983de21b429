//! The example from README.md: writes one line to a file and reads its first word back.
//!
//! `cargo run -p doldam-client --example readme -- 127.0.0.1:8020`

use tokio::io::AsyncWriteExt;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let namenode = std::env::args().nth(1).ok_or("usage: readme NAMENODE")?;

    let client = doldam_client::Client::connect(&namenode).await?;
    let mut file = client.create("/logs/app.log").parents(true).open().await?;
    file.write_all(b"hello\n").await?;
    file.close().await?; // The file is now visible and durable.

    let reader = client.open("/logs/app.log").await?;
    let bytes = reader.read_at(0, 5).await?; // The bytes are verified before they are returned.

    println!("{}", String::from_utf8_lossy(&bytes));
    Ok(())
}
