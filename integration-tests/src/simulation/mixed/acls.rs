//! Changes a directory's default ACL during the faults, and checks that no acknowledged change is lost.

use doldam_client::{AclChange, AclEntry, Client, ClientError};

use crate::simulation::Violation;

const DIRECTORY: &str = "/acl";
const PROMISE: &str = "ACLs are durable and inherited";

/// The names of the users for whom an entry was requested, and whether the request succeeded.
#[derive(Debug, Default)]
pub(super) struct Grants(std::cell::RefCell<Vec<(String, bool)>>);

impl Grants {
    /// Adds a default entry for a new user, and then creates a subdirectory with that user's name.
    pub(super) async fn add(&self, client: &Client) -> Result<(), ClientError> {
        let number = self.0.borrow().len();
        // An ACL has at most 32 entries.
        if number >= 20 {
            return Ok(());
        }
        let user = format!("u{number}");
        self.0.borrow_mut().push((user.clone(), false));
        let entries =
            AclEntry::parse_list(&format!("d:u:{user}:rx"), true).expect("the entry is valid");
        client.mkdir(DIRECTORY, true).await?;
        client.change_acl(DIRECTORY, &AclChange::Modify(entries)).await?;
        client.mkdir(format!("{DIRECTORY}/{user}"), false).await?;
        self.0.borrow_mut()[number].1 = true;
        Ok(())
    }

    /// Checks that each subdirectory has the entries that were acknowledged before it, and deletes them all.
    pub(super) async fn check(&self, client: &Client) -> Result<Option<Violation>, ClientError> {
        let (grants, mut expected) = (self.0.borrow().clone(), Vec::new());
        for (user, _) in grants.iter().filter(|(_, is_done)| *is_done) {
            expected.push(format!("user:{user}:r-x"));
            let acl = client.acl(format!("{DIRECTORY}/{user}")).await?;
            let found: Vec<String> = acl.entries().iter().map(ToString::to_string).collect();
            if !expected.iter().all(|entry| found.contains(entry)) {
                return Ok(Some(Violation::new(
                    PROMISE,
                    format!("{user} has {found:?}, not {expected:?}"),
                )));
            }
        }
        self.0.take();
        client.mkdir(DIRECTORY, true).await?;
        client.delete(DIRECTORY, true).await.map(|()| None)
    }
}
