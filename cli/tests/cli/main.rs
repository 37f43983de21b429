//! Tests that run the real `doldam` binary, with one module per subcommand. They form one test program, so that the
//! shared helpers are compiled only once.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod acl;
mod admin;
mod append;
mod cat;
mod checksum_list;
mod closed_pipe;
mod cluster_paths;
mod command_line;
mod completion;
mod concat;
mod cp;
mod dfs;
mod dfs_changes;
mod escaping;
mod external_address;
mod find;
mod follow;
mod get;
mod getmerge;
mod group;
mod group_status;
mod growing;
mod hadoop_conf;
mod hints;
mod literal;
mod local;
mod ls;
mod mv;
mod namenode_settings;
mod patterns;
mod permissions;
mod preserve;
mod put;
mod quota;
mod restart;
mod resume;
mod rm;
mod run_as;
mod safe_mode;
mod silent_mistakes;
mod snapshot;
mod stat;
mod support;
mod sync;
mod sync_hdfs;
mod system_groups;
mod traces;
mod trash;
mod typed_values;
mod watching;
