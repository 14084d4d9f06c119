//! Writes the zone of a pod's machine into the file that the node reads as `[cluster] zone_file`.
//!
//! It runs before the node, in a container of its own, so the node needs no access to Kubernetes. It never guesses: while
//! Kubernetes doesn't answer, a new pod waits. A pod that starts again, as after a reboot, is on the same machine, and
//! keeps the file that it has.

use std::fs;
use std::path::Path;

use super::api::Api;
use super::following::{LOOK_EVERY, Teller, reason};
use crate::Failure;
use crate::output::note;

const LABEL: &str = "topology.kubernetes.io/zone";

/// Writes the zone of `machine` to `path`. The file is empty if the machine has none.
pub(super) async fn write(api: &Api, machine: &str, path: &Path) -> Result<(), Failure> {
    let mut teller = Teller::default();
    let found = loop {
        match api.machine(machine).await {
            Ok(found) => break found,
            Err(why) if path.exists() => {
                note(&format!("the pod keeps the zone of its last start: {}", reason(why)));
                return Ok(());
            }
            Err(why) => teller.tell(format!("waiting: {}", reason(why))),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let zone = found["metadata"]["labels"][LABEL].as_str().unwrap_or_default();
    // The next start would take half a file for "no zone".
    let unfinished = path.with_extension("unfinished");
    fs::write(&unfinished, zone)
        .and_then(|()| fs::rename(&unfinished, path))
        .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", path.display())))?;
    if zone.is_empty() {
        note(&format!(
            "the machine {machine} has no label {LABEL}, so the node has no zone; label it, and delete this pod"
        ));
    } else {
        note(&format!("the machine {machine} is in the zone {zone}"));
    }
    Ok(())
}
