//! Writes Hadoop's configuration files, such as `core-site.xml`, and resolves nameservices.

use std::collections::BTreeMap;

use crate::args::parse_namenode;

/// The file that names the default file system.
pub(crate) const CORE_SITE: &str = "core-site.xml";
/// The file with the settings of HDFS.
pub(crate) const HDFS_SITE: &str = "hdfs-site.xml";

/// Values by property name.
pub(crate) type Properties = BTreeMap<String, String>;

/// Returns the `HOST:PORT` of each namenode of `nameservice`, or `None` if `properties` do not define it.
///
/// # Errors
/// Fails if an address is missing or invalid.
pub(crate) fn namenodes_of(
    properties: &Properties,
    nameservice: &str,
) -> Result<Option<Vec<String>>, String> {
    let prefix = format!("dfs.namenode.rpc-address.{nameservice}");
    let keys: Vec<String> = match properties.get(&format!("dfs.ha.namenodes.{nameservice}")) {
        Some(ids) => ids
            .split([',', '\n'])
            .filter(|id| !id.trim().is_empty())
            .map(|id| format!("{prefix}.{}", id.trim()))
            .collect(),
        None if properties.contains_key(&prefix) => vec![prefix],
        None => return Ok(None),
    };
    if keys.is_empty() {
        return Err(format!("dfs.ha.namenodes.{nameservice} is empty"));
    }
    let address = |key: &String| {
        let value = properties.get(key).ok_or_else(|| format!("{key} is not set"))?;
        parse_namenode(value).map_err(|why| format!("invalid {key}: {why}"))
    };
    keys.iter().map(address).collect::<Result<_, _>>().map(Some)
}

/// The properties that define `nameservice` as `namenodes`, with failover between them.
pub(crate) fn define_nameservice(nameservice: &str, namenodes: &[String]) -> Properties {
    let ids: Vec<String> = (1..=namenodes.len()).map(|number| format!("nn{number}")).collect();
    let provider = "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider";
    let mut properties = Properties::from([
        ("dfs.nameservices".to_owned(), nameservice.to_owned()),
        (format!("dfs.ha.namenodes.{nameservice}"), ids.join(",")),
        (format!("dfs.client.failover.proxy.provider.{nameservice}"), provider.to_owned()),
    ]);
    for (id, address) in ids.iter().zip(namenodes) {
        properties.insert(format!("dfs.namenode.rpc-address.{nameservice}.{id}"), address.clone());
    }
    properties
}

/// Formats `properties` as a Hadoop XML configuration file.
pub(crate) fn to_xml(properties: &Properties) -> String {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let mut xml = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<configuration>\n");
    for (name, value) in properties {
        let (name, value) = (escape(name), escape(value));
        xml += &format!(
            "  <property>\n    <name>{name}</name>\n    <value>{value}</value>\n  </property>\n"
        );
    }
    xml + "</configuration>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_nameservice_is_read_back_whatever_its_values_contain() {
        let namenodes = ["a:1".to_owned(), "[::1]:2".to_owned()];
        let mut written = define_nameservice("lake", &namenodes);
        written.insert("a<b".to_owned(), "</value>&amp;]]>".to_owned());
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut site = crate::hadoop::site::Site::default();
        std::fs::write(&file, to_xml(&written)).unwrap();
        site.read(file.path()).unwrap();
        let read = site.properties();
        assert_eq!(read, written);
        assert_eq!(namenodes_of(&read, "lake"), Ok(Some(namenodes.to_vec())));
        assert_eq!(namenodes_of(&read, "pond"), Ok(None));
    }

    #[test]
    fn a_nameservice_needs_an_address_for_each_namenode() {
        let properties = [
            ("dfs.ha.namenodes.ha", "x, y"),
            ("dfs.namenode.rpc-address.ha.x", "a:1"),
            ("dfs.namenode.rpc-address.lone", "b"),
        ];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let missing = "dfs.namenode.rpc-address.ha.y is not set".to_owned();
        assert_eq!(namenodes_of(&properties, "ha"), Err(missing));
        assert_eq!(namenodes_of(&properties, "lone"), Ok(Some(vec!["b:8020".to_owned()])));
    }
}
