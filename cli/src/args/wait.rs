//! Parses `--timeout` and the interval of `tail`, which take seconds in curl and GNU `tail` too.

use std::str::FromStr;
use std::time::Duration;

use doldam_runtime::config::HumanDuration;
use serde::Deserialize;

/// A time for which a command waits. A number without a unit is in seconds, so never use it for an age or a lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(crate) struct Wait(pub(crate) Duration);

impl FromStr for Wait {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unit = if text.trim().parse::<f64>().is_ok_and(f64::is_finite) { "s" } else { "" };
        let duration = format!("{text}{unit}").parse::<HumanDuration>();
        duration.map(|duration| Self(duration.0)).map_err(|error| error.to_string())
    }
}

impl TryFrom<toml::Value> for Wait {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<Self, String> {
        value.as_str().map_or_else(|| value.to_string().parse(), str::parse)
    }
}

/// Parses a positive [`Wait`].
pub(crate) fn parse_wait(text: &str) -> Result<Duration, String> {
    match text.parse()? {
        Wait(Duration::ZERO) => Err("must be longer than 0".to_owned()),
        Wait(duration) => Ok(duration),
    }
}
