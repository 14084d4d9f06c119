//! `jumpgate delete-set-aside`, and what `jumpgate status` says about kept data.

use clap::Args;
use indicatif::BinaryBytes;
use jumpgate_types::api::{AdminAction, FullStatus, SetAsideStatus};

use super::output::printable;
use super::{Failure, Operating};

/// The arguments of `delete-set-aside`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node sets a file of [cluster] keep or journal aside if the cluster may lack some of its data. No node deletes such a file by itself.
`jumpgate status` names the nodes that have some. The node at --url deletes its own.

To get at their data, copy the files of one node into an empty folder, without the ending `.aside`. Start a node with the
same id and that folder, on a machine or in a container that can't reach the cluster. If the node's address isn't one of
that machine, add it: `ip address add ADDRESS/32 dev lo`. Run `jumpgate recover` there until it serves, and then
`jumpgate export`.

Examples:
  jumpgate delete-set-aside --dry-run --url http://127.0.0.1:7501     list its files
  jumpgate delete-set-aside --url http://127.0.0.1:7501")]
pub struct DeleteSetAside {
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl DeleteSetAside {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.operating.carry_out(AdminAction::DeleteSetAside, true).await.map(|_| ())
    }
}

/// The lines below the tables of `status`.
pub(super) fn lines(FullStatus { status, kept, journal, .. }: &FullStatus) -> Vec<String> {
    let set_aside = |SetAsideStatus { node, files, bytes, leave_no_room }: &SetAsideStatus| {
        let url = status.nodes.iter().find(|other| other.name == *node).map_or("", |node| &node.url);
        let room = if *leave_no_room { ", which leave no room for the next stop" } else { "" };
        let (content, listing) = if journal.nodes.iter().any(|other| other.node == *node && other.has_newer_files) {
            ("they have newer data, which the cluster has gone on without", String::new())
        } else {
            (
                "they may have data that the cluster lacks",
                format!(". To list them: jumpgate delete-set-aside --dry-run --url {url}"),
            )
        };
        format!(
            "{node} has set {files} kept file(s) aside ({}){room}: {content}. To get at it, start an isolated {node} on \
             copies without the ending .aside, and run jumpgate recover and jumpgate export there{listing}",
            BinaryBytes(*bytes)
        )
    };
    kept.set_aside.iter().map(|files| printable(&set_aside(files)).to_string()).collect()
}
