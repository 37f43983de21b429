//! The subcommands. Each has a file with its arguments, its implementation and its output.

use clap::Subcommand;

use crate::error::CommandResult;
use crate::server::LogFormatChoice;
use crate::session::Session;
use crate::tree::resolution;

pub(crate) mod admin;
pub(crate) mod append;
pub(crate) mod bench;
pub(crate) mod cat;
pub(crate) mod checksum;
pub(crate) mod chgrp;
pub(crate) mod chmod;
pub(crate) mod chown;
pub(crate) mod completions;
pub(crate) mod concat;
pub(crate) mod count;
pub(crate) mod cp;
pub(crate) mod datanode;
pub(crate) mod defaults;
pub(crate) mod df;
pub(crate) mod dfs;
pub(crate) mod doctor;
pub(crate) mod du;
pub(crate) mod explain;
pub(crate) mod find;
pub(crate) mod fsck;
pub(crate) mod get;
pub(crate) mod getfattr;
pub(crate) mod getmerge;
pub(crate) mod head;
pub(crate) mod local;
pub(crate) mod ls;
pub(crate) mod man;
pub(crate) mod mkdir;
pub(crate) mod mv;
pub(crate) mod namenode;
mod paths;
pub(crate) mod put;
pub(crate) mod quota;
pub(crate) mod rm;
pub(crate) mod rmdir;
pub(crate) mod setfattr;
pub(crate) mod setrep;
pub(crate) mod snapshot;
pub(crate) mod stat;
pub(crate) mod sync;
pub(crate) mod tail;
pub(crate) mod test;
pub(crate) mod text;
pub(crate) mod top;
pub(crate) mod touch;
pub(crate) mod trash;
pub(crate) mod truncate;
pub(crate) mod web;
pub(crate) mod whoami;

/// A subcommand and its arguments.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Put(put::PutArgs),
    Append(append::AppendArgs),
    Get(get::GetArgs),
    Sync(sync::SyncArgs),
    Ls(ls::LsArgs),
    Cat(cat::CatArgs),
    Head(head::HeadArgs),
    Tail(tail::TailArgs),
    Text(text::TextArgs),
    Getmerge(getmerge::GetmergeArgs),
    Mkdir(mkdir::MkdirArgs),
    Rm(rm::RmArgs),
    Rmdir(rmdir::RmdirArgs),
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    Mv(mv::MvArgs),
    Cp(cp::CpArgs),
    Concat(concat::ConcatArgs),
    Stat(stat::StatArgs),
    Du(du::DuArgs),
    Count(count::CountArgs),
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    #[command(subcommand)]
    Defaults(defaults::DefaultsCommand),
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    Df(df::DfArgs),
    Find(find::FindArgs),
    Touch(touch::TouchArgs),
    Truncate(truncate::TruncateArgs),
    Test(test::TestArgs),
    Setrep(setrep::SetrepArgs),
    Chmod(chmod::ChmodArgs),
    Chown(chown::ChownArgs),
    Chgrp(chgrp::ChgrpArgs),
    Getfattr(getfattr::GetfattrArgs),
    Setfattr(setfattr::SetfattrArgs),
    Checksum(checksum::ChecksumArgs),
    Dfs(dfs::DfsArgs),
    Fsck(fsck::FsckArgs),
    Explain(explain::ExplainArgs),
    Whoami(whoami::WhoamiArgs),
    Doctor(doctor::DoctorArgs),
    Top(top::TopArgs),
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    Local(local::LocalArgs),
    Namenode(namenode::NamenodeArgs),
    Datanode(datanode::DatanodeArgs),
    Web(web::WebArgs),
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    Completions(completions::CompletionsArgs),
    Man(man::ManArgs),
}

impl Command {
    /// The name of the subcommand.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::Append(_) => "append",
            Self::Get(_) => "get",
            Self::Sync(_) => "sync",
            Self::Ls(_) => "ls",
            Self::Cat(_) => "cat",
            Self::Head(_) => "head",
            Self::Tail(_) => "tail",
            Self::Text(_) => "text",
            Self::Getmerge(_) => "getmerge",
            Self::Mkdir(_) => "mkdir",
            Self::Rm(_) => "rm",
            Self::Rmdir(_) => "rmdir",
            Self::Trash(_) => "trash",
            Self::Mv(_) => "mv",
            Self::Cp(_) => "cp",
            Self::Concat(_) => "concat",
            Self::Stat(_) => "stat",
            Self::Du(_) => "du",
            Self::Count(_) => "count",
            Self::Quota(_) => "quota",
            Self::Defaults(_) => "defaults",
            Self::Snapshot(_) => "snapshot",
            Self::Df(_) => "df",
            Self::Find(_) => "find",
            Self::Touch(_) => "touch",
            Self::Truncate(_) => "truncate",
            Self::Test(_) => "test",
            Self::Setrep(_) => "setrep",
            Self::Chmod(_) => "chmod",
            Self::Chown(_) => "chown",
            Self::Chgrp(_) => "chgrp",
            Self::Getfattr(_) => "getfattr",
            Self::Setfattr(_) => "setfattr",
            Self::Checksum(_) => "checksum",
            Self::Dfs(_) => "dfs",
            Self::Fsck(_) => "fsck",
            Self::Explain(_) => "explain",
            Self::Whoami(_) => "whoami",
            Self::Doctor(_) => "doctor",
            Self::Top(_) => "top",
            Self::Admin(_) => "admin",
            Self::Local(_) => "local",
            Self::Namenode(_) => "namenode",
            Self::Datanode(_) => "datanode",
            Self::Web(_) => "web",
            Self::Bench(_) => "bench",
            Self::Completions(_) => "completions",
            Self::Man(_) => "man",
        }
    }

    /// Whether this is a server, which writes a log and handles signals itself.
    pub(crate) fn is_server(&self) -> bool {
        self.log_format().is_some()
    }

    /// Whether the command acts as a user of the cluster. Other commands ignore the credentials file, which may not
    /// exist yet.
    fn is_client(&self) -> bool {
        use admin::AdminCommand::{Restore, Verify};
        let is_offline = matches!(
            self,
            Self::Namenode(_)
                | Self::Completions(_)
                | Self::Man(_)
                | Self::Admin(Restore(_) | Verify(_))
        );
        !is_offline && !self.is_server()
    }

    /// Whether the command runs a whole cluster in this process (`doldam local`).
    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self, Self::Local(_))
    }

    /// Returns the hint on how to resume after an interruption, if the command is resumable.
    pub(crate) fn resumption(&self) -> Option<&'static str> {
        match self {
            Self::Put(args) if args.is_resumable() => {
                Some("run the same command with --resume to upload the rest")
            }
            Self::Get(args) if args.is_resumable() => {
                Some("run the same command with --resume to download the rest")
            }
            Self::Sync(_) => Some("run the same command again to transfer the rest"),
            _ => None,
        }
    }

    /// The log format of a server.
    pub(crate) fn log_format(&self) -> Option<LogFormatChoice> {
        match self {
            Self::Local(args) => Some(args.server.log_format),
            Self::Namenode(args) if args.is_server() => Some(args.server.log_format),
            Self::Datanode(args) => Some(args.server.log_format),
            Self::Web(args) => Some(args.server.log_format),
            _ => None,
        }
    }

    /// Resolves the command's paths and runs it. `syntax` builds the full clap definition, which the manual pages need.
    ///
    /// # Errors
    /// Returns the subcommand's error.
    pub(crate) async fn run(
        mut self,
        session: &mut Session,
        syntax: fn() -> clap::Command,
    ) -> CommandResult {
        if self.is_client() {
            session.authenticate()?;
        }
        let home = Box::pin(paths::resolve(session, &mut self)).await?;
        let result = Box::pin(self.dispatch(session, syntax)).await;
        if let Some(home) = home {
            resolution::warn_if_home_is_missing(session, &home, &result).await;
        }
        result
    }

    async fn dispatch(self, session: &mut Session, syntax: fn() -> clap::Command) -> CommandResult {
        match self {
            Self::Put(args) => put::run(session, args).await,
            Self::Append(args) => append::run(session, args).await,
            Self::Get(args) => get::run(session, args).await,
            Self::Sync(args) => Box::pin(sync::run(session, args)).await,
            Self::Ls(args) => ls::run(session, args).await,
            Self::Cat(args) => cat::run(session, args).await,
            Self::Head(args) => head::run(session, args).await,
            Self::Tail(args) => tail::run(session, args).await,
            Self::Text(args) => text::run(session, args).await,
            Self::Getmerge(args) => getmerge::run(session, args).await,
            Self::Mkdir(args) => mkdir::run(session, args).await,
            Self::Rm(args) => rm::run(session, args).await,
            Self::Rmdir(args) => rmdir::run(session, args).await,
            Self::Trash(command) => trash::run(session, command).await,
            Self::Mv(args) => mv::run(session, args).await,
            Self::Cp(args) => cp::run(session, args).await,
            Self::Concat(args) => concat::run(session, args).await,
            Self::Stat(args) => stat::run(session, args).await,
            Self::Du(args) => du::run(session, args).await,
            Self::Count(args) => count::run(session, args).await,
            Self::Quota(command) => quota::run(session, command).await,
            Self::Defaults(command) => defaults::run(session, command).await,
            Self::Snapshot(command) => snapshot::run(session, command).await,
            Self::Df(args) => df::run(session, args).await,
            Self::Find(args) => find::run(session, args).await,
            Self::Touch(args) => touch::run(session, args).await,
            Self::Truncate(args) => truncate::run(session, args).await,
            Self::Test(args) => test::run(session, args).await,
            Self::Setrep(args) => setrep::run(session, args).await,
            Self::Chmod(args) => chmod::run(session, args).await,
            Self::Chown(args) => chown::run(session, args).await,
            Self::Chgrp(args) => chgrp::run(session, args).await,
            Self::Getfattr(args) => getfattr::run(session, args).await,
            Self::Setfattr(args) => setfattr::run(session, args).await,
            Self::Checksum(args) => checksum::run(session, args).await,
            Self::Dfs(args) => Ok(Box::pin(dfs::run(session, args, syntax)).await),
            Self::Fsck(args) => fsck::run(session, args).await,
            Self::Explain(args) => explain::run(session, args).await,
            Self::Whoami(args) => whoami::run(session, args).await,
            Self::Doctor(args) => doctor::run(session, args).await,
            Self::Top(args) => top::run(session, args).await,
            Self::Admin(command) => Box::pin(admin::run(session, command)).await,
            Self::Local(args) => Box::pin(local::run(session, args)).await,
            Self::Namenode(args) => Box::pin(namenode::run(session, args)).await,
            Self::Datanode(args) => datanode::run(session, args).await,
            Self::Web(args) => web::run(session, args).await,
            Self::Bench(command) => Box::pin(bench::run(session, command)).await,
            Self::Completions(args) => completions::run(session, args),
            Self::Man(args) => man::run(session, args, syntax()),
        }
    }
}
