//! Handlers that move paths to the trash and list the trash. Clients restore an entry by renaming it.

use doldam_proto::FsError;
use doldam_proto::trash::{hadoop_trash_of, trash_of};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, outcome};

use super::files::Files;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;
use crate::rpc::{request_of, wrong_outcome};

/// The prefix of a cursor in the trash of Hadoop clients, which is listed second.
const HADOOP_CURSOR: &str = "/";

impl Files {
    pub(in crate::rpc) async fn trash(
        &self,
        caller: Caller,
        request: wire::TrashRequest,
    ) -> Result<wire::TrashResponse, FsError> {
        let user = caller.user.clone();
        let (asked, _) = request_of(caller, request.request)?;
        let wire::TrashRequest { path, recursive, .. } = request;
        let change = Change::Trash(wire::TrashCommand { path, recursive, user });
        match self.driver.propose(Some(asked), change).await?.kind {
            Some(outcome::Kind::Trash(moved)) => Ok(wire::TrashResponse { path: moved.path }),
            _ => Err(wrong_outcome()),
        }
    }

    pub(super) async fn list_trash(
        &self,
        caller: Caller,
        request: wire::ListTrashRequest,
    ) -> Result<wire::ListTrashResponse, FsError> {
        let in_hadoop = request.from.strip_prefix(HADOOP_CURSOR);
        let home = view::parse_path(
            &in_hadoop.map_or_else(|| trash_of(&caller.user), |_| hadoop_trash_of(&caller.user)),
        )?;
        let read = self.driver.read(|tables| {
            if caller.authenticated || in_hadoop.is_some() {
                access::check(tables, &caller, Protocol::Native, Operation::List, &home)?;
            }
            let from = in_hadoop.unwrap_or(&request.from);
            let page = view::trash_page_of(tables, &caller, &home, from, request.max_entries)?;
            Ok((view::original_paths(tables, &page)?, page))
        });
        let (originals, page) = match read.await {
            // Hadoop clients cannot use a trash that the user may not reach.
            Err(FsError::AccessDenied { .. }) if in_hadoop.is_some() => Default::default(),
            read => read?,
        };
        let entry = |(deleted, original): (view::Deleted, String)| wire::TrashEntry {
            status: Some(deleted.status.into()),
            deleted_ms: deleted.deleted_ms,
            original,
        };
        let next = match (page.next, in_hadoop) {
            (Some(next), Some(_)) => format!("{HADOOP_CURSOR}{next}"),
            (None, None) if request.with_hadoop => HADOOP_CURSOR.to_owned(),
            (next, _) => next.unwrap_or_default(),
        };
        Ok(wire::ListTrashResponse {
            entries: page.entries.into_iter().zip(originals).map(entry).collect(),
            next,
        })
    }
}
