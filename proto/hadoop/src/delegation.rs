//! A delegation token that carries an access key to WebHDFS, in Hadoop's `Writable` encoding.
//!
//! Hadoop's client loads a token file from `HADOOP_TOKEN_FILE_LOCATION`. It picks the token whose service names the
//! server, and sends it in the `delegation` parameter. The token's password is the access key.

use doldam_proto::security::AccessKey;

const KIND: &str = "SWEBHDFS delegation";
/// The signature and the version of a token file.
const FILE_HEADER: &[u8] = b"HDTS\0";

/// Builds a Hadoop token file with a token for each of the `services`, all of which carry `key`. The times are in
/// milliseconds since the Unix epoch, and are only for display.
pub fn token_file(
    key: &AccessKey,
    services: &[String],
    issued_ms: u64,
    expires_ms: u64,
) -> Vec<u8> {
    let mut file = FILE_HEADER.to_vec();
    put_number(&mut file, services.len() as u64);
    for service in services {
        put_bytes(&mut file, service.as_bytes());
        file.extend(token(key, service, issued_ms, expires_ms));
    }
    // The token file ends with its number of secret keys, which is zero.
    put_number(&mut file, 0);
    file
}

/// Encodes one token. The `delegation` parameter is the Base64 form of these bytes.
pub fn token(key: &AccessKey, service: &str, issued_ms: u64, expires_ms: u64) -> Vec<u8> {
    // The token identifier's fields are: version, owner, renewer, real user, issue time, expiry time, sequence number
    // and master key id.
    let mut identifier = vec![0];
    for name in [key.user.as_str(), "", ""] {
        put_bytes(&mut identifier, name.as_bytes());
    }
    for number in [issued_ms, expires_ms, 0, 0] {
        put_number(&mut identifier, number);
    }
    let mut token = Vec::new();
    for field in [&identifier, key.expose().as_bytes(), KIND.as_bytes(), service.as_bytes()] {
        put_bytes(&mut token, field);
    }
    token
}

/// Returns the access key in a [`token`], if it has one.
pub fn access_key(mut token: &[u8]) -> Option<AccessKey> {
    let _identifier = take_bytes(&mut token)?;
    str::from_utf8(take_bytes(&mut token)?).ok()?.parse().ok()
}

/// Appends a number in Hadoop's variable-length encoding. A number below 128 is one byte. Otherwise the first byte is
/// -112 minus the count of the big-endian bytes after it.
fn put_number(out: &mut Vec<u8>, number: u64) {
    if number < 128 {
        return out.push(number as u8);
    }
    let skipped = number.leading_zeros() as usize / 8;
    out.push(0x88 + skipped as u8);
    out.extend_from_slice(&number.to_be_bytes()[skipped..]);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match *input.split_off_first()? {
        short @ ..128 => usize::from(short),
        0x8f => usize::from(*input.split_off_first()?),
        0x8e => usize::from(u16::from_be_bytes(input.split_off(..2)?.try_into().ok()?)),
        _ => return None,
    };
    input.split_off(..length)
}

#[cfg(test)]
mod tests {
    use doldam_proto::security::Secret;

    use super::*;

    #[test]
    fn numbers_have_the_encoding_of_hadoop() {
        for (number, expected) in
            [(127, &[127][..]), (128, &[0x8f, 128]), (65536, &[0x8d, 1, 0, 0])]
        {
            let mut bytes = Vec::new();
            put_number(&mut bytes, number);
            assert_eq!(bytes, expected);
        }
    }

    #[test]
    fn a_token_carries_its_key_and_no_prefix_of_it_does() {
        for user in ["a".to_owned(), "b".repeat(64)] {
            let key = AccessKey { user, secret: Secret([7; 32]) };
            let bytes = token(&key, "", 1 << 40, 1 << 41);
            assert_eq!(access_key(&bytes), Some(key));
            let password_end = bytes.len() - KIND.len() - 2;
            assert!((0..password_end).all(|length| access_key(&bytes[..length]).is_none()));
        }
    }
}
