//! Parses and applies the mode argument of `chmod`: an octal mode such as `644`, or changes such as `u+rwX,go-w`.

use std::str::FromStr;

use doldam_client::Permissions;

/// The sticky bit.
const STICKY: u32 = 0o1000;
/// The `rwx` bits of the owner, the group and others.
const ALL_RWX: u32 = 0o777;

/// A new mode, or a change of the current one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PermissionChange {
    /// An octal mode.
    To(Permissions),
    /// Symbolic changes, applied in order.
    By(Vec<Step>),
}

/// One symbolic change, such as `g+w`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Step {
    /// The mask of the affected classes: owner, group and others.
    whose: u32,
    /// `+`, `-` or `=`.
    sign: char,
    /// The `rwx` bits for one class.
    bits: u32,
    /// `X`: execute permission for directories, and for files that are already executable.
    enters: bool,
    sticky: bool,
}

impl PermissionChange {
    /// Applies the change to the permissions of a file or directory.
    pub(crate) fn apply(&self, before: Permissions, is_dir: bool) -> Permissions {
        let steps = match self {
            Self::To(permissions) => return *permissions,
            Self::By(steps) => steps,
        };
        let bits = steps.iter().fold(before.bits(), |bits, step| step.apply(bits, is_dir));
        // This cannot fail: steps set only valid permission bits.
        Permissions::new(bits).unwrap_or(before)
    }
}

impl Step {
    fn apply(self, before: u32, is_dir: bool) -> u32 {
        let may_enter = self.enters && (is_dir || before & 0o111 != 0);
        let one = self.bits | u32::from(may_enter);
        let sticky = if self.sticky { STICKY } else { 0 };
        let bits = (((one << 6) | (one << 3) | one) & self.whose) | sticky;
        match self.sign {
            '+' => before | bits,
            '-' => before & !bits,
            _ => (before & !self.whose) | bits,
        }
    }

    fn parse(text: &str) -> Option<Vec<Self>> {
        let signs = text.find(['+', '-', '='])?;
        let (who, mut rest) = text.split_at(signs);
        let whose = who.chars().try_fold(0, |whose, letter| {
            Some(
                whose
                    | match letter {
                        'u' => 0o700,
                        'g' => 0o070,
                        'o' => 0o007,
                        'a' => ALL_RWX,
                        _ => return None,
                    },
            )
        })?;
        let whose = if whose == 0 { ALL_RWX } else { whose };
        let mut steps = Vec::new();
        while let Some(sign) = rest.chars().next() {
            let letters = &rest[1..];
            let end = letters.find(['+', '-', '=']).unwrap_or(letters.len());
            let mut step = Self { whose, sign, bits: 0, enters: false, sticky: false };
            for letter in letters[..end].chars() {
                match letter {
                    'r' => step.bits |= 4,
                    'w' => step.bits |= 2,
                    'x' => step.bits |= 1,
                    'X' => step.enters = true,
                    't' => step.sticky = true,
                    _ => return None,
                }
            }
            steps.push(step);
            rest = &letters[end..];
        }
        Some(steps)
    }
}

impl FromStr for PermissionChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            let bits = u32::from_str_radix(text, 8).ok().and_then(Permissions::new);
            return bits.map(Self::To).ok_or_else(|| {
                format!("invalid mode {text}: expected an octal number from 0 to 1777, without setuid or setgid")
            });
        }
        let steps: Option<Vec<Vec<Step>>> = text.split(',').map(Step::parse).collect();
        steps.map(|steps| Self::By(steps.concat())).ok_or_else(|| {
            format!("invalid mode {text:?}: expected octal, such as 644, or symbolic, such as u+rwX,go-w")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn octal_and_symbolic_modes_apply_as_in_chmod() {
        for (before, change, file, directory) in [
            (0o644, "600", 0o600, 0o600),
            (0o644, "1777", 0o1777, 0o1777),
            (0o644, "g+w", 0o664, 0o664),
            (0o644, "go-r", 0o600, 0o600),
            (0o644, "a=r,u+w", 0o644, 0o644),
            (0o640, "+x", 0o751, 0o751),
            (0o640, "a+X", 0o640, 0o751),
            (0o740, "a+X", 0o751, 0o751),
            (0o777, "o=", 0o770, 0o770),
            (0o755, "+t", 0o1755, 0o1755),
            (0o1755, "-t", 0o755, 0o755),
            (0o600, "u-w+x", 0o500, 0o500),
        ] {
            let before = Permissions::new(before).unwrap();
            let change: PermissionChange = change.parse().unwrap();
            let after = [false, true].map(|is_dir| change.apply(before, is_dir).bits());
            assert_eq!(after, [file, directory], "{change:?}");
        }
    }

    #[test]
    fn invalid_modes_are_refused() {
        for text in ["", "8", "2755", "rwx", "u+z", "u+r,", "k+r", "+é"] {
            assert!(text.parse::<PermissionChange>().is_err(), "{text:?}");
        }
    }
}
