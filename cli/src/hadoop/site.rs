//! Reads Hadoop's site files with Hadoop's rules: includes, entities, final properties and `${...}` references.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::env;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use roxmltree::{Document, Node, ParsingOptions};

use super::configuration::{CORE_SITE, HDFS_SITE, Properties};
use crate::args::local_path::{self, java_property, variable};

const FILE_BYTES_MAX: usize = 4 << 20;
/// The most files that are read, which also ends a cycle of includes.
const FILES_MAX: usize = 64;
/// The most references in one value, as in Hadoop.
const SUBSTITUTIONS_MAX: usize = 20;
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The properties of all files that were read.
#[derive(Debug, Default)]
pub(crate) struct Site {
    raw: Properties,
    finals: BTreeSet<String>,
    /// The names that were set after the files in the environment.
    explicit: BTreeSet<String>,
    directory: Option<PathBuf>,
    files: Cell<usize>,
}

impl Site {
    /// Reads the site files in `HADOOP_CONF_DIR`, or else in `HADOOP_HOME/etc/hadoop`. `warn` is told if
    /// `HADOOP_CONF_DIR` has none.
    pub(crate) fn from_environment(warn: impl Fn(&str)) -> Result<Self, String> {
        let path = |name| {
            let value = env::var_os(name).filter(|value| !value.is_empty());
            value
                .map(|value| local_path::file(value.into()).map_err(|why| format!("{name}: {why}")))
                .transpose()
        };
        let named = path("HADOOP_CONF_DIR")?;
        let directory = if named.is_some() {
            named.clone()
        } else {
            path("HADOOP_HOME")?.map(|home| home.join("etc/hadoop"))
        };
        // The variable becomes a part of Java's class path, so it can be a list.
        let directories: Vec<_> =
            directory.iter().cloned().chain(directory.iter().flat_map(env::split_paths)).collect();
        let mut site = Self { directory, ..Self::default() };
        for name in [CORE_SITE, HDFS_SITE] {
            if let Some(file) = directories
                .iter()
                .map(|it| it.join(name))
                .find(|it| it.try_exists().unwrap_or(true))
            {
                site.read(&file)?;
            }
        }
        if let Some(named) = named.filter(|_| site.files.get() == 0) {
            warn(&format!(
                "HADOOP_CONF_DIR ({}) has neither {CORE_SITE} nor {HDFS_SITE}",
                named.display()
            ));
        }
        site.explicit.clear();
        Ok(site)
    }

    /// Adds the properties of `file`. They replace earlier ones that are not final.
    pub(crate) fn read(&mut self, file: &Path) -> Result<(), String> {
        let text = self.text_of(file)?;
        let entities = vec![OnceCell::new(); FILES_MAX + 1];
        let base = Self { files: self.files.clone(), ..Self::default() };
        let resolver = |_: Option<&str>, uri: &str| {
            let Some(entity) = base.locate(uri, file)? else { return Ok(None) };
            let text = base.text_of(&entity)?;
            Ok(Some(entities[base.files.get()].get_or_init(|| text).as_str()))
        };
        let options = ParsingOptions {
            allow_dtd: true,
            entity_resolver: Some(&resolver),
            ..ParsingOptions::default()
        };
        let document = Document::parse_with_options(&text, options)
            .map_err(|why| format!("cannot parse {} as XML in UTF-8: {why}", file.display()))?;
        let mut pending = vec![document.root_element()];
        while let Some(node) = pending.pop() {
            match (node.tag_name().name(), node.attribute("href")) {
                ("property", _) => self.add(node),
                ("include", Some(href)) => match self.locate(href, file)? {
                    Some(included) => {
                        self.read(&included)?;
                        continue;
                    }
                    None if node.children().any(|it| it.tag_name().name() == "fallback") => {}
                    None => {
                        return Err(format!(
                            "{} includes {href}, which does not exist",
                            file.display()
                        ));
                    }
                },
                _ => {}
            }
            pending.extend(node.children().rev().filter(Node::is_element));
        }
        Ok(())
    }

    fn text_of(&self, file: &Path) -> Result<String, String> {
        let mut bytes = Vec::new();
        let failed = |why: String| format!("cannot read {}: {why}", file.display());
        if self.files.replace(self.files.get() + 1) >= FILES_MAX {
            return Err(failed(format!(
                "more than {FILES_MAX} files are included; check for a cycle"
            )));
        }
        File::open(file)
            .and_then(|it| it.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|why| failed(why.to_string()))?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(failed(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        // The properties that matter are ASCII, so invalid bytes, as in a Latin-1 comment, are only replaced.
        Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned())
    }

    /// Finds the file that `reference` names in `file`. Like Hadoop, it prefers the configuration directory.
    fn locate(&self, reference: &str, file: &Path) -> Result<Option<PathBuf>, String> {
        let path = local_path::file(reference.into())
            .map_err(|why| format!("{} includes {reference}: {why}", file.display()))?;
        let directories = self.directory.as_deref().into_iter().chain(file.parent());
        Ok(directories.map(|it| it.join(&path)).find(|it| it.try_exists().unwrap_or(true)))
    }

    fn add(&mut self, property: Node<'_, '_>) {
        let field = |name: &str| {
            let elements = property.children().filter(|child| child.tag_name().name() == name);
            let mut texts = elements.map(|it| {
                it.descendants()
                    .filter(Node::is_text)
                    .filter_map(|it| it.text())
                    .collect::<String>()
            });
            texts
                .rfind(|text| !text.is_empty())
                .or_else(|| property.attribute(name).map(ToOwned::to_owned))
        };
        let Some(name) = field("name").map(|name| current_name(&name).to_owned()) else { return };
        if let Some(value) = field("value").filter(|_| !self.finals.contains(&name)) {
            self.set(&name, &value);
        }
        if field("final").as_deref() == Some("true") {
            self.finals.insert(name);
        }
    }

    /// Sets a property, even a final one, as Hadoop's `-D` does.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.raw.insert(current_name(name).to_owned(), value.to_owned());
        self.explicit.insert(current_name(name).to_owned());
    }

    /// Whether the command line set the property, directly or with a file.
    pub(crate) fn is_explicit(&self, name: &str) -> bool {
        self.explicit.contains(name)
    }

    /// Whether a value refers to the property.
    pub(crate) fn refers_to(&self, name: &str) -> bool {
        self.raw.values().any(|value| value.contains(&format!("${{{name}}}")))
    }

    /// Returns the properties, trimmed and with their references replaced.
    pub(crate) fn properties(&self) -> Properties {
        self.raw
            .iter()
            .map(|(name, value)| (name.clone(), self.substitute(value).trim().to_owned()))
            .collect()
    }

    /// Replaces references from the inside out, and stops at one that is not defined.
    fn substitute(&self, value: &str) -> String {
        let step = |text: &String| {
            let first = text.find("${")?;
            let end = first + text[first..].find('}')?;
            let (before, name) = text[..end].rsplit_once("${")?;
            let found = name.strip_prefix("env.").map_or_else(|| java_property(name), variable);
            let found = found
                .as_ref()
                .or(self.raw.get(current_name(name)))
                .filter(|it| it.len() + text.len() <= VALUE_BYTES_MAX)?;
            Some(format!("{before}{found}{}", &text[end + 1..]))
        };
        std::iter::successors(Some(value.to_owned()), step)
            .take(SUBSTITUTIONS_MAX + 1)
            .last()
            .unwrap_or_default()
    }
}

/// Translates a deprecated property name.
pub(crate) fn current_name(name: &str) -> &str {
    match name.trim() {
        "fs.default.name" => "fs.defaultFS",
        "dfs.block.size" => "dfs.blocksize",
        "dfs.umaskmode" => "fs.permissions.umask-mode",
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of_a(body: &str) -> Result<String, String> {
        let directory = tempfile::tempdir().unwrap();
        let main = directory.path().join("main.xml");
        let head =
            r#"<!DOCTYPE configuration [<!ENTITY one "1"><!ENTITY other SYSTEM "other.xml">]>"#;
        let root = "<configuration xmlns:x='http://www.w3.org/2001/XInclude'>";
        std::fs::write(&main, format!("{head}{root}{body}</configuration>")).unwrap();
        std::fs::write(
            directory.path().join("other.xml"),
            b"<property name='a' value='1'><!-- \xe9 --></property>",
        )
        .unwrap();
        let mut site = Site::default();
        site.read(&main).map(|()| site.properties()["a"].clone())
    }

    #[test]
    fn every_form_of_a_property_is_read() {
        for body in [
            "<property><value> <!-- 2 --><![CDATA[1]]> </value><name> a </name></property>",
            "<property name='a' value='&one;'/><property><name>a</name><value/></property>",
            "<property name='a' value='1'><final>true</final></property><property name='a' value='2'/>",
            "<property name='a' value='2'/><configuration>&other;</configuration>",
            "<x:include href='other.xml'><x:fallback><property name='a' value='2'/></x:fallback></x:include>",
            "<x:include href='absent.xml'><x:fallback><property name='a' value='1'/></x:fallback></x:include>",
            "<property name='a' value='${b.${env.UNSET_NAME:-c}}'/><property name='b.c' value='1'/>",
        ] {
            assert_eq!(value_of_a(body).as_deref(), Ok("1"), "{body}");
        }
        assert_eq!(value_of_a("<property name='a' value='${a}'/>").as_deref(), Ok("${a}"));
        assert!(value_of_a("<x:include href='absent.xml'/>").unwrap_err().contains("absent.xml"));
        assert!(value_of_a("<x:include href='main.xml'/>").unwrap_err().contains("cycle"));
    }
}
