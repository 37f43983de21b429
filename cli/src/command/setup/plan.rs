//! What `setup` makes of a machine: its servers, ports and files. Nothing here does I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use doldam_client::security::ServerRole;
use doldam_proto::id::ClusterId;
use doldam_proto::security::is_host_name;

use crate::error::CommandError;

pub(super) const CONFIG: &str = "/etc/doldam/config.toml";
/// The text of [`Plan::record`]. It is written before the first server starts, and forbids all formatting.
pub(super) const RECORD: &str = "/etc/doldam/setup.done";
pub(super) const CREDENTIALS: &str = "/etc/doldam/admin.credentials";
pub(crate) const NAMENODE_DIR: &str = "/var/lib/doldam-namenode";
pub(super) const BACKUP_DIR: &str = "/var/backups/doldam";
/// The datanode's own directory on the system disk, which has its machine key.
pub(super) const DATANODE_DIR: &str = "/var/lib/doldam-datanode";
pub(super) const DISK_KEY_NAME: &str = "disk.key";
pub(super) const S3_DIR: &str = "/var/lib/doldam-s3";
/// The settings in `deploy/config.toml`, the only ones that `setup` replaces.
const SHIPPED: &str = "client.namenodes = ['127.0.0.1:8020']\n\
                       namenode.superusers = ['root']\n\
                       datanode.dirs = ['/var/lib/doldam-datanode']";
/// The directories that the datanode's unit hides, or that do not survive a reboot.
const UNUSABLE: [&str; 6] = ["/dev/", "/home/", "/root/", "/run/", "/tmp/", "/var/tmp/"];
pub(super) const NAMENODE_PORT: u16 = 8020;
/// The settings that `setup` chooses, or that describe one machine. An invitation carries all others.
const OWN_SETTINGS: &str = "advertise advertise_external auto_format backup_dir credentials dir dirs host http \
                            http_names https_certificate https_key join join_token_file listen metrics_listen \
                            name namenode namenodes rack secure user";

/// A server with a systemd unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    Namenode,
    Datanode,
    S3,
}

impl Server {
    const ALL: [Self; 3] = [Self::Namenode, Self::Datanode, Self::S3];

    /// Returns the servers of `host`, in the order in which they start.
    pub(super) fn all_on(host: &str, namenodes: &[String]) -> &'static [Self] {
        if namenodes.contains(&address(host, NAMENODE_PORT)) {
            &Self::ALL
        } else {
            &[Self::Datanode, Self::S3]
        }
    }

    /// The subcommand, which also names the section of the configuration file.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Namenode => "namenode",
            Self::Datanode => "datanode",
            Self::S3 => "s3",
        }
    }

    pub(super) fn role(self) -> ServerRole {
        match self {
            Self::Namenode => ServerRole::Namenode,
            Self::Datanode => ServerRole::Datanode,
            Self::S3 => ServerRole::Gateway,
        }
    }

    pub(super) fn metrics_port(self) -> u16 {
        match self {
            Self::Namenode => 8024,
            Self::Datanode => 8032,
            Self::S3 => 8023,
        }
    }

    /// Returns the setting and the port of each listener.
    pub(super) fn ports(self) -> Vec<(&'static str, u16)> {
        let metrics = ("metrics_listen", self.metrics_port());
        match self {
            Self::Namenode => vec![("listen", NAMENODE_PORT), ("http", 8021), metrics],
            Self::Datanode => vec![("listen", 8030), ("http", 8031), metrics],
            Self::S3 => vec![("listen", 8022), metrics],
        }
    }

    pub(super) fn token_file(self) -> String {
        format!("/etc/doldam/{}.token", self.name())
    }
}

/// One machine of the cluster.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) host: String,
    /// `HOST:PORT` of all namenodes, including those that have yet to join.
    pub(super) namenodes: Vec<String>,
    /// The id of the cluster to join or restore, or `None` to create one.
    pub(super) joins: Option<ClusterId>,
    pub(super) disks: Vec<String>,
    pub(super) rack: Option<String>,
    /// The [`shared_settings`] of the inviting machine.
    pub(super) shared: toml::Table,
}

/// How far an earlier run of the same plan got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    New,
    /// The configuration was written, but no server was started.
    Configured,
    /// Servers may have run, so an empty directory may be a disk that is not mounted.
    Prepared,
}

impl Plan {
    /// Plans the first of `hosts`, which creates the cluster.
    pub(super) fn first(
        hosts: &[String],
        disks: Vec<String>,
        rack: Option<String>,
    ) -> Result<Self, CommandError> {
        if ![1, 3, 5].contains(&hosts.len()) || has_duplicates(hosts) {
            return Err(CommandError::request(
                format!("expected one, three or five different namenodes: {}", hosts.join(" ")),
                "correct the list; add further machines later with `doldam setup invite`",
            ));
        }
        let namenodes = hosts.iter().map(|host| address(host, NAMENODE_PORT)).collect();
        Ok(Self {
            host: hosts[0].clone(),
            namenodes,
            joins: None,
            disks,
            rack,
            shared: toml::Table::new(),
        })
    }

    pub(super) fn servers(&self) -> &'static [Server] {
        Server::all_on(&self.host, &self.namenodes)
    }

    pub(super) fn address(&self, port: u16) -> String {
        address(&self.host, port)
    }

    pub(super) fn data_directories(&self) -> Vec<String> {
        data_directories(&self.disks)
    }

    /// Decides where to continue, from the contents of [`RECORD`] and [`CONFIG`].
    pub(super) fn stage(
        &self,
        record: Option<&str>,
        config: Option<&str>,
    ) -> Result<Stage, CommandError> {
        if self.disks.is_empty() {
            let what = "no disk was given, and this machine has no configured disk of the cluster";
            return Err(CommandError::request(what, "name each mounted data disk with --disk"));
        }
        if has_duplicates(&self.disks) {
            let what = format!("a disk is listed twice: {}", self.disks.join(" "));
            return Err(CommandError::request(what, "give each --disk once"));
        }
        let planned = self.configuration();
        let settings = |text: &str| text.parse::<toml::Table>().ok();
        match (record, config) {
            (Some(_), _)
                if config
                    .is_none_or(|it| it.trim().is_empty() || settings(it) == settings(SHIPPED)) =>
            {
                Err(CommandError::request(
                    format!("this machine was set up before, but {CONFIG} has lost its settings"),
                    format!(
                        "restore them from {RECORD}, or see docs/production.md to reuse the machine"
                    ),
                ))
            }
            (Some(record), _) if record == self.record() => Ok(Stage::Prepared),
            (Some(_), _) => Err(CommandError::request(
                format!("this machine is already set up in another way, which {RECORD} records"),
                format!("repeat the original command, or edit {CONFIG} to change a setting"),
            )),
            (None, Some(config)) if config == planned => Ok(Stage::Configured),
            (None, Some(config)) if settings(config) != settings(SHIPPED) => {
                Err(CommandError::request(
                    format!("{CONFIG} already has other settings"),
                    "if no server uses them, move the file away and repeat this command",
                ))
            }
            (None, _) => Ok(Stage::New),
        }
    }

    /// Returns the text of [`CONFIG`].
    pub(super) fn configuration(&self) -> String {
        self.text(&self.shared)
    }

    /// Returns the configuration without the shared settings, which may differ in a later invitation.
    pub(super) fn record(&self) -> String {
        self.text(&toml::Table::new())
    }

    fn text(&self, shared: &toml::Table) -> String {
        let shared_lines = |name: &str| -> String {
            let section = shared.get(name).and_then(toml::Value::as_table).into_iter().flatten();
            section.map(|(key, value)| setting(key, value.clone())).collect()
        };
        let cluster = self.joins.as_ref().map(|id| format!("the cluster {id}"));
        let mut text = format!(
            "# Written by `doldam setup` for {}. You can edit it.\n\n[client]\n{}",
            cluster.as_deref().unwrap_or("a new cluster"),
            setting("namenodes", self.namenodes.clone())
        );
        text.push_str(&shared_lines("client"));
        for server in Server::ALL {
            let mut lines = if self.servers().contains(&server) {
                self.section(server).concat()
            } else {
                String::new()
            };
            // A machine without a namenode keeps that section too, for the machines that it invites.
            lines.push_str(&shared_lines(server.name()));
            if !lines.is_empty() {
                text.extend(["\n[", server.name(), "]\n", lines.as_str()]);
            }
        }
        text
    }

    fn section(&self, server: Server) -> Vec<String> {
        let ports = server.ports();
        let own = self.address(ports[0].1);
        let mut lines: Vec<String> =
            ports.into_iter().map(|(key, port)| setting(key, self.address(port))).collect();
        match server {
            Server::Namenode => lines.push(setting("backup_dir", BACKUP_DIR)),
            Server::Datanode => {
                lines.push(setting("dirs", self.data_directories()));
                lines.extend(self.rack.as_deref().map(|rack| setting("rack", rack)));
            }
            Server::S3 => lines.push(setting("dir", S3_DIR)),
        }
        if server != Server::S3 {
            lines.extend([setting("advertise", own.as_str()), setting("auto_format", false)]);
        }
        if server != Server::Datanode && self.host.parse::<IpAddr>().is_err() {
            lines.push(setting("http_names", vec![self.host.clone()]));
        }
        if server == Server::Namenode {
            // Even after an interrupted format, the cluster never starts open.
            lines.push(setting("secure", "required"));
            if self.namenodes.len() == 1 {
                return lines;
            }
            lines.push(setting("join", self.namenodes.clone()));
        }
        lines.push(setting("join_token_file", server.token_file()));
        lines
    }

    /// Returns the addition to the datanode's unit that lets it wait for the disks and write to them.
    pub(super) fn drop_in(&self) -> String {
        let lines = self.disks.iter().map(|disk| {
            let mount = disk[1..].replace('-', "\\x2d").replace('/', "-");
            format!(
                "[Unit]\nWants={mount}.mount\nAfter={mount}.mount\n[Service]\nReadWritePaths=-{disk}\n"
            )
        });
        lines.collect()
    }
}

pub(super) fn data_directories(disks: &[String]) -> Vec<String> {
    disks.iter().map(|disk| format!("{disk}/doldam")).collect()
}

/// Returns the host of `address` as [`parse_host`] does.
pub(super) fn host_of(address: &str) -> String {
    doldam_proto::node::host_of(address).unwrap_or(address).trim_matches(['[', ']']).to_owned()
}

/// Returns the [`shared_settings`] with which every machine encrypts its new data directories.
pub(super) fn encrypting_settings() -> toml::Table {
    let file = format!("{DATANODE_DIR}/{DISK_KEY_NAME}");
    toml::toml! { [datanode] disk_key_file = file }
}

/// Returns the settings of a configuration `file` that apply to every machine.
pub(super) fn shared_settings(file: toml::Table) -> toml::Table {
    let is_shared = |key: &str| {
        key.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
            && !OWN_SETTINGS.split(' ').any(|own| own == key)
    };
    let sections = file.into_iter().filter_map(|(name, section)| {
        let toml::Value::Table(section) = section else { return None };
        let shared = section.into_iter().filter(|(key, _)| is_shared(key)).collect();
        Some((name, toml::Value::Table(shared)))
    });
    sections.collect()
}

fn setting(key: &str, value: impl Into<toml::Value>) -> String {
    let value: toml::Value = value.into();
    format!("{key} = {value}\n")
}

pub(super) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn has_duplicates(items: &[String]) -> bool {
    items.iter().collect::<BTreeSet<_>>().len() < items.len()
}

pub(super) fn parse_host(text: &str) -> Result<String, &'static str> {
    let host = text.trim().trim_matches(['[', ']']).to_ascii_lowercase();
    let is_numeric = host.chars().all(|it| it.is_ascii_digit() || it == '.');
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() || ip.is_unspecified() => {
            Err("expected an address that other machines can reach")
        }
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if is_host_name(&host) && !is_numeric => Ok(host),
        Err(_) => Err("expected an IP address or a host name, without a port"),
    }
}

/// Accepts only paths that need no quoting in a systemd unit.
pub(super) fn parse_disk(text: &str) -> Result<String, &'static str> {
    let disk = text.trim().trim_end_matches('/');
    let is_plain = |name: &str| {
        name.starts_with(|it: char| it != '.')
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    if !disk.strip_prefix('/').is_some_and(|path| path.split('/').all(is_plain)) {
        return Err(
            "expected an absolute path of letters, digits, `-`, `_` and `.`, such as /disk1",
        );
    }
    if UNUSABLE.iter().any(|prefix| format!("{disk}/").starts_with(prefix)) {
        return Err("the datanode cannot keep data there; mount the disk at a path such as /disk1");
    }
    Ok(disk.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConfigFile;

    fn plan(hosts: &str) -> Result<Plan, CommandError> {
        let hosts: Vec<String> = hosts.split(' ').map(|it| parse_host(it).unwrap()).collect();
        Plan::first(&hosts, vec!["/mnt/hdd-1".to_owned()], Some("/r1".to_owned()))
    }

    #[test]
    fn a_further_machine_gets_only_the_shared_settings() {
        let first = plan("a b c").unwrap();
        let edits = "[namenode]\nhadoop_trash = false\ngroups.staff = ['ann']";
        let edited = first.configuration().replace("[namenode]", edits) + "root = '/buckets'";
        let edited = edited.replace("[datanode]", "[datanode]\nname = 'first'");
        let shared = shared_settings(edited.parse().unwrap());
        let second = Plan { host: "b".to_owned(), rack: None, shared, ..first };
        let file: toml::Table = second.configuration().parse().unwrap();
        assert_eq!(file["s3"]["root"].as_str(), Some("/buckets"));
        assert_eq!(file["namenode"]["groups"]["staff"][0].as_str(), Some("ann"));
        assert_eq!(file["namenode"]["listen"].as_str(), Some("b:8020"));
        assert!(file["datanode"].get("rack").is_none());
        assert!(file["datanode"].get("name").is_none());
        assert!(!second.record().contains("hadoop_trash"));
    }

    #[test]
    fn the_configuration_loads_and_no_ports_collide() {
        for hosts in ["10.0.0.1", "NN1.example nn2 nn3", "[fd00::1] fd00::2 fd00::3"] {
            for joins in [None, Some(ClusterId([1; 16]))] {
                let plan = Plan { joins, ..plan(hosts).unwrap() };
                let file = tempfile::NamedTempFile::new().unwrap();
                std::fs::write(file.path(), plan.configuration()).unwrap();
                let loaded = ConfigFile::load(Some(file.path())).unwrap();
                assert_eq!(loaded.namenode.listen, loaded.client.namenodes[0]);
                assert_eq!(loaded.namenode.join_position(), hosts.contains(' ').then_some(0));
                assert!(!loaded.namenode.auto_format && !loaded.datanode.auto_format);
                let ports = plan.servers().iter().copied().flat_map(Server::ports);
                assert_eq!(ports.map(|(_, port)| port).collect::<BTreeSet<_>>().len(), 8);
            }
        }
    }

    #[test]
    fn only_an_unused_machine_or_the_same_plan_proceeds() {
        let first = plan("a b c").unwrap();
        let own = first.configuration();
        let other =
            Plan { joins: Some(ClusterId([1; 16])), ..plan("a b c").unwrap() }.configuration();
        assert_eq!(first.stage(None, None).unwrap(), Stage::New);
        assert_eq!(first.stage(None, Some(SHIPPED)).unwrap(), Stage::New);
        assert_eq!(first.stage(None, Some(&own)).unwrap(), Stage::Configured);
        assert_eq!(first.stage(Some(&own), Some("edited = 1")).unwrap(), Stage::Prepared);
        assert!(first.stage(None, Some(&other)).is_err());
        assert!(first.stage(Some(&other), Some(&other)).is_err());
        for lost in [None, Some(""), Some(SHIPPED)] {
            assert!(first.stage(Some(&own), lost).is_err());
        }
    }

    #[test]
    fn mistyped_hosts_and_disks_are_refused() {
        for host in ["", "10.0.0", "10.0.0.256", "a:8020", "127.0.0.1", "0.0.0.0", "../a"] {
            assert!(parse_host(host).is_err(), "{host}");
        }
        for disk in ["", "/", "disk1", "/dev/sdb", "/tmp", "/a b", "/a/../tmp", "//a", "/a\nb"] {
            assert!(parse_disk(disk).is_err(), "{disk}");
        }
        assert!(plan("a b").is_err() && plan("a b A").is_err());
    }

    #[test]
    fn a_further_machine_has_no_namenode_and_waits_for_its_disks() {
        let plan = Plan { host: "d".to_owned(), ..plan("a b c").unwrap() };
        assert_eq!(plan.servers(), [Server::Datanode, Server::S3]);
        assert!(plan.drop_in().contains("After=mnt-hdd\\x2d1.mount\n"));
    }
}
