//! Extended attributes. Doldam has only the `user` namespace.

use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_hadoop::wire::xattr::Namespace;
use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{GetXattrsRequest, RemoveXattrCommand, SetXattrCommand, Xattr, XattrMode};

use super::{Invocation, Refusal, Reply, invalid, or_not_found, parse_path};

const PREFIX: &str = "user.";
const MAY_CREATE: u32 = 1;
const MAY_REPLACE: u32 = 2;

fn name_of(path: &str, xattr: Option<&wire::Xattr>) -> Reply<String> {
    parse_path(path)?;
    let xattr = xattr.ok_or_else(|| invalid("xattr", "is missing"))?;
    if xattr.namespace != i32::from(Namespace::User) {
        return Err(Refusal::unsupported(path, "extended attributes outside the user namespace"));
    }
    Ok(format!("{PREFIX}{}", xattr.name))
}

fn to_wire(xattr: &Xattr) -> wire::Xattr {
    let name = xattr.name.strip_prefix(PREFIX).unwrap_or(&xattr.name).to_owned();
    wire::Xattr { namespace: Namespace::User.into(), name, value: Some(xattr.value.clone()) }
}

impl Invocation<'_> {
    pub(super) async fn set_xattr(&self, request: wire::XattrRequest) -> Reply<wire::Empty> {
        let name = name_of(&request.path, request.xattr.as_ref())?;
        let mode = match request.flags() {
            MAY_CREATE => XattrMode::Create,
            MAY_REPLACE => XattrMode::Replace,
            flags if flags == MAY_CREATE | MAY_REPLACE => XattrMode::Unspecified,
            _ => return Err(invalid("flags", "must be CREATE, REPLACE or both").into()),
        };
        let value = request.xattr.and_then(|xattr| xattr.value).unwrap_or_default();
        let command = SetXattrCommand { path: request.path, name, value, mode: mode.into() };
        self.propose_common(Change::SetXattr(command)).await.map_err(or_not_found)?;
        Ok(wire::Empty {})
    }

    pub(super) async fn remove_xattr(&self, request: wire::XattrRequest) -> Reply<wire::Empty> {
        let name = name_of(&request.path, request.xattr.as_ref())?;
        let command = RemoveXattrCommand { path: request.path, name };
        self.propose_common(Change::RemoveXattr(command)).await.map_err(or_not_found)?;
        Ok(wire::Empty {})
    }

    async fn all_xattrs(&self, path: &str) -> Reply<Vec<Xattr>> {
        parse_path(path)?;
        let request = GetXattrsRequest { path: path.to_owned(), name: String::new() };
        Ok(self
            .context
            .get_xattrs(self.caller.clone(), request)
            .await
            .map_err(or_not_found)?
            .xattrs)
    }

    /// Returns the requested attributes without duplicates, or all attributes if the request names none.
    pub(super) async fn xattrs(&self, request: wire::XattrsRequest) -> Reply<wire::XattrsResponse> {
        let all = self.all_xattrs(&request.path).await?;
        let mut xattrs = Vec::new();
        for wanted in &request.xattrs {
            let name = name_of(&request.path, Some(wanted))?;
            let Some(found) = all.iter().find(|xattr| xattr.name == name).map(to_wire) else {
                let (path, why) = (request.path, "does not exist".to_owned());
                return Err(Refusal::of_class(
                    class::IO,
                    FsError::XattrRefused { path, name, why },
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

    pub(super) async fn xattr_names(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::XattrsResponse> {
        let all = self.all_xattrs(&request.path).await?;
        let xattrs =
            all.iter().map(|xattr| wire::Xattr { value: None, ..to_wire(xattr) }).collect();
        Ok(wire::XattrsResponse { xattrs })
    }
}
