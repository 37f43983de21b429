//! Rewrites alternative spellings in the configuration file, and applies the same validation as the corresponding
//! command-line flags.
//!
//! It works on the parsed TOML document, so that an error names the line and the key that the user wrote.

use doldam_namenode::NamenodeOptions;
use doldam_proto::limits::REPLICATION_MAX;
use doldam_runtime::address::NAMENODE_PORT_DEFAULT;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::args::{
    parse_account, parse_address_or_host, parse_block_bytes, parse_namenode, parse_umask,
};
use crate::config::DATANODE_PORT_DEFAULT;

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
        for (key, value) in section.iter_mut() {
            let span = value.span();
            setting(name, key.get_ref(), value).map_err(|why| Spanned::new(span, why))?;
        }
    }
    move_options(root);
    Ok(())
}

/// Moves the settings of [`NamenodeOptions`] from `[namenode]` to a section of their own.
fn move_options(root: &mut DeTable<'_>) {
    let Some(namenode) = root.get_mut("namenode") else { return };
    let span = namenode.span();
    let DeValue::Table(section) = namenode.get_mut() else { return };
    let options =
        NamenodeOptions::KEYS.iter().filter_map(|key| section.remove_entry(*key)).collect();
    root.insert(
        Spanned::new(span.clone(), "namenode_options".into()),
        Spanned::new(span, DeValue::Table(options)),
    );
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
        ("client", "block_size") | ("namenode", "default_block_bytes") => {
            if let Some(bytes) = integer(value) {
                parse_block_bytes(&bytes.to_string())?;
            }
            rewrite(value, |text| parse_block_bytes(text).map(|bytes| bytes.to_string()))
        }
        ("client", "durability") => rewrite(value, |text| Ok(text.trim().to_ascii_lowercase())),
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
