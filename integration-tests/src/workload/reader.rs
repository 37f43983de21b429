//! A workload client that only reads.

use std::sync::Arc;

use doldam_client::Client;
use doldam_runtime::random::{Random, SeededRandom};

use super::Shared;

/// Reads and checks random files of all writers until the workload stops.
pub(super) async fn run(client: Client, random: SeededRandom, shared: Arc<Shared>) {
    while !shared.is_stopping() {
        let begun = {
            let mut history = shared.history();
            let files = history.files();
            let index = random.below(files.len().max(1) as u64) as usize;
            files.get(index).map(|path| history.begin_read(path))
        };
        let Some(begun) = begun else {
            tokio::task::yield_now().await;
            continue;
        };
        if let Some(content) = shared.try_read(&client, begun.path()).await {
            let verdict = shared.history().seen(&begun, &content);
            shared.check(verdict);
        }
    }
}
