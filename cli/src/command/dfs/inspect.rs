//! Implements `-stat`, `-test`, `-checksum` and `-find`.

use futures::StreamExt;

use super::failure::{Failure, Outcome};
use super::ls::{account, moment};
use super::shell::{Item, Purpose, Shell};
use super::verbs::Call;
use crate::command::checksum::digest_of;
use crate::tree::glob::name_matcher;
use crate::tree::glob::name_pattern::NamePattern;

/// Prints fields of each match. The first operand is the format if it contains `%`.
pub(super) async fn stat(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let (format, operands) = match call.operands.split_first() {
        Some((format, operands)) if format.contains('%') => (format.as_str(), operands),
        _ => ("%y", &call.operands[..]),
    };
    let mut found = shell.locate(operands).await?.find(Purpose::Names);
    while let Some(item) = shell.next(&mut found).await? {
        let (mut text, mut letters) = (String::new(), format.chars());
        while let Some(letter) = letters.next() {
            match letter {
                '%' => text.extend(letters.next().map(|letter| field(&item, letter))),
                _ => text.push(letter),
            }
        }
        text.split('\n').try_for_each(|line| shell.print(line))?;
    }
    Ok(())
}

fn field(Item { path, status, .. }: &Item, letter: char) -> String {
    let utc = |milliseconds: u64| moment(milliseconds).format("%Y-%m-%d %H:%M:%S").to_string();
    match letter {
        'a' => format!("{:o}", status.permissions.bits()),
        'A' => status.permissions.to_string(),
        'b' => status.length.to_string(),
        'F' if status.is_dir() => "directory".to_owned(),
        'F' => "regular file".to_owned(),
        'g' => account(&status.group).to_owned(),
        'n' => path.name().unwrap_or_default().to_owned(),
        'o' => status.block_bytes.to_string(),
        'r' => status.replication.to_string(),
        'u' => account(&status.owner).to_owned(),
        'x' => utc(status.effective_accessed_ms()),
        'X' => status.effective_accessed_ms().to_string(),
        'y' => utc(status.modified_ms),
        'Y' => status.modified_ms.to_string(),
        _ => letter.to_string(),
    }
}

/// Implements `-test`: fails without a message unless the condition holds for every match.
pub(super) async fn test(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let mut flags = ["d", "e", "f", "r", "s", "w", "z"].into_iter().filter(|flag| call.has(flag));
    let flag = flags.next().ok_or_else(|| Failure::usage("No test flag given"))?;
    if flags.next().is_some() {
        return Err(Failure::usage("Only one test flag is allowed"));
    }
    let paths = shell.locate(&call.operands).await?;
    let mut found = paths.find(Purpose::Names);
    while let Some(item) = found.next().await {
        if matches!(item, Err(Failure::Missing(_))) && paths.locations[0].literal().is_some() {
            shell.fail_silently();
            break;
        }
        let Item { path, status, shown } = item?;
        let holds = match flag {
            "d" => status.is_dir(),
            "f" => !status.is_dir(),
            "r" => paths.client.may_read(&path).await.map_err(Failure::of(&shown))?,
            "s" => status.length > 0,
            "w" => paths.client.may_write(&path).await.map_err(Failure::of(&shown))?,
            "z" => status.length == 0,
            _ => true,
        };
        if !holds {
            shell.fail_silently();
            break;
        }
    }
    Ok(())
}

/// Prints the path, the algorithm and the digest of each file.
pub(super) async fn checksum(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let paths = shell.locate(&call.operands).await?;
    let (client, mut found) = (paths.client.clone(), paths.files());
    while let Some(Item { path, status, shown, .. }) = shell.next(&mut found).await? {
        let digest = digest_of(&client, &path, &status).await.map_err(Failure::of(&shown));
        let Some(digest) = shell.check(digest)? else { continue };
        let mut line = format!("{shown}\tBLAKE3\t{digest}");
        if call.has("v") {
            line += &format!("\tBlockSize={}", status.block_bytes);
        }
        shell.print(&line)?;
    }
    Ok(())
}

/// One step of a `-find` expression: a name test or a print action. Evaluation stops at the first test that fails.
enum Step {
    Name(NamePattern),
    LowercaseName(NamePattern),
    Print,
    Print0,
}

/// Evaluates the expression for everything at and below each match.
pub(super) async fn find(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    let count = call.operands.iter().take_while(|word| !word.starts_with('-')).count();
    let (operands, expression) = call.operands.split_at(count);
    let steps = parse_expression(expression)?;
    let home = [".".to_owned()];
    let mut found = shell.locate(if count == 0 { &home } else { operands }).await?.walk(true);
    while let Some(Item { path, shown, .. }) = shell.next(&mut found).await? {
        let name = path.name().unwrap_or_default();
        for step in &steps {
            match step {
                Step::Name(pattern) if pattern.matches(name) => {}
                Step::LowercaseName(pattern) if pattern.matches(&name.to_lowercase()) => {}
                Step::Name(_) | Step::LowercaseName(_) => break,
                Step::Print => shell.print(&shown)?,
                Step::Print0 => shell.session.output.bytes(format!("{shown}\0").as_bytes())?,
            }
        }
    }
    Ok(())
}

fn parse_expression(words: &[String]) -> Outcome<Vec<Step>> {
    let (mut steps, mut words) = (Vec::new(), words.iter());
    while let Some(word) = words.next() {
        let missing = || Failure::Usage(format!("{word} needs a pattern"));
        steps.push(match word.as_str() {
            "-a" | "-and" => continue,
            "-name" => Step::Name(name_matcher(words.next().ok_or_else(missing)?)?),
            "-iname" => Step::LowercaseName(name_matcher(
                &words.next().ok_or_else(missing)?.to_lowercase(),
            )?),
            "-print" => Step::Print,
            "-print0" => Step::Print0,
            _ => return Err(Failure::Message(format!("Unexpected argument: {word}"))),
        });
    }
    if !steps.iter().any(|step| matches!(step, Step::Print | Step::Print0)) {
        steps.push(Step::Print);
    }
    Ok(steps)
}
