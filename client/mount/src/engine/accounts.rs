//! Translates between the cluster's user or group names and this machine's numeric ids.

use std::collections::BTreeMap;

/// The users, or the groups. No two names have the same id.
#[derive(Debug)]
pub(crate) struct Accounts {
    ids: BTreeMap<String, u32>,
    unknown: u32,
}

impl Accounts {
    /// Parses the text of `/etc/passwd` or `/etc/group`. The name `own` takes `own_id` from its local account.
    pub(crate) fn new(text: &str, own: &str, own_id: u32, unknown: u32) -> Self {
        let mut names = BTreeMap::from([(own_id, own)]);
        for line in text.lines() {
            let mut fields = line.split(':');
            if let Some(name) = fields.next().filter(|name| *name != own)
                && let Some(Ok(id)) = fields.nth(1).map(str::parse::<u32>)
            {
                names.entry(id).or_insert(name);
            }
        }
        Self { ids: names.into_iter().map(|(id, name)| (name.to_owned(), id)).collect(), unknown }
    }

    pub(crate) fn id(&self, name: &str) -> u32 {
        self.ids.get(name).copied().or_else(|| name.parse().ok()).unwrap_or(self.unknown)
    }

    /// Returns the name of `id`, or else the number.
    pub(crate) fn name(&self, id: u32) -> String {
        self.ids.iter().find(|it| *it.1 == id).map_or_else(|| id.to_string(), |it| it.0.clone())
    }
}
