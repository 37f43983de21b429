//! A client in its own process that runs one instruction at a time, so that a chaos test can kill it during any.

use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::pin::pin;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use doldam_client::{Client, FileWriter};
use doldam_runtime::tasks::{run_blocking, with_causes};
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;

use super::verdict::patient_config;
use crate::cluster::content::bytes;
use crate::cluster::process::clean_environment;

/// Bytes of a block of every file.
const BLOCK_BYTES: u64 = 64 << 10;

/// What it is told: a line of its standard input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Write a new file, in place of what is there.
    Create(String),
    /// Write on behind what is there; answered with its length.
    Append(String),
    /// Cut it to so many bytes.
    Truncate(String, u64),
    /// More of the file that is open: the bytes that belong to a seed.
    Write(u64, usize),
    /// Show readers all of it.
    Flush,
    /// The same, and put it on stable storage.
    Sync,
    /// End the file.
    Close,
    /// Give it up.
    Abandon,
}

/// What came of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// It said that it is done, with a length where there is one.
    Done(u64),
    /// It said that it is not; nothing is open any more.
    Failed(String),
    /// It died before it said anything.
    Killed,
}

impl fmt::Display for Order {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(path) => write!(formatter, "create {path}"),
            Self::Append(path) => write!(formatter, "append {path}"),
            Self::Truncate(path, length) => write!(formatter, "truncate {path} {length}"),
            Self::Write(seed, length) => write!(formatter, "write {seed} {length}"),
            Self::Flush => formatter.write_str("flush"),
            Self::Sync => formatter.write_str("sync"),
            Self::Close => formatter.write_str("close"),
            Self::Abandon => formatter.write_str("abandon"),
        }
    }
}

impl Order {
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        Some(match words[..] {
            ["create", path] => Self::Create(path.to_owned()),
            ["append", path] => Self::Append(path.to_owned()),
            ["truncate", path, length] => Self::Truncate(path.to_owned(), length.parse().ok()?),
            ["write", seed, length] => Self::Write(seed.parse().ok()?, length.parse().ok()?),
            ["flush"] => Self::Flush,
            ["sync"] => Self::Sync,
            ["close"] => Self::Close,
            ["abandon"] => Self::Abandon,
            _ => return None,
        })
    }
}

/// The process itself: a client of `namenode` that does what standard input says and answers on standard output, until
/// that ends.
pub async fn obey(namenode: &str) {
    let client = loop {
        let builder = Client::builder().namenodes(namenode.split(',')).config(patient_config());
        if let Ok(client) = builder.connect().await {
            break client;
        }
    };
    let mut open = None;
    println!("done 0");
    for line in std::io::stdin().lines() {
        let line = line.unwrap();
        let order = Order::parse(&line).unwrap_or_else(|| panic!("no order: {line}"));
        match carry_out(&client, &mut open, order).await {
            Ok(length) => println!("done {length}"),
            Err(why) => {
                open = None;
                println!("failed {}", why.replace('\n', " "));
            }
        }
    }
}

async fn carry_out(
    client: &Client,
    open: &mut Option<FileWriter>,
    order: Order,
) -> Result<u64, String> {
    let told = |error| with_causes(&error);
    let mut writer = open.take();
    let ready = || "nothing is open".to_owned();
    let length = match order {
        Order::Create(path) => {
            let create = client.create(&path).parents(true).overwrite(true);
            writer = Some(create.block_bytes(BLOCK_BYTES).open().await.map_err(told)?);
            0
        }
        Order::Append(path) => {
            let appended = client.append(&path).open().await.map_err(told)?;
            let length = appended.length();
            writer = Some(appended);
            length
        }
        Order::Truncate(path, length) => {
            client.truncate(&path, length).await.map_err(told)?;
            length
        }
        Order::Write(seed, length) => {
            let more = bytes(seed, length);
            let writing = writer.as_mut().ok_or_else(ready)?;
            writing.write_all(&more).await.map_err(|error| with_causes(&error))?;
            0
        }
        Order::Flush => {
            writer.as_mut().ok_or_else(ready)?.flush().await.map_err(told)?;
            0
        }
        Order::Sync => {
            writer.as_mut().ok_or_else(ready)?.sync().await.map_err(told)?;
            0
        }
        Order::Close => {
            writer.take().ok_or_else(ready)?.close().await.map_err(told)?;
            0
        }
        Order::Abandon => {
            writer.take().ok_or_else(ready)?.abandon().await.map_err(told)?;
            0
        }
    };
    *open = writer;
    Ok(length)
}

/// That process, for who tells it what to do; `kill -9` ends it when this is dropped.
#[derive(Debug)]
pub struct ScriptedClient {
    child: Child,
    orders: ChildStdin,
    answers: Option<BufReader<ChildStdout>>,
    was_killed: bool,
}

impl ScriptedClient {
    /// Starts `binary`; `None` if it was killed before it had reached the namenode.
    pub async fn start(binary: &Path, namenode: &str, killer: &Notify) -> Option<Self> {
        let mut command = Command::new(binary);
        clean_environment(&mut command).arg(namenode);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let orders = child.stdin.take().unwrap();
        let answers = child.stdout.take().map(BufReader::new);
        let mut hand = Self { child, orders, answers, was_killed: false };
        (hand.answer(killer).await != Answer::Killed).then_some(hand)
    }

    /// Has it do something. It is killed in the middle of that when `killer` says so.
    pub async fn ask(&mut self, order: &Order, killer: &Notify) -> Answer {
        // Who is dead reads nothing; that shows in the answer.
        let _ = writeln!(self.orders, "{order}");
        self.answer(killer).await
    }

    async fn answer(&mut self, killer: &Notify) -> Answer {
        let mut answers = self.answers.take().unwrap();
        let mut reading = pin!(run_blocking(move || {
            let mut line = String::new();
            answers.read_line(&mut line).unwrap();
            (answers, line)
        }));
        let read = tokio::select! {
            biased;
            read = &mut reading => read,
            () = killer.notified() => {
                self.kill();
                // What it said before it died, it said.
                reading.await
            }
        };
        let (answers, line) = read.unwrap();
        self.answers = Some(answers);
        match line.trim_end().split_once(' ') {
            Some(("done", length)) if line.ends_with('\n') => Answer::Done(length.parse().unwrap()),
            Some(("failed", why)) => Answer::Failed(why.to_owned()),
            _ => {
                assert!(self.was_killed, "a client ended by itself; it said {line:?}");
                Answer::Killed
            }
        }
    }

    fn kill(&mut self) {
        self.was_killed = true;
        // It may be dead already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for ScriptedClient {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_read_as_it_was_written() {
        let path = || "/s/f0".to_owned();
        for order in [
            Order::Create(path()),
            Order::Append(path()),
            Order::Truncate(path(), 7),
            Order::Write(u64::MAX, 5),
            Order::Flush,
            Order::Sync,
            Order::Close,
            Order::Abandon,
        ] {
            assert_eq!(Order::parse(&order.to_string()), Some(order));
        }
        assert_eq!(Order::parse("create"), None);
    }
}
