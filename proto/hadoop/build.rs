//! Generates the message code from `wire/` without a system `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=wire");
    let files = ["rpc", "namenode", "transfer"].map(|name| format!("hadoop/{name}.proto"));
    let descriptors = protox::compile(files, ["wire"])?;
    // A listing has a thousand statuses, mostly without locations.
    let builder = tonic_prost_build::configure().bytes(".").boxed("FileStatus.locations");
    builder.compile_fds(descriptors)?;
    Ok(())
}
