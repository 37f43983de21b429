//! Names with colons, which are valid in Doldam but make a whole listing fail in Hadoop's Java client.
//!
//! That client is shown `%3A` in place of each colon, as Hive writes it in partition names, and can use the name in
//! that form. A name that exists as written wins, so the other spelling, `%3a`, is listed if the first is taken.

const SPELLINGS: [&str; 2] = ["%3A", "%3a"];

/// Returns whether `path` may contain an escaped colon.
pub fn may_be_escaped(path: &str) -> bool {
    SPELLINGS.iter().any(|colon| path.contains(colon))
}

/// Replaces each escaped name in `path` with the real one. `exists` tells whether a path exists.
///
/// # Errors
/// Returns the first error of `exists`.
pub async fn resolve<E, F>(path: &str, exists: impl Fn(String) -> F) -> Result<String, E>
where
    F: Future<Output = Result<bool, E>>,
{
    let mut resolved = String::new();
    for name in path.split('/').filter(|name| !name.is_empty()) {
        resolved = format!("{resolved}/{}", real_name(&resolved, name, &exists).await?);
    }
    Ok(resolved)
}

/// Returns the real name of the entry of `directory` that the client calls `name`.
///
/// # Errors
/// Returns the first error of `exists`.
pub async fn real_name<E, F>(
    directory: &str,
    name: &str,
    exists: impl Fn(String) -> F,
) -> Result<String, E>
where
    F: Future<Output = Result<bool, E>>,
{
    if may_be_escaped(name) {
        for candidate in
            [name.to_owned(), name.replace(SPELLINGS[0], ":"), name.replace(SPELLINGS[1], ":")]
        {
            if exists(format!("{directory}/{candidate}")).await? {
                return Ok(candidate);
            }
        }
    }
    Ok(name.to_owned())
}

/// Returns the name under which the entry `name` of `directory` is listed.
///
/// # Errors
/// Returns the first error of `exists`.
pub async fn listed_name<E, F>(
    directory: &str,
    name: &str,
    exists: impl Fn(String) -> F,
) -> Result<String, E>
where
    F: Future<Output = Result<bool, E>>,
{
    let [usual, other] = SPELLINGS.map(|colon| name.replace(':', colon));
    Ok(if real_name(directory, &usual, exists).await? == name { usual } else { other })
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn now(future: impl Future<Output = Result<String, ()>>) -> String {
        let Poll::Ready(result) = pin!(future).poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("not ready")
        };
        result.unwrap()
    }

    #[test]
    fn every_listed_name_leads_back_to_its_entry() {
        let names = ["1:2", "a:b", "a%3Ab", "x%3Ay:z"];
        let exists = |path: String| ready(Ok(names.contains(&&path[1..])));
        let listed = names.map(|name| now(listed_name("", name, exists)));
        assert_eq!(listed, ["1%3A2", "a%3ab", "a%3Ab", "x%3Ay%3az"]);
        for (listed, name) in listed.iter().zip(names) {
            assert_eq!(
                now(resolve(&format!("/{listed}/new%3A"), exists)),
                format!("/{name}/new%3A")
            );
        }
    }
}
