//! Finds racks that are probably mistakes. Every block is spread over two racks, so a stray one attracts replicas.

use std::collections::BTreeMap;

use doldam_proto::node::DEFAULT_RACK;
use doldam_web::{Alarm, Severity};

use super::findings::{alarm, listed};

/// `nodes` are the rack and the address of each datanode in service.
pub(super) fn check<'a>(nodes: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Alarm> {
    let mut racks = BTreeMap::<&str, Vec<&str>>::new();
    nodes.for_each(|(rack, address)| racks.entry(rack).or_default().push(address));
    let largest = racks.values().map(Vec::len).max().unwrap_or(0);
    let finding = |(rack, nodes): (&&str, &Vec<&str>)| {
        let twin = racks.iter().find(|(other, more)| {
            other.eq_ignore_ascii_case(rack) && (more.len(), *other) > (nodes.len(), rack)
        });
        let what = if *rack == DEFAULT_RACK && racks.len() > 1 {
            format!("datanodes without --rack count as a separate rack, {DEFAULT_RACK}")
        } else if let Some((twin, _)) = twin {
            format!("rack {rack} differs from {twin} only in letter case")
        } else if *rack != DEFAULT_RACK
            && nodes.len() * 3 <= largest
            && (nodes.len() == 1 || racks.len() == 2)
        {
            format!(
                "rack {rack} has few datanodes, which can receive more than their share of replicas"
            )
        } else {
            return None;
        };
        let what = format!("{what}: {}", listed(nodes.iter().map(ToString::to_string))?);
        Some(alarm(
            Severity::Warning,
            what,
            "check --rack or the setting `rack` of these datanodes, and restart them if it is wrong",
        ))
    };
    racks.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn stray_racks_are_named() {
        for (racks, expected) in [
            ("/default /default /default", None),
            ("/a /a /b", None),
            ("/a /b /c", None),
            ("/a /a /default", Some("without --rack")),
            ("/a /a /A", Some("/A differs from /a")),
            ("/a /a /a /b", Some("/b has few")),
        ] {
            let found = super::check(racks.split(' ').map(|rack| (rack, "host:1")));
            assert_eq!(found.len(), usize::from(expected.is_some()), "{racks}");
            assert!(expected.is_none_or(|text| found[0].what.contains(text)), "{racks}");
        }
    }
}
