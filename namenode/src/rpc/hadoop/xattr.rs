//! Extended attributes. As in HDFS, only superusers can use the `trusted` namespace, and `raw` attributes exist only
//! under `/.reserved/raw`.

use std::sync::atomic::Ordering;

use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_hadoop::wire::xattr::Namespace;
use doldam_proto::FsError;
use doldam_proto::error::Cause;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{RemoveXattrCommand, SetXattrCommand, Xattr, XattrMode};

use super::{Invocation, Refusal, Reply, invalid, or_not_found, parse_path};

const MAY_CREATE: u32 = 1;
const MAY_REPLACE: u32 = 2;

fn to_wire(xattr: &Xattr) -> wire::Xattr {
    let (prefix, name) = xattr.name.split_once('.').unwrap_or_default();
    let namespace =
        Namespace::from_str_name(&prefix.to_ascii_uppercase()).unwrap_or(Namespace::User);
    wire::Xattr {
        namespace: namespace.into(),
        name: name.to_owned(),
        // HDFS stores an empty value as none, which WebHDFS shows as null.
        value: (!xattr.value.is_empty()).then(|| xattr.value.clone()),
    }
}

/// Converts an error to the exception that HDFS reports. `absent` is its message if the attribute does not exist.
fn refusal(error: FsError, absent: &str) -> Refusal {
    match &error {
        FsError::XattrRefused { name, why, cause: Some(Cause::XattrExists), .. } => {
            let message =
                format!("XAttr: {} {why}. The REPLACE flag must be specified.", own_name(name));
            Refusal::saying(class::IO, message, error)
        }
        FsError::XattrRefused { cause: Some(Cause::XattrMissing), .. } => {
            Refusal::saying(class::IO, absent, error)
        }
        _ => or_not_found(error),
    }
}

fn own_name(name: &str) -> &str {
    name.split_once('.').map_or(name, |(_, own)| own)
}

impl Invocation<'_> {
    fn may_use(&self, namespace: Namespace) -> bool {
        match namespace {
            Namespace::User => true,
            Namespace::Trusted => self.caller.superuser,
            Namespace::Raw => {
                self.is_raw.load(Ordering::Relaxed)
                    && (self.caller.superuser || !self.caller.authenticated)
            }
            Namespace::Security | Namespace::System => false,
        }
    }

    /// Returns the full name of an attribute, if the caller may use its namespace.
    fn name_of(&self, path: &str, xattr: Option<&wire::Xattr>) -> Reply<String> {
        parse_path(path)?;
        let xattr = xattr.ok_or_else(|| invalid("xattr", "is missing"))?;
        let namespace = Namespace::try_from(xattr.namespace)
            .map_err(|_| invalid("xattr", "unknown namespace"))?;
        let name = format!("{}.{}", namespace.as_str_name().to_ascii_lowercase(), xattr.name);
        if self.may_use(namespace) {
            return Ok(name);
        }
        let message = format!("User doesn't have permission for xattr: {name}");
        let cause = FsError::XattrRefused {
            path: path.to_owned(),
            name,
            why: "is reserved".to_owned(),
            cause: None,
        };
        Err(Refusal::saying(class::ACCESS_CONTROL, message, cause))
    }

    pub(super) async fn set_xattr(&self, request: wire::XattrRequest) -> Reply<wire::Empty> {
        let name = self.name_of(&request.path, request.xattr.as_ref())?;
        let mode = match request.flags() {
            MAY_CREATE => XattrMode::Create,
            MAY_REPLACE => XattrMode::Replace,
            flags if flags == MAY_CREATE | MAY_REPLACE => XattrMode::Unspecified,
            _ => return Err(invalid("flags", "must be CREATE, REPLACE or both").into()),
        };
        let value = request.xattr.and_then(|xattr| xattr.value).unwrap_or_default();
        let absent = format!(
            "XAttr: {} does not exist. The CREATE flag must be specified.",
            own_name(&name)
        );
        let command = SetXattrCommand { path: request.path, name, value, mode: mode.into() };
        self.propose_common(Change::SetXattr(command))
            .await
            .map_err(|error| refusal(error, &absent))?;
        Ok(wire::Empty {})
    }

    pub(super) async fn remove_xattr(&self, request: wire::XattrRequest) -> Reply<wire::Empty> {
        let name = self.name_of(&request.path, request.xattr.as_ref())?;
        let command = RemoveXattrCommand { path: request.path, name };
        let absent = "No matching attributes found for remove operation";
        self.propose_common(Change::RemoveXattr(command))
            .await
            .map_err(|error| refusal(error, absent))?;
        Ok(wire::Empty {})
    }

    async fn all_xattrs(&self, path: &str) -> Reply<Vec<Xattr>> {
        parse_path(path)?;
        let mut all =
            self.context.files.read_xattrs(&self.caller, path, "").await.map_err(or_not_found)?;
        all.retain(|xattr| self.may_use(to_wire(xattr).namespace()));
        Ok(all)
    }

    /// Returns the requested attributes without duplicates, or all attributes if the request names none.
    pub(super) async fn xattrs(&self, request: wire::XattrsRequest) -> Reply<wire::XattrsResponse> {
        let all = self.all_xattrs(&request.path).await?;
        let mut xattrs = Vec::new();
        for wanted in &request.xattrs {
            let name = self.name_of(&request.path, Some(wanted))?;
            let Some(found) = all.iter().find(|xattr| xattr.name == name).map(to_wire) else {
                let path = request.path;
                let why = "does not exist".to_owned();
                let message = "At least one of the attributes provided was not found.";
                return Err(Refusal::saying(
                    class::XATTR_NOT_FOUND,
                    message,
                    FsError::XattrRefused { path, name, why, cause: Some(Cause::XattrMissing) },
                ));
            };
            if !xattrs.contains(&found) {
                xattrs.push(found);
            }
        }
        if request.xattrs.is_empty() {
            xattrs = all.iter().map(to_wire).collect();
        }
        Ok(wire::XattrsResponse { xattrs })
    }

    /// Returns all attributes. As in HDFS, that includes their values, which some clients use.
    pub(super) async fn list_xattrs(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::XattrsResponse> {
        let all = self.all_xattrs(&request.path).await?;
        let xattrs = all.iter().map(to_wire).collect();
        Ok(wire::XattrsResponse { xattrs })
    }
}
