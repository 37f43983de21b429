//! Extended attributes. A value is written as `"text"`, as `0x` and hexadecimal digits, or as `0s` and Base64.

use axum::response::Response;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use doldam_hadoop::exception::class;
use doldam_hadoop::wire::{self, xattr::Namespace};
use serde_json::{Value, json};

use crate::Call;
use crate::error::Error;
use crate::json::{empty, hex};
use crate::parameters::{missing, one_of};

const NAME: &str = "xattr.name";

pub(crate) async fn set(call: &Call<'_>) -> Result<Response, Error> {
    let value = call.parameters.text("xattr.value").map(decode).transpose()?;
    let xattr = wire::Xattr { value, ..named(call.parameters.required(NAME)?)? };
    let words = call.parameters.words("flag", &["CREATE", "REPLACE"])?;
    if words.is_empty() {
        return Err(missing("flag"));
    }
    let flags = u32::from(words.contains(&"CREATE")) + 2 * u32::from(words.contains(&"REPLACE"));
    let request =
        wire::XattrRequest { path: call.path.clone(), xattr: Some(xattr), flags: Some(flags) };
    call.change("setXAttr", request).await.map(empty)
}

pub(crate) async fn remove(call: &Call<'_>) -> Result<Response, Error> {
    let xattr = Some(named(call.parameters.required(NAME)?)?);
    let request = wire::XattrRequest { path: call.path.clone(), xattr, flags: None };
    call.change("removeXAttr", request).await.map(empty)
}

pub(crate) async fn get(call: &Call<'_>) -> Result<Value, Error> {
    let encoding = call.parameters.text("encoding").unwrap_or("TEXT");
    let encoding = one_of("encoding", encoding, &["TEXT", "HEX", "BASE64"])?;
    let xattrs = call.parameters.all(NAME).map(named).collect::<Result<_, _>>()?;
    let request = wire::XattrsRequest { path: call.path.clone(), xattrs };
    let wire::XattrsResponse { xattrs } = call.read("getXAttrs", request).await?;
    let xattrs = xattrs.iter().map(|xattr| {
        let value = xattr.value.as_ref().map(|value| match encoding {
            "HEX" => format!("0x{}", hex(value)),
            "BASE64" => format!("0s{}", BASE64_STANDARD.encode(value)),
            _ => format!("\"{}\"", String::from_utf8_lossy(value)),
        });
        json!({"name": full_name(xattr), "value": value})
    });
    Ok(json!({"XAttrs": xattrs.collect::<Value>()}))
}

pub(crate) async fn list(call: &Call<'_>) -> Result<Value, Error> {
    let wire::XattrsResponse { xattrs } = call.read("listXAttrs", call.path_request()).await?;
    let names: Value = xattrs.iter().map(full_name).collect();
    // The WebHDFS schema requires a string that contains a JSON array.
    Ok(json!({"XAttrNames": names.to_string()}))
}

/// Parses a name such as `user.a` into an extended attribute without a value.
fn named(full_name: &str) -> Result<wire::Xattr, Error> {
    let parts = full_name.split_once('.').filter(|(_, name)| !name.is_empty());
    let xattr = parts.and_then(|(prefix, name)| {
        let namespace = Namespace::from_str_name(&prefix.to_ascii_uppercase())?.into();
        Some(wire::Xattr { namespace, name: name.to_owned(), value: None })
    });
    xattr.ok_or_else(|| {
        let message = format!("invalid attribute name {full_name:?}: use the form user.NAME");
        Error::new(class::ILLEGAL_ARGUMENT, message)
    })
}

fn full_name(xattr: &wire::Xattr) -> String {
    format!("{}.{}", xattr.namespace().as_str_name().to_ascii_lowercase(), xattr.name)
}

fn decode(text: &str) -> Result<Bytes, Error> {
    let bytes = match text.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => from_hex(digits.as_bytes()),
        Some(("0s" | "0S", letters)) => {
            // An unescaped `+` arrives as a space.
            let letters = letters.trim_end_matches('=').replace([' ', '-'], "+").replace('_', "/");
            BASE64_STANDARD_NO_PAD.decode(letters).ok()
        }
        _ => {
            let quoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
            Some(quoted.unwrap_or(text).into())
        }
    };
    let why = "it starts with 0x or 0s but is not hexadecimal or Base64; put text in double quotes";
    bytes.map(Bytes::from).ok_or_else(|| Error::invalid_parameter("xattr.value", why))
}

fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(pair.first()?)? * 16 + digit(pair.get(1)?)?) as u8);
    digits.chunks(2).map(byte).collect()
}
