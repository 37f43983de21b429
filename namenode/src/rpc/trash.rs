//! Handlers that move paths to the trash and list the trash. Clients restore an entry by renaming it.

use doldam_proto::FsError;
use doldam_proto::trash::trash_of;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome;
use doldam_proto::wire::{self, Caller};

use super::{Context, request_of, wrong_outcome};
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;

impl Context {
    pub(super) async fn trash(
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
        let (from, max) = (request.from, request.max_entries);
        let home = view::parse_path(&trash_of(&caller.user))?;
        let read = self.driver.read(|tables| {
            if caller.authenticated {
                access::check(tables, (&caller, Protocol::Native), Operation::List, &home)?;
            }
            view::trash_page(tables, &caller, &from, max)
        });
        let page = read.await?;
        let entry = |deleted: view::Deleted| wire::TrashEntry {
            status: Some(deleted.status.into()),
            deleted_ms: deleted.deleted_ms,
        };
        let entries = page.entries.into_iter().map(entry).collect();
        Ok(wire::ListTrashResponse { entries, next: page.next.unwrap_or_default() })
    }
}
