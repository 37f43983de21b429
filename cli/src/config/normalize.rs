//! Rewrites alternative spellings in the configuration file, and applies the same validation as the corresponding
//! command-line flags.
//!
//! It works on the parsed TOML document, so that an error names the line and the key that the user wrote.

use doldam_proto::limits::REPLICATION_MAX;
use doldam_runtime::address::NAMENODE_PORT_DEFAULT;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::args::{
    parse_account, parse_address, parse_address_or_host, parse_block_bytes, parse_namenode,
    parse_umask,
};
use crate::config::gateways::{S3_PORT_DEFAULT, WEB_PORT_DEFAULT, parse_domain};
use crate::config::{DATANODE_PORT_DEFAULT, coerce};

/// The keys that name the namenodes.
const NAMENODE_KEYS: [&str; 2] = ["namenode", "namenodes"];

/// Normalizes the whole file.
///
/// # Errors
/// Fails if a value is invalid, or a section names its namenodes twice.
pub(super) fn document(root: &mut DeTable<'_>) -> Result<(), Spanned<String>> {
    // A `namenode = "host"` key before the first section is a client setting, so move it to [client]. A table named
    // `namenode` is the namenode's own section, and stays.
    for key in NAMENODE_KEYS {
        if root.get(key).is_some_and(|value| !value.get_ref().is_table())
            && let Some(value) = root.remove(key)
        {
            let name = Spanned::new(value.span(), "client".into());
            let empty = Spanned::new(value.span(), DeValue::Table(DeTable::new()));
            if let DeValue::Table(client) = root.entry(name).or_insert(empty).get_mut() {
                set_namenodes(client, value)?;
            }
        }
    }
    for (name, section) in root.iter_mut() {
        let DeValue::Table(section) = section.get_mut() else { continue };
        let name: &str = name.get_ref();
        if matches!(name, "client" | "datanode")
            && let Some(value) = section.remove("namenode")
        {
            set_namenodes(section, value)?;
        }
        if name == "namenode"
            && section.get("secure").and_then(|it| coerce::boolean(it.get_ref())) == Some(false)
        {
            section.remove("secure");
        }
        for (key, value) in section.iter_mut() {
            let span = value.span();
            convert(name, key.get_ref(), value)
                .and_then(|()| setting(name, key.get_ref(), value))
                .map_err(|why| Spanned::new(span, why))?;
        }
    }
    Ok(())
}

fn set_namenodes<'i>(
    section: &mut DeTable<'i>,
    value: Spanned<DeValue<'i>>,
) -> Result<(), Spanned<String>> {
    let span = value.span();
    match section.insert(Spanned::new(span.clone(), "namenodes".into()), value) {
        Some(_) => Err(Spanned::new(span, "the namenode is set twice; remove one line".to_owned())),
        None => Ok(()),
    }
}

/// Gives `value` the type that its setting needs.
fn convert(section: &str, key: &str, value: &mut Spanned<DeValue<'_>>) -> Result<(), String> {
    let switch = coerce::boolean(value.get_ref());
    match (key, value.get_mut()) {
        // `setting` reads these by rules of their own.
        ("namenodes" | "join" | "dirs" | "umask", _) => {}
        ("secure", mode) if switch == Some(true) => *mode = DeValue::String("required".into()),
        ("hedge", delay) if switch == Some(false) => *delay = DeValue::String("off".into()),
        ("host", hosts @ DeValue::Array(_)) => {
            let items = hosts.as_array().into_iter().flatten();
            let names: Option<Vec<&str>> = items.map(|it| it.get_ref().as_str()).collect();
            let names = names.ok_or("write each name in quotes")?.join(",");
            *hosts = DeValue::String(names.into());
        }
        ("groups", DeValue::Table(groups)) => {
            for (_, members) in groups {
                if let Some(list) = coerce::list(members) {
                    *members.get_mut() = list;
                }
            }
        }
        (_, other) => match example(key).filter(|_| !other.is_str()) {
            Some(example) => {
                return Err(format!(
                    "write {key} = \"{example}\", for example, or remove the line"
                ));
            }
            None => coerce::to_setting_type(section, key, value),
        },
    }
    Ok(())
}

/// Returns a valid value of a text setting that is easily taken for a Boolean or a number.
fn example(key: &str) -> Option<&'static str> {
    Some(match key {
        "listen" | "http" | "metrics_listen" | "advertise" | "advertise_external" => "HOST:PORT",
        "secure" => "required",
        "durability" => "all",
        "hedge" => "50ms..400ms",
        "rack" => "/r1",
        "audit_log" => "/var/log/doldam/audit.log",
        "backup_dir" => "/var/backups/doldam",
        _ => return None,
    })
}

fn setting(section: &str, key: &str, value: &mut Spanned<DeValue<'_>>) -> Result<(), String> {
    match (section, key) {
        ("client" | "datanode", "namenodes") | ("namenode", "join") => namenodes(value),
        ("datanode", "dirs") => {
            split_at_commas(value);
            Ok(())
        }
        ("namenode", "listen") => {
            rewrite(value, |text| parse_address_or_host(text, NAMENODE_PORT_DEFAULT))
        }
        ("datanode", "listen") => {
            rewrite(value, |text| parse_address_or_host(text, DATANODE_PORT_DEFAULT))
        }
        ("s3", "listen") => rewrite(value, |text| parse_address_or_host(text, S3_PORT_DEFAULT)),
        ("web", "listen") => rewrite(value, |text| parse_address_or_host(text, WEB_PORT_DEFAULT)),
        ("s3" | "web", "metrics_listen") => rewrite(value, parse_address),
        ("s3", "domains") => {
            let DeValue::Array(list) = value.get_mut() else { return Ok(()) };
            list.iter_mut().try_for_each(|domain| {
                rewrite(domain, |text| parse_domain(text).map_err(str::to_owned))
            })
        }
        ("client", "block_size") | ("namenode", "default_block_bytes") => {
            if let Some(bytes) = integer(value) {
                parse_block_bytes(&bytes.to_string())?;
            }
            rewrite(value, |text| parse_block_bytes(text).map(|bytes| bytes.to_string()))
        }
        ("client", "durability") | ("namenode", "secure") => {
            rewrite(value, |text| Ok(text.trim().to_ascii_lowercase()))
        }
        ("client", "user") => {
            rewrite(value, |text| parse_account(text.trim()).map_err(|error| error.to_string()))
        }
        ("client", "umask") if !value.get_ref().is_str() => {
            Err("write the umask as an octal string, such as \"022\"".to_owned())
        }
        ("client", "umask") => rewrite(value, |text| parse_umask(text).map(|_| text.to_owned())),
        ("client", "replication" | "min_replication") => check_count(value, REPLICATION_MAX),
        ("client", "parallel") => check_count(value, 64),
        _ => Ok(()),
    }
}

/// Turns one string with commas into a list.
fn split_at_commas(value: &mut Spanned<DeValue<'_>>) {
    if let Some(text) = value.get_ref().as_str() {
        let item = |item: &str| Spanned::new(value.span(), DeValue::String(item.to_owned().into()));
        let list = text.split(',').map(item).collect();
        *value.get_mut() = DeValue::Array(list);
    }
}

fn namenodes(value: &mut Spanned<DeValue<'_>>) -> Result<(), String> {
    split_at_commas(value);
    let DeValue::Array(list) = value.get_mut() else { return Ok(()) };
    list.iter_mut().try_for_each(|address| rewrite(address, parse_namenode))
}

/// Replaces a string value with the result of `parse`. A value of another type is left unchanged, and is checked later
/// during deserialization.
fn rewrite(
    value: &mut Spanned<DeValue<'_>>,
    parse: impl FnOnce(&str) -> Result<String, String>,
) -> Result<(), String> {
    if let DeValue::String(text) = value.get_mut() {
        *text = parse(text)?.into();
    }
    Ok(())
}

fn integer(value: &Spanned<DeValue<'_>>) -> Option<i64> {
    let integer = value.get_ref().as_integer()?;
    i64::from_str_radix(integer.as_str(), integer.radix()).ok()
}

fn check_count(value: &Spanned<DeValue<'_>>, max: u32) -> Result<(), String> {
    match integer(value) {
        Some(count) if !(1..=i64::from(max)).contains(&count) => {
            Err(format!("{count} is not in 1..={max}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use doldam_runtime::config::load_toml;

    use super::*;
    use crate::config::ConfigFile;

    fn load(text: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let loaded = load_toml::<ConfigFile>(file.path(), document);
        loaded.map(|it| format!("{it:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn a_datanodes_name_and_host_are_read_from_its_section() {
        let loaded = load("[datanode]\nname = 'dn-0'\nhost = 'm1'").unwrap();
        assert!(loaded.contains(r#"name: Some("dn-0"), host: Some("m1")"#), "{loaded}");
    }

    #[test]
    fn every_number_and_boolean_of_the_servers_may_be_quoted() {
        let defaults = ConfigFile::default();
        for (section, table) in [
            ("namenode", toml::Table::try_from(&defaults.namenode)),
            ("datanode", toml::Table::try_from(&defaults.datanode)),
        ] {
            for (key, value) in table.unwrap() {
                if value.is_integer() || value.is_bool() {
                    assert_eq!(load(&format!("{section}.{key} = \"{value}\"")), load(""), "{key}");
                }
            }
        }
    }

    #[test]
    fn other_forms_mean_the_same_as_the_standard_one() {
        for (key, typed, standard) in [
            ("namenode.secure", "true", "'required'"),
            ("namenode.secure", "'Permissive'", "'permissive'"),
            ("namenode.permissions", "'No'", "false"),
            ("namenode.superusers", "'ann, bob'", "['ann', 'bob']"),
            ("namenode.groups.staff", "'ann'", "['ann']"),
            ("client.replication", "'1'", "1"),
            ("client.user", "1000", "'1000'"),
            ("client.hedge", "false", "'off'"),
            ("client.host", "['a', 'b']", "'a,b'"),
            ("s3.listen", "'0.0.0.0'", "'0.0.0.0:8022'"),
            ("s3.domains", "'s3.example.com.'", "['s3.example.com']"),
            ("web.read_only", "1", "true"),
        ] {
            let expected = load(&format!("{key} = {standard}")).unwrap();
            assert_eq!(load(&format!("{key} = {typed}")), Ok(expected), "{key}");
        }
        assert_eq!(load("namenode.secure = false"), load(""));
    }

    #[test]
    fn an_error_shows_the_right_form() {
        for (text, form) in [
            ("[namenode]\ndead_after = 30s # soon", "dead_after = \"30s\""),
            ("[namenode]\nsuperusers = [ann, bob]", "superusers = \"ann, bob\""),
            ("[namenode]\nsuperusers = 'ann bob'", "a list, such as"),
            ("[namenode]\nsecure = 'maybe'", "required"),
            ("[namenode]\nhttp = 8021", "HOST:PORT"),
            ("[namenode]\npermissions = 'maybe'", "true or false"),
            ("[datanode]\nrepair_share_percent = '30%'", "a whole number"),
            ("[client]\nparallel = '0'", "0 is not in"),
        ] {
            let error = load(text).unwrap_err();
            assert!(error.contains(form) && error.contains(":2: "), "{error}");
        }
    }
}
