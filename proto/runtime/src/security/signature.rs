//! Verifies the signatures of S3 requests. The gateway builds the *string to sign*, and the leader checks it against
//! the user's secret.

use std::time::Duration;

use data_encoding::BASE64;
use ring::hmac;

use crate::calendar;

/// The first line of a string to sign in signature version 4.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How far the clock of a client may differ from the server's.
pub const SKEW_MAX: Duration = Duration::from_mins(15);
/// The longest lifetime of a presigned URL.
pub const LIFETIME_MAX: Duration = Duration::from_hours(7 * 24);

/// A key of signature version 4. It is valid for one *scope*: a date, a region and a service.
#[derive(Clone)]
pub struct SigningKey([u8; 32]);

impl SigningKey {
    /// Derives the key for `scope`, such as `20130524/us-east-1/s3/aws4_request`, from a secret access key.
    pub fn derive(secret: &str, scope: &str) -> Self {
        let step = |key: &[u8], part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), part.as_bytes())
        };
        let first = format!("AWS4{secret}").into_bytes();
        let key = scope.split('/').fold(first, |key, part| step(&key, part).as_ref().to_vec());
        Self(std::array::from_fn(|index| key[index]))
    }

    /// Reads a key. Returns `None` unless there are exactly 32 bytes.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the secret bytes.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Returns the signature of `text`.
    pub fn sign(&self, text: &[u8]) -> Vec<u8> {
        hmac::sign(&self.hmac(), text).as_ref().to_vec()
    }

    /// Checks in constant time that `signature` is that of `text`.
    pub fn verifies(&self, text: &[u8], signature: &[u8]) -> bool {
        hmac::verify(&self.hmac(), text, signature).is_ok()
    }

    fn hmac(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SigningKey(..)")
    }
}

/// The result of [`verify`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// The signature is genuine and recent. In version 4, it was made with this key.
    Genuine(Option<SigningKey>),
    /// The signature is wrong, or no request that has it can be valid now.
    Refused,
}

/// Checks the `signature` of a string to sign, of version 4 or of a presigned URL of version 2.
///
/// It also checks the time in `text`, so that a gateway cannot exchange an old signature for credentials.
pub fn verify(secret: &str, text: &[u8], signature: &[u8], now_ms: u64) -> Verdict {
    let lines: Vec<_> =
        text.splitn(5, |byte| *byte == b'\n').map(String::from_utf8_lossy).collect();
    let (skew_ms, lifetime_ms) = (SKEW_MAX.as_millis() as u64, LIFETIME_MAX.as_millis() as u64);
    match &lines[..] {
        [algorithm, time, scope, _] if algorithm == ALGORITHM => {
            // These timestamps sort like the times that they stand for.
            let recent = timestamp(now_ms.saturating_sub(lifetime_ms + skew_ms))
                ..=timestamp(now_ms + skew_ms);
            let is_recent =
                recent.contains(&time.to_string()) && time.get(..8) == scope.split('/').next();
            let key = SigningKey::derive(secret, scope);
            if is_recent && key.verifies(text, signature) {
                Verdict::Genuine(Some(key))
            } else {
                Verdict::Refused
            }
        }
        [_, _, _, expires, _] => {
            let valid =
                now_ms.saturating_sub(skew_ms) / 1000..=(now_ms + lifetime_ms + skew_ms) / 1000;
            let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
            let is_valid = expires.parse().is_ok_and(|secs| valid.contains(&secs));
            if is_valid && hmac::verify(&key, text, signature).is_ok() {
                Verdict::Genuine(None)
            } else {
                Verdict::Refused
            }
        }
        _ => Verdict::Refused,
    }
}

/// Checks the `signature` of a form's `policy`, which is JSON in Base64. The `scope` is empty in version 2.
///
/// As in [`verify`], the policy must expire within [`LIFETIME_MAX`].
pub fn verify_form(
    secret: &str,
    scope: &str,
    policy: &[u8],
    signature: &[u8],
    now_ms: u64,
) -> Verdict {
    let is_genuine = if scope.is_empty() {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        hmac::verify(&key, policy, signature).is_ok()
    } else {
        SigningKey::derive(secret, scope).verifies(policy, signature)
    };
    let expiration = || {
        let joined: Vec<u8> =
            policy.iter().copied().filter(|it| !it.is_ascii_whitespace()).collect();
        let json = BASE64.decode(&joined).ok()?;
        let policy: serde_json::Value = serde_json::from_slice(&json).ok()?;
        Some(policy.get("expiration")?.as_str()?.replace(['-', ':'], ""))
    };
    let valid = timestamp(now_ms.saturating_sub(SKEW_MAX.as_millis() as u64))
        ..=timestamp(now_ms + (LIFETIME_MAX + SKEW_MAX).as_millis() as u64);
    if is_genuine && expiration().is_some_and(|time| valid.contains(&time)) {
        Verdict::Genuine(None)
    } else {
        Verdict::Refused
    }
}

/// Formats milliseconds since the Unix epoch as a timestamp of version 4, such as `20130524T000000Z`.
pub fn timestamp(milliseconds: u64) -> String {
    calendar::from_millis(milliseconds).format("%Y%m%dT%H%M%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn a_form_is_accepted_only_within_seven_days_before_its_expiration() {
        let json = r#"{"expiration": "1970-01-11T00:00:00.000Z"}"#;
        let policy = BASE64.encode(json.as_bytes()).into_bytes();
        let scope = "19700104/us-east-1/s3/aws4_request";
        let legacy = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, b"secret");
        for (scope, signature) in [
            (scope, SigningKey::derive("secret", scope).sign(&policy)),
            ("", hmac::sign(&legacy, &policy).as_ref().to_vec()),
        ] {
            let is_genuine = |secret: &str, day: u64| {
                let verdict = verify_form(secret, scope, &policy, &signature, day * DAY_MS);
                matches!(verdict, Verdict::Genuine(None))
            };
            assert_eq!(
                [2, 3, 10, 11].map(|day| is_genuine("secret", day)),
                [false, true, true, false]
            );
            assert!(!is_genuine("other", 9));
        }
    }

    #[test]
    fn a_signature_is_accepted_only_while_a_request_can_have_it() {
        let (now_ms, scope) = (20_000 * DAY_MS, "20241004/us-east-1/s3/aws4_request");
        let text = format!("{ALGORITHM}\n{}\n{scope}\nhash", timestamp(now_ms));
        let signature = SigningKey::derive("secret", scope).sign(text.as_bytes());
        let is_genuine = |secret, at_ms| {
            matches!(verify(secret, text.as_bytes(), &signature, at_ms), Verdict::Genuine(Some(_)))
        };
        assert!(is_genuine("secret", now_ms) && is_genuine("secret", now_ms + 7 * DAY_MS));
        assert!(!is_genuine("other", now_ms));
        assert!(
            !is_genuine("secret", now_ms + 8 * DAY_MS) && !is_genuine("secret", now_ms - DAY_MS)
        );

        let text = format!("GET\n\n\n{}\n/bucket/key", (now_ms + DAY_MS) / 1000);
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, b"secret");
        let signature = hmac::sign(&key, text.as_bytes());
        let is_genuine = |at_ms| {
            matches!(
                verify("secret", text.as_bytes(), signature.as_ref(), at_ms),
                Verdict::Genuine(None)
            )
        };
        assert!(is_genuine(now_ms));
        assert!(!is_genuine(now_ms + 2 * DAY_MS) && !is_genuine(now_ms - 7 * DAY_MS));
    }
}
