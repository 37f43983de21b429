//! Converts between our messages and the Raft library's. The library never parses bytes from a disk or a network.

use doldam_proto::wire::raft_message::Kind;
use doldam_proto::wire::{LogEntry, Membership, RaftMessage, log_entry};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, Message,
    MessageType,
};

use crate::engine::membership::member;

/// The message kinds that members may exchange. Proposals and reads are never forwarded.
const KINDS: [(Kind, MessageType); 10] = [
    (Kind::Append, MessageType::MsgAppend),
    (Kind::LogStart, MessageType::MsgAppend),
    (Kind::AppendResponse, MessageType::MsgAppendResponse),
    (Kind::Vote, MessageType::MsgRequestVote),
    (Kind::VoteResponse, MessageType::MsgRequestVoteResponse),
    (Kind::PreVote, MessageType::MsgRequestPreVote),
    (Kind::PreVoteResponse, MessageType::MsgRequestPreVoteResponse),
    (Kind::Heartbeat, MessageType::MsgHeartbeat),
    (Kind::HeartbeatResponse, MessageType::MsgHeartbeatResponse),
    (Kind::TimeoutNow, MessageType::MsgTimeoutNow),
];
/// Larger terms and indexes are invalid, so that the library's arithmetic cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Converts a log entry for the Raft library. For a membership entry, our encoding of the membership goes in the
/// `context` field, because the library parses the `data` field itself.
pub(super) fn raft_entry(entry: LogEntry) -> Entry {
    let position = Entry { index: entry.index, term: entry.term, ..Entry::default() };
    if entry.kind() == log_entry::Kind::Membership {
        Entry { entry_type: EntryType::EntryConfChangeV2, context: entry.data, ..position }
    } else {
        Entry { data: entry.data, ..position }
    }
}

pub(super) fn log_entry(entry: Entry) -> LogEntry {
    let (kind, data) = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => {
            (log_entry::Kind::Unspecified, entry.data)
        }
        EntryType::EntryNormal => (log_entry::Kind::Command, entry.data),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            (log_entry::Kind::Membership, entry.context)
        }
    };
    LogEntry { index: entry.index, term: entry.term, kind: kind.into(), data }
}

/// Converts a received message for the Raft library. Returns `None` if it is malformed.
pub(super) fn raft_message(from: u64, to: u64, message: RaftMessage) -> Option<Message> {
    let (_, msg_type) = KINDS.into_iter().find(|(kind, _)| *kind == message.kind())?;
    let RaftMessage {
        term,
        log_term,
        index,
        entries,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
        ..
    } = message;
    if term == 0 || [term, index, commit, reject_hint].into_iter().any(|it| it > NUMBER_MAX) {
        return None;
    }
    let mut previous = (index, log_term.max(1));
    for entry in &entries {
        let is_known = log_entry::Kind::try_from(entry.kind).is_ok();
        if !is_known || entry.index != previous.0 + 1 || !(previous.1..=term).contains(&entry.term)
        {
            return None;
        }
        previous = (entry.index, entry.term);
    }
    let entries = entries.into_iter().map(raft_entry).collect();
    Some(Message {
        msg_type,
        to,
        from,
        term,
        log_term,
        index,
        entries,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
        ..Message::default()
    })
}

/// Converts a message from the Raft library into its receiver's id and wire form. Returns `None` for a kind that must
/// not be sent.
pub(super) fn wire_message(message: Message) -> Option<(u64, RaftMessage)> {
    let (kind, _) = KINDS.into_iter().find(|(_, known)| *known == message.msg_type)?;
    let Message {
        to,
        term,
        log_term,
        index,
        entries,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
        ..
    } = message;
    let (kind, entries) = (kind.into(), entries.into_iter().map(log_entry).collect());
    Some((
        to,
        RaftMessage {
            kind,
            term,
            log_term,
            index,
            entries,
            commit,
            commit_term,
            reject,
            reject_hint,
            context,
        },
    ))
}

pub(super) fn conf_state(membership: &Membership) -> ConfState {
    let ids = |voter| membership.members.iter().filter(move |it| it.voter == voter).map(|it| it.id);
    ConfState {
        voters: ids(true).collect(),
        learners: ids(false).collect(),
        ..ConfState::default()
    }
}

/// Returns the Raft configuration changes from one membership to the next. If they are equal, returns one no-op change.
pub(super) fn conf_changes(from: &Membership, to: &Membership) -> Vec<ConfChangeV2> {
    let removed = from.members.iter().filter(|old| member(to, old.id).is_none());
    let changed = to
        .members
        .iter()
        .filter(|new| member(from, new.id).is_none_or(|old| old.voter != new.voter));
    let role = |voter| if voter { ConfChangeType::AddNode } else { ConfChangeType::AddLearnerNode };
    let mut steps: Vec<(ConfChangeType, u64)> =
        removed.map(|old| (ConfChangeType::RemoveNode, old.id)).collect();
    steps.extend(changed.map(|new| (role(new.voter), new.id)));
    if steps.is_empty() {
        steps.push((ConfChangeType::AddNode, raft::INVALID_ID));
    }
    let single = |(change_type, node_id)| ConfChangeSingle {
        change_type,
        node_id,
        ..ConfChangeSingle::default()
    };
    let change =
        |step| ConfChangeV2 { changes: vec![single(step)].into(), ..ConfChangeV2::default() };
    steps.into_iter().map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_survives_the_conversion_and_a_malformed_one_is_dropped() {
        let entry = |index, term, kind: log_entry::Kind, data: &'static [u8]| LogEntry {
            index,
            term,
            kind: kind.into(),
            data: data.into(),
        };
        let entries = vec![
            entry(8, 3, log_entry::Kind::Unspecified, b""),
            entry(9, 3, log_entry::Kind::Command, b"c"),
            entry(10, 3, log_entry::Kind::Membership, b"m"),
        ];
        let kind = Kind::Append.into();
        let good = RaftMessage {
            kind,
            term: 3,
            log_term: 2,
            index: 7,
            commit: 5,
            entries,
            ..Default::default()
        };
        assert_eq!(
            wire_message(raft_message(1, 2, good.clone()).unwrap()),
            Some((2, good.clone()))
        );
        let breaks: [fn(&mut RaftMessage); 6] = [
            |it| it.kind = 99,
            |it| it.term = 0,
            |it| it.index = u64::MAX,
            |it| it.entries[1].index = 10,
            |it| it.entries[2].term = 4,
            |it| it.entries[2].kind = 99,
        ];
        for (number, change) in breaks.into_iter().enumerate() {
            let mut bad = good.clone();
            change(&mut bad);
            assert!(raft_message(1, 2, bad).is_none(), "case {number}");
        }
    }
}
