//! Writes a table to a cluster as Parquet, and runs a SQL query on it.
//!
//! `cargo run --manifest-path client/object-store/datafusion/Cargo.toml -- 127.0.0.1:8020`

use std::sync::Arc;

use datafusion::dataframe::DataFrameWriteOptions;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::prelude::{ParquetReadOptions, SessionContext};
use doldam_client::Client;
use doldam_object_store::DoldamStore;

/// The URL of the table: `doldam://`, an arbitrary name for the cluster, and the path. The table is a single file,
/// which atomically replaces the file of an earlier run.
const EVENTS: &str = "doldam://cluster/tables/events.parquet";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [namenodes] = &arguments[..] else {
        return Err("usage: doldam-datafusion NAMENODE".into());
    };
    let store = DoldamStore::new(Client::connect(namenodes).await?);
    let context = SessionContext::new();
    let cluster = ObjectStoreUrl::parse("doldam://cluster")?;
    context.register_object_store(cluster.as_ref(), Arc::new(store));

    let events = "SELECT value AS id, value % 24 AS hour, value * 7 % 1000 AS bytes \
                  FROM generate_series(1, 1000000)";
    let events = context.sql(events).await?;
    events.write_parquet(EVENTS, DataFrameWriteOptions::new(), None).await?;

    context.register_parquet("events", EVENTS, ParquetReadOptions::default()).await?;
    let question = "SELECT hour, count(*) AS events, sum(bytes) AS bytes \
                    FROM events WHERE hour < 3 GROUP BY hour ORDER BY hour";
    context.sql(question).await?.show().await?;
    Ok(())
}
