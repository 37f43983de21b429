//! Generates the gRPC and message code from `wire/` without a system `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=wire");
    let services =
        ["client", "datanode", "admin", "backup", "hadoop", "members", "raft", "security"];
    let files = services.iter().chain(&["block_stream", "journal", "store"]);
    let files = files.map(|name| format!("doldam/v1/{name}.proto"));
    let descriptors = protox::compile(files, ["wire"])?;
    // The test `stored_fields` reads this list: the name of each type, and the number and type of its fields.
    let mut fields = String::new();
    for file in &descriptors.file {
        let mut enums: Vec<_> = file.enum_type.iter().map(|kind| (String::new(), kind)).collect();
        for message in &file.message_type {
            enums.extend(
                message.enum_type.iter().map(|kind| (format!("{}.", message.name()), kind)),
            );
            for field in &message.field {
                let kind = field.type_name().trim_start_matches(".doldam.v1.");
                fields += &format!("{} {} {kind}\n", message.name(), field.number());
            }
        }
        for (parent, kind) in enums {
            for value in &kind.value {
                fields += &format!("{parent}{} {} \n", kind.name(), value.number());
            }
        }
    }
    std::fs::write(std::env::var("OUT_DIR")? + "/fields.txt", fields)?;
    // Boxed, because most inodes and commands do not have these large fields.
    let boxed = [
        "FileRecord.tag",
        "Stamps.ending",
        "InodeRecord.versioning",
        "InodeRecord.version",
        "ObjectAttributes.lock",
        "PendingWrite.object",
        "PendingWrite.patched",
        "RequestId.fence",
        "CreateCommand.object",
        "CreateCommand.access",
        "CreateCommand.spare",
        "CreateOutcome.completed",
        "CreateRequest.spare",
        "CreateResponse.completed",
        "RenameCommand.access",
        "PendingWrite.access",
        "NewAccess.source",
        "NewAccess.readers",
        "ObjectInfo.settings",
        "CompleteCommand.object",
        "CompleteCommand.update",
        "CompleteRequest.update",
        "ObjectStart.end",
        "LocateResponse.object",
        "BlockRequest.backup",
        "Command.change.object",
        "SecurityCommand.change.kerberos",
    ];
    let with_box =
        |builder: tonic_prost_build::Builder, field| builder.boxed(format!(".doldam.v1.{field}"));
    boxed
        .into_iter()
        .fold(tonic_prost_build::configure(), with_box)
        .bytes(".")
        .compile_fds(descriptors)?;
    Ok(())
}
