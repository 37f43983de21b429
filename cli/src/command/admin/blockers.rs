//! Names the files that an operation waits for, each with a command that helps.

use doldam_client::{BlockingFile, ClusterStatus, FsPath, NodeId, NodeState};
use doldam_proto::trash::is_in_trash;

/// Quotes `word` for a shell, if necessary.
fn quoted(word: &str) -> String {
    if word.chars().all(|it| it.is_alphanumeric() || "/._-=:+,@".contains(it)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Describes a file that keeps a datanode or a data directory in service.
pub(super) fn describe(file: &BlockingFile) -> String {
    let path = quoted(&file.path);
    match &file.writer {
        Some(writer) => format!(
            "{path}, which {writer} is writing (to close it: `doldam admin recover-lease {path}`)"
        ),
        None => format!("{path} ({})", hint(&file.path)),
    }
}

/// Suggests a command for a closed file whose blocks cannot be replicated.
pub(super) fn hint(path: &str) -> String {
    if let Some((directory, rest)) = path.split_once("/.snapshot/") {
        let directory = if directory.is_empty() { "/" } else { directory };
        let name = rest.split('/').next().unwrap_or(rest);
        format!(
            "if the snapshot is not needed: `doldam snapshot delete {} {}`",
            quoted(directory),
            quoted(name)
        )
    } else if FsPath::parse(path).is_ok_and(|path| is_in_trash(&path)) {
        format!("if the deleted file is not needed: `doldam rm {}`", quoted(path))
    } else {
        format!("for details: `doldam explain {}`", quoted(path))
    }
}

/// Returns the end of a progress line that says what `node`, or its data `directory`, waits for.
pub(super) fn suffix(status: &ClusterStatus, node: NodeId, directory: Option<&str>) -> String {
    let is_live = status
        .report
        .datanodes
        .iter()
        .any(|it| it.node.id == node && it.node.state == NodeState::Live);
    if directory.is_some() && !is_live {
        return "; waiting for the datanode, which is offline".to_owned();
    }
    let files = status
        .blocking_files
        .iter()
        .filter(|file| file.node == node && file.directory.as_deref() == directory);
    files.map(|file| format!("; waiting for {}", describe(file))).collect()
}
