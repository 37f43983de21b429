//! Commands that change the directory tree: mkdir, rename, delete and the trash.

pub(crate) mod delete;
pub(crate) mod hadoop_trash;
pub(crate) mod mkdir;
pub(crate) mod rename;
pub(crate) mod trash;
