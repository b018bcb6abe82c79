//! Expands the short forms of ports, volumes and devices into the keys of their long forms.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use mill_model::limits::PUBLISHED_PORTS_MAX;

use crate::tree::Node;

/// Expands one item of a list. The error says how it is written.
pub(crate) type Expand = fn(&Node) -> Result<Vec<Node>, &'static str>;

/// `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, with ranges.
pub(crate) fn port(node: &Node) -> Result<Vec<Node>, &'static str> {
    const FORM: &str =
        "a port is written `8080:80`, `127.0.0.1:8080:80`, `53:53/udp` or `80`, with numbers up to 65535";
    let (numbers, protocol) = node.text().split_once('/').unwrap_or((node.text(), "tcp"));
    let mut parts = numbers.rsplitn(3, ':');
    let targets = parts.next().and_then(port_range).ok_or(FORM)?;
    let (published, address) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let address = address.trim_matches(['[', ']']);
    let outer = if ["", "0"].contains(&published) { None } else { Some(port_range(published).ok_or(FORM)?) };
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err(FORM);
    }
    if targets.len() > PUBLISHED_PORTS_MAX {
        return Err(
            "a range has at most 2048 ports; configure a narrower one in the program, or use `network_mode: host`",
        );
    }
    let published: Vec<String> = match outer {
        Some(outer) if outer.len() == targets.len() => outer.map(|number| number.to_string()).collect(),
        Some(_) if targets.len() > 1 => return Err("both ranges must have the same number of ports"),
        _ => vec![published.to_owned(); targets.len()],
    };
    let protocol = protocol.to_lowercase();
    let long = |(target, published): (u16, &String)| {
        let target = target.to_string();
        node.with_fields(&[
            ("target", &target),
            ("published", published),
            ("host_ip", address),
            ("protocol", &protocol),
        ])
    };
    Ok(targets.zip(&published).map(long).collect())
}

/// `80` or `8000-8010`.
pub(crate) fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| *range.start() > 0 && !range.is_empty())
}

/// Expands a volume that is written `[SOURCE:]TARGET[:OPTIONS]`.
pub(crate) fn volume(node: &Node) -> Result<Vec<Node>, &'static str> {
    let parts = volume_parts(node.text());
    let (source, target, options) = match parts[..] {
        [_, path, ..] if path.starts_with('\\') => return Err("nodes run Linux, which has no drive letters"),
        [target] if !target.is_empty() => ("", target, ""),
        [source, target] | [source, target, _] if !source.is_empty() && !target.is_empty() => {
            (source, target, parts.get(2).copied().unwrap_or_default())
        }
        _ => return Err("a volume is written `NAME:/path`, `./directory:/path:ro` or `/path`"),
    };
    let kind = if source.starts_with(['.', '/', '~']) || source.contains(':') { "bind" } else { "volume" };
    let has = |wanted| options.split(',').any(|option| option == wanted);
    let read_only = if has("ro") {
        "true"
    } else if has("rw") {
        "false"
    } else {
        ""
    };
    let mut long =
        node.with_fields(&[("type", kind), ("source", source), ("target", target), ("read_only", read_only)]);
    if has("nocopy") {
        long.insert("volume", node.with_fields(&[("nocopy", "true")]));
    }
    let is_propagation =
        |option: &&str| matches!(option.trim_start_matches('r'), "private" | "slave" | "shared");
    if let Some(propagation) = options.split(',').rfind(is_propagation) {
        long.insert("bind", node.with_fields(&[("propagation", propagation)]));
    }
    Ok(vec![long])
}

/// Expands a device that is written `SOURCE[:TARGET[:PERMISSIONS]]`.
pub(crate) fn device(node: &Node) -> Result<Vec<Node>, &'static str> {
    let (source, target, permissions) = match node.text().split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => return Err("a device is written `/dev/dri` or `/dev/dri:/dev/dri:rwm`"),
    };
    Ok(vec![node.with_fields(&[("source", source), ("target", target), ("permissions", permissions)])])
}

/// Expands `gpus: all`.
pub(crate) fn gpus(node: &Node) -> Result<Vec<Node>, &'static str> {
    (node.text() == "all")
        .then(|| vec![node.with_fields(&[("count", "all")])])
        .ok_or("expected `all` or a list")
}

/// Splits a volume at its colons, except that of a drive on Windows: `C:\data:/data`.
pub fn volume_parts(text: &str) -> Vec<&str> {
    split_volume(text, cfg!(windows))
}

fn split_volume(text: &str, has_drives: bool) -> Vec<&str> {
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [drive, path, target, ..] if has_drives && drive.len() == 1 && target.starts_with('/') => {
            let source = text.get(..drive.len() + 1 + path.len());
            source.into_iter().chain(parts.iter().copied().skip(2)).collect()
        }
        _ => parts,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drive_stays_with_its_path_on_windows() {
        assert_eq!(split_volume(r"C:\data:/data:ro", true), [r"C:\data", "/data", "ro"]);
        assert_eq!(split_volume("c:/data:/data", true), ["c:/data", "/data"]);
        assert_eq!(split_volume("c:/data:ro", true), ["c", "/data", "ro"]);
        assert_eq!(split_volume("c:/data:/data", false), ["c", "/data", "/data"]);
    }
}
