//! Generates the gRPC and message code from `wire/` without a system `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=wire");
    let services =
        ["client", "datanode", "admin", "backup", "hadoop", "members", "raft", "security"];
    let files = services.iter().chain(&["block_stream", "journal", "store"]);
    let files = files.map(|name| format!("doldam/v1/{name}.proto"));
    let descriptors = protox::compile(files, ["wire"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
