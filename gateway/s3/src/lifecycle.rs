//! Reads and writes the XML of lifecycle rules. An ignored filter would let more files expire, so every unknown element
//! is refused.

use chrono::DateTime;
use doldam_proto::wire::LifecycleRule;

use crate::error::{Code, S3Error};
use crate::xml::Document;
use crate::xml::tree::{Element, malformed};

pub(crate) const ROOT: &str = "LifecycleConfiguration";
const ABORT: &str = "AbortIncompleteMultipartUpload";
const NONCURRENT: &str = "NoncurrentVersionExpiration";
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Reads the rules. Those without an ID get one that starts with `unique`.
pub(crate) fn rules_of(document: &Element, unique: &str) -> Result<Vec<LifecycleRule>, S3Error> {
    document.only(&["Rule"])?;
    if document.children.is_empty() {
        return Err(malformed("it has no Rule"));
    }
    document
        .children
        .iter()
        .zip(1..)
        .map(|(rule, number)| rule_of(rule, &format!("{unique}-{number}")))
        .collect()
}

fn rule_of(element: &Element, default_id: &str) -> Result<LifecycleRule, S3Error> {
    if !element.text.trim().is_empty() {
        return Err(malformed("the text of a Rule must be in its elements"));
    }
    element.only(&["ID", "Status", "Prefix", "Filter", "Expiration", NONCURRENT, ABORT])?;
    let old_prefix = element.optional("Prefix")?;
    let prefix = match (old_prefix, element.child("Filter")?) {
        (prefix, None) => prefix,
        (None, Some(filter)) => prefix_of(filter)?,
        (Some(_), Some(_)) => {
            return Err(malformed("a Rule cannot have both a Filter and a Prefix"));
        }
    };
    let mut rule = LifecycleRule {
        id: element.optional("ID")?.filter(|id| !id.is_empty()).unwrap_or(default_id).to_owned(),
        prefix: prefix.unwrap_or_default().to_owned(),
        has_no_prefix: prefix.is_none(),
        has_old_syntax: old_prefix.is_some(),
        is_disabled: match element.required("Status")?.trim() {
            "Enabled" => false,
            "Disabled" => true,
            _ => return Err(malformed("Status must be Enabled or Disabled")),
        },
        ..LifecycleRule::default()
    };
    let expiration = element.child("Expiration")?;
    if let Some(expiration) = expiration {
        expiration.only(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
        let removes = expiration.optional("ExpiredObjectDeleteMarker")?;
        rule.removes_delete_markers =
            removes.map(|it| it.trim().parse()).transpose().map_err(malformed)?;
        match (expiration.optional("Days")?, expiration.optional("Date")?) {
            (Some(count), None) => rule.expire_after_ms = days(count)?,
            (None, Some(date)) => rule.expire_at_ms = midnight(date)?,
            (None, None) if !expiration.children.is_empty() => {}
            _ => return Err(malformed("Expiration needs either Days or a Date")),
        }
    }
    if let Some(noncurrent) = element.child(NONCURRENT)? {
        noncurrent.only(&["NoncurrentDays", "NewerNoncurrentVersions"])?;
        rule.noncurrent_after_ms = days(noncurrent.required("NoncurrentDays")?)?;
        let newer = noncurrent.optional("NewerNoncurrentVersions")?.map(|it| it.trim().parse());
        rule.newer_noncurrent = newer.transpose().map_err(malformed)?.unwrap_or(0);
    }
    match element.child(ABORT)? {
        Some(abort) => {
            abort.only(&["DaysAfterInitiation"])?;
            rule.abort_after_ms = days(abort.required("DaysAfterInitiation")?)?;
        }
        None if expiration.is_none() && rule.noncurrent_after_ms == 0 => {
            return Err(Code::InvalidRequest.because("a Rule needs an action"));
        }
        None => {}
    }
    Ok(rule)
}

fn prefix_of(filter: &Element) -> Result<Option<&str>, S3Error> {
    if !filter.text.trim().is_empty() {
        return Err(malformed("the text of a Filter must be in a Prefix"));
    }
    match &filter.children[..] {
        [all] if all.name == "And" => prefix_of(all),
        _ => filter.only(&["Prefix"]).and(filter.optional("Prefix")),
    }
}

fn days(text: &str) -> Result<u64, S3Error> {
    let count = text.trim().parse::<u32>().ok().filter(|count| *count > 0);
    Ok(DAY_MS
        * u64::from(count.ok_or_else(|| {
            Code::InvalidArgument.because("a number of days must be a positive integer")
        })?))
}

fn midnight(text: &str) -> Result<u64, S3Error> {
    let time = DateTime::parse_from_rfc3339(text.trim())
        .ok()
        .and_then(|it| u64::try_from(it.timestamp_millis()).ok());
    time.filter(|it| *it > 0 && it.is_multiple_of(DAY_MS))
        .ok_or_else(|| Code::InvalidArgument.because("a Date must be at midnight UTC"))
}

/// Writes the rules. The CLI can set any ages, which are rounded up to days.
pub(crate) fn document(rules: &[LifecycleRule]) -> Document {
    let mut document = Document::new(ROOT);
    for rule in rules {
        document.element("Rule", |shown| {
            shown.field("ID", &rule.id);
            if rule.has_old_syntax {
                shown.field("Prefix", &rule.prefix);
            } else {
                let prefix =
                    (!rule.has_no_prefix || !rule.prefix.is_empty()).then_some(&rule.prefix);
                shown.element("Filter", |filter| _ = filter.optional("Prefix", prefix));
            }
            shown.field("Status", if rule.is_disabled { "Disabled" } else { "Enabled" });
            if rule.expire_after_ms != 0
                || rule.expire_at_ms != 0
                || rule.removes_delete_markers.is_some()
            {
                shown.element("Expiration", |it| {
                    if rule.expire_after_ms != 0 {
                        it.field("Days", rule.expire_after_ms.div_ceil(DAY_MS));
                    } else if rule.expire_at_ms != 0 {
                        it.time("Date", rule.expire_at_ms);
                    }
                    it.optional("ExpiredObjectDeleteMarker", rule.removes_delete_markers);
                });
            }
            if rule.noncurrent_after_ms != 0 {
                shown.element(NONCURRENT, |it| {
                    it.field("NoncurrentDays", rule.noncurrent_after_ms.div_ceil(DAY_MS));
                    it.optional(
                        "NewerNoncurrentVersions",
                        Some(rule.newer_noncurrent).filter(|it| *it > 0),
                    );
                });
            }
            if rule.abort_after_ms != 0 {
                shown.element(ABORT, |it| {
                    it.field("DaysAfterInitiation", rule.abort_after_ms.div_ceil(DAY_MS));
                });
            }
        });
    }
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><Prefix>d/</Prefix></Filter>\
        <Expiration><Days>2</Days></Expiration></Rule>\
        <Rule><ID>old</ID><Status>Disabled</Status><Prefix>e</Prefix>\
        <Expiration><Date>1970-01-04T00:00:00Z</Date></Expiration><AbortIncompleteMultipartUpload>\
        <DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>";

    fn read(text: &str) -> Result<Vec<LifecycleRule>, S3Error> {
        rules_of(&Element::parse(text.as_bytes(), ROOT).unwrap(), "id")
    }

    #[test]
    fn rules_survive_a_round_trip() {
        let rules = vec![
            LifecycleRule {
                id: "id-1".to_owned(),
                prefix: "d/".to_owned(),
                expire_after_ms: 2 * DAY_MS,
                ..LifecycleRule::default()
            },
            LifecycleRule {
                id: "old".to_owned(),
                prefix: "e".to_owned(),
                is_disabled: true,
                expire_at_ms: 3 * DAY_MS,
                abort_after_ms: DAY_MS,
                has_old_syntax: true,
                ..LifecycleRule::default()
            },
        ];
        assert_eq!(read(RULES).unwrap(), rules);
        assert_eq!(read(&document(&rules).finish()).unwrap(), rules);
    }

    #[test]
    fn a_rule_without_a_prefix_applies_to_the_whole_bucket() {
        for (filter, shown) in [
            ("", "<Filter></Filter>"),
            ("<Filter/>", "<Filter></Filter>"),
            ("<Filter><Prefix/></Filter>", "<Filter><Prefix></Prefix></Filter>"),
        ] {
            let rules =
                read(&RULES.replace("<Filter><Prefix>d/</Prefix></Filter>", filter)).unwrap();
            assert_eq!(rules[0].prefix, "");
            assert!(document(&rules).finish().contains(shown), "{filter}");
        }
    }

    #[test]
    fn no_part_of_a_rule_is_ignored() {
        for (from, to) in [
            ("</Filter>", "<Tag></Tag></Filter>"),
            ("</Filter>", "</Filter><Filter></Filter>"),
            ("</Filter>", "</Filter><Prefix>e</Prefix>"),
            ("<Prefix>d/</Prefix>", "d/"),
            ("<Prefix>d/</Prefix>", "<And><Prefix>d/</Prefix><Tag></Tag></And>"),
            ("<Filter><Prefix>d/</Prefix></Filter>", "d/"),
            ("Filter>", "filter>"),
            ("Expiration", "Transition"),
            ("Disabled", "disabled"),
            (">2<", ">0<"),
            ("T00", "T01"),
        ] {
            assert!(read(&RULES.replace(from, to)).is_err(), "{to}");
        }
    }
}
