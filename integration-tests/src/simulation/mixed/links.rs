//! Creates, replaces, renames and removes symbolic links during the faults.
//!
//! Each round takes a link with new names through some of these steps, and stops at the first error. The oracle is the
//! table of the states between the steps.

use std::cell::RefCell;

use doldam_client::{Client, ClientError, FsError, PinnedPath};

use crate::simulation::Violation;

const DIRECTORY: &str = "/links";
const PROMISE: &str = "links are durable, change atomically, and are never read";
/// The targets of a round's old and new name, after each number of steps.
const STATES: [[Option<&str>; 2]; 5] = [
    [None, None],
    [Some("first"), None],
    [Some("../second"), None],
    [None, Some("../second")],
    [None, None],
];
/// All names fit in one page of a listing.
const ROUNDS_MAX: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Links {
    rounds: RefCell<Vec<Round>>,
    wrong: RefCell<Option<String>>,
}

/// The numbers of a round's steps.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    requested: usize,
    acknowledged: usize,
}

fn names(round: usize) -> [String; 2] {
    [format!("old{round}"), format!("new{round}")]
}

impl Links {
    pub(super) async fn add(&self, client: &Client) -> Result<(), ClientError> {
        let round = self.rounds.borrow().len();
        if round == ROUNDS_MAX {
            return Ok(());
        }
        client.mkdir(DIRECTORY, true).await?;
        self.rounds.borrow_mut().push(Round::default());
        let [mut old, mut new] =
            names(round).map(|name| PinnedPath::new(format!("{DIRECTORY}/{name}")));
        for step in 0..=round % 4 {
            self.rounds.borrow_mut()[round].requested += 1;
            let result = match step {
                0 => client.symlink("first", &old.path).await.map(drop),
                1 => client
                    .symlink_replacing("../second", &old.path)
                    .await
                    .map(|link| old.inode = Some(link.inode)),
                2 => client.rename_pinned(&old, &new, false).await.map(|()| new.inode = old.inode),
                _ => client.remove_file(&new).await,
            };
            // Only a lost step, or one that is applied twice, explains these.
            if let Err(ClientError::Refused(
                FsError::AlreadyExists { .. }
                | FsError::NotFound { .. }
                | FsError::FileChanged { .. },
            )) = &result
            {
                self.wrong.replace(Some(format!("step {step} of round {round}: {result:?}")));
            }
            result?;
            self.rounds.borrow_mut()[round].acknowledged += 1;
        }
        Ok(())
    }

    /// Checks the state of each round, and deletes all links.
    pub(super) async fn check(&self, client: &Client) -> Result<Option<Violation>, ClientError> {
        client.mkdir(DIRECTORY, true).await?;
        let entries = client.list_page(DIRECTORY, "", 0).await?.entries;
        for entry in &entries {
            match client.open(format!("{DIRECTORY}/{}", entry.path)).await {
                Ok(_) => return Ok(Some(Violation::new(PROMISE, format!("{entry:?} was opened")))),
                Err(error) if error.is_link() => {}
                Err(error) => return Err(error),
            }
        }
        for (number, round) in self.rounds.take().into_iter().enumerate() {
            let found = names(number).map(|name| {
                entries.iter().find(|entry| entry.path == name)?.link_target.as_deref()
            });
            if found != STATES[round.acknowledged] && found != STATES[round.requested] {
                let what = format!("round {number} has {found:?} after {round:?}");
                return Ok(Some(Violation::new(PROMISE, what)));
            }
        }
        client.delete(DIRECTORY, true).await?;
        Ok(self.wrong.take().map(|what| Violation::new(PROMISE, what)))
    }
}
