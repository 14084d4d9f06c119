//! `[cluster] zone_file`: a node's own zone, where the file that all nodes share can't know it.

use jumpgate_core::placement::{Layout, Zones};
use jumpgate_types::base::{Slot, text};

use crate::config::Config;

/// The layout that the node in `slot` reports: that of `config`, with the zone in its file if it has one.
pub(super) fn layout(config: &Config, slot: Slot) -> Result<Layout, String> {
    let Some(path) = config.zone_file(slot) else { return Ok(config.layout()) };
    let failure = |why: &dyn std::fmt::Display| format!("[cluster] zone_file: {}: {why}", path.display());
    let bytes = std::fs::read(&path).map_err(|error| failure(&error))?;
    let text = text::read(&bytes).map_err(|error| failure(&error))?;
    let zone = Some(text.trim()).filter(|zone| !zone.is_empty());
    if zone.is_some_and(|zone| !Zones::is_name(zone)) {
        return Err(failure(&"this is no zone's name; write 1 to 64 letters, digits, dots, hyphens or underscores"));
    }
    Ok(Layout { zones: zone.map(|zone| (slot, zone)).into_iter().collect(), ..config.layout() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Ports;

    #[test]
    fn the_file_has_one_name_or_none() {
        let mut config = Config::loopback("store", &[Ports { pulse: 1, stream: 2, gateway: 3 }]);
        config.cluster.zone_file =
            Some(std::env::temp_dir().join(format!("jumpgate-zone-{}-{{node}}", std::process::id())));
        let path = config.zone_file(Slot(0)).expect("it is set");
        let zone = |bytes: &[u8]| {
            std::fs::write(&path, bytes).expect("the folder is writable");
            layout(&config, Slot(0)).map(|layout| layout.zones.of(Slot(0)).map(str::to_owned))
        };
        assert_eq!(zone(b"\xef\xbb\xbfeu-1a\r\n"), Ok(Some("eu-1a".to_owned())));
        assert_eq!(zone(b"\n"), Ok(None));
        assert!(zone(b"zone = a").is_err_and(|why| why.contains("no zone's name")));
        std::fs::remove_file(&path).expect("it is there");
        assert!(layout(&config, Slot(0)).is_err_and(|why| why.contains("zone_file")));
    }
}
