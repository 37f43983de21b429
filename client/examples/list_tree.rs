//! Lists a directory recursively, in bounded memory regardless of the size of the tree.
//!
//! `cargo run -p doldam-client --example list_tree -- 127.0.0.1:8020 /`

use doldam_client::Client;
use futures::TryStreamExt;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [namenodes, root] = &arguments[..] else {
        return Err("usage: list_tree NAMENODE REMOTE".into());
    };
    let client = Client::connect(namenodes).await?;

    let mut entries = client.walk(root);
    while let Some(entry) = entries.try_next().await? {
        if entry.is_dir() {
            println!("{}/", entry.path);
        } else {
            println!("{} ({} bytes)", entry.path, entry.length);
        }
    }
    Ok(())
}
