//! Founding: how processes that know no cluster begin one, empty or with the data in their files.
//!
//! No vote and no control log is on disk. So a cluster is founded at its first start, and again, with a new id,
//! whenever most of its nodes have ended. The processes that found it are its *founders*.
//!
//! 1. **The founders agree on an id.** Every configured slot must take part, because a silent process could belong to a
//!    cluster that still runs. With a [promise](crate::control::Promise), a majority that hears each other is enough.
//!    The founders then become the voters of an empty Raft log, and elect the *first leader*.
//! 2. **Each founder reports its files** to the first leader. A founder without files reports that, too.
//! 3. **The first leader chooses the data,** and proposes one of these commands. If the files lack more than the table
//!    allows, it waits for the missing nodes, or until an operator accepts the loss. If the founders hold promises,
//!    it first has them write the number of the new run to their disks.
//! 4. **Every node applies the command,** which creates the partition table. From then on the cluster serves clients.
//!
//! | the founders have | command | the copies are chosen by | may be lost without an operator |
//! |---|---|---|---|
//! | no files | [`Found`] | | nothing |
//! | kept files, written at a planned stop | [`Resume`] | [`Choice::of`] | nothing |
//! | journals, with or without kept files | [`Restore`] | [`copies::choose`] | the last writes, unless `WAITAOF` has confirmed them |
//!
//! | file | step | has |
//! |---|---|---|
//! | `bootstrap` | 1 | [`Bootstrap`]: the agreement, or the discovery that a cluster exists already |
//! | `standing` | 1, 3 | [`Standing`]: which processes hold promises |
//! | `links` | 1 | [`Hearing`]: which processes hear each other, and which majority of them founds the cluster |
//! | `pedigree` | 1, 3 | [`Pedigree`]: which cluster is the successor of which |
//! | `sides` | 1, 3 | [`SideClaim`]: which generations, and which shutdown snapshots, are rivals |
//! | `first_leader` | 3 | `FirstLeader`: which founders the first leader waits for, and which level and command it proposes |
//! | `operator` | 1, 3 | `jumpgate init --force`: leaving nodes out, and accepting the loss of their data |
//! | `event` | | [`KeptEvent`]: what operators are told about a founding, and why it waits |
//!
//! `node/member/founding.rs` carries the messages of step 2, and `control/state/founding.rs` is step 4.
//! `recovery/retention` decides what becomes of a node's files afterwards.
//!
//! [`Found`]: crate::control::Command::Found
//! [`Resume`]: crate::control::Command::Resume
//! [`Restore`]: crate::control::Command::Restore
//! [`Choice::of`]: super::copies::Choice::of
//! [`copies::choose`]: super::copies::choose

mod bootstrap;
mod event;
mod first_leader;
mod links;
mod operator;
mod pedigree;
mod sides;
mod standing;

pub(crate) use bootstrap::is_placeholder;
pub use bootstrap::{Announcement, Bootstrap, BootstrapOutput};
pub use event::KeptEvent;
pub(crate) use event::WaitReason;
pub(crate) use first_leader::{Decision, FirstLeader, Founder, Founders};
pub use links::Hearing;
pub(super) use links::Links;
pub(crate) use operator::{KnownFiles, found_without, plan_loss};
pub use pedigree::{Claim, Pedigree};
pub use sides::SideClaim;
pub(super) use sides::SideClaims;
pub use standing::{Activity, Standing};
pub(crate) use standing::{Promises, Standings};
