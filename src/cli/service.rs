//! What deploy/jumpgate.service gives a node: its variables, its user, its memory and its working directory. `jumpgate check` takes these on,
//! so that it judges the files as the service will.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use jumpgate_types::base::text;
use rustix::process::{Gid, Resource, Rlimit, Uid, geteuid, getrlimit, setrlimit};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

use super::Failure;
use crate::config::Config;

const CONFIG: &str = "/etc/jumpgate/cluster.toml";
const VARIABLES: &str = "/etc/jumpgate/node";
const USER: &str = "jumpgate";
/// systemd makes this folder at each start, and gives it to the user.
const STATE_FOLDER: &str = "/var/lib/jumpgate";
const KEEP_FOLDER: &str = "/dev/shm/jumpgate";

/// The service of this machine.
pub(super) struct Service {
    /// The variables of the unit and its file. A later one counts more.
    pub(super) variables: Vec<(String, String)>,
}

impl Service {
    /// The service, if `config` is its configuration and its variables are written.
    pub(super) fn of(config: &Path) -> Result<Option<Self>, Failure> {
        let is_its = fs::canonicalize(CONFIG).is_ok_and(|its| fs::canonicalize(config).is_ok_and(|path| path == its));
        let bytes = match fs::read(VARIABLES) {
            Ok(bytes) if is_its => bytes,
            // Only root has to be able to read the file.
            _ => return Ok(None),
        };
        let text =
            text::read(&bytes).map_err(|error| Failure::Usage(format!("{VARIABLES}:{}: {error}", error.line())))?;
        let of_unit = format!("JUMPGATE_CLUSTER_KEEP={KEEP_FOLDER}\nJUMPGATE_CLUSTER_KEEP_ON_DISK={STATE_FOLDER}");
        Ok(Some(Self { variables: variables_in(&format!("{of_unit}\n{text}")) }))
    }

    /// Goes to the service's working directory. In a process of root, this thread also becomes the service's user for good.
    /// Returns what has changed, for the operator.
    pub(super) fn enter() -> Result<String, Failure> {
        let [users, groups] = ["/etc/passwd", "/etc/group"].map(|path| fs::read_to_string(path).unwrap_or_default());
        let account = account_in(&users, &groups).filter(|_| geteuid().is_root());
        // A node takes `ulimit -m` for its container, and Linux doesn't enforce it.
        let own = getrlimit(Resource::Rss);
        if let Some(bytes) = memory_max().filter(|bytes| own.current.is_none_or(|own| *bytes < own)) {
            _ = setrlimit(Resource::Rss, Rlimit { current: Some(bytes), ..own });
        }
        let enter = || -> io::Result<()> {
            std::env::set_current_dir("/")?;
            let Some((user, groups)) = &account else { return Ok(()) };
            let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
            set_thread_groups(&groups)?;
            set_thread_gid(groups[0])?;
            Ok(set_thread_uid(Uid::from_raw(*user))?)
        };
        enter().map_err(|error| Failure::Failed(format!("cannot check as the user {USER}: {error}")))?;
        let user = if account.is_some() { format!("as the user {USER}, and ") } else { String::new() };
        Ok(format!("checking as the service runs: {user}with the variables in {VARIABLES}"))
    }

    /// What keeps the shipped unit from starting with `config`. They are only warnings, because an operator may have changed the unit.
    pub(super) fn doubts(&self, config: &Config) -> Vec<String> {
        let has_node = self.variables.iter().any(|(name, value)| name == "JUMPGATE_NODE" && !value.is_empty());
        let folders =
            [&config.cluster.journal, &config.cluster.keep, &config.cluster.keep_on_disk].into_iter().flatten();
        let read_only = folders.filter(|folder| !folder.starts_with(STATE_FOLDER) && !folder.starts_with("/dev/shm"));
        let security = &config.security;
        let files = [
            &security.secret_file,
            &security.tokens_file,
            &security.tls_cert,
            &security.tls_key,
            &security.tls_authority,
            &security.tls_client_authority,
        ];
        let files = files.into_iter().flatten();
        let hidden = files.filter(|file| ["/home", "/root", "/tmp"].iter().any(|folder| file.starts_with(folder)));
        let mut doubts =
            Vec::from_iter((!has_node).then(|| format!("{VARIABLES} has no line such as JUMPGATE_NODE=n1")));
        doubts.extend(read_only.map(|folder| format!("the unit needs ReadWritePaths={}", folder.display())));
        doubts.extend(hidden.map(|file| format!("the unit hides {}; move it to /etc/jumpgate", file.display())));
        doubts
    }

    /// Removes the folders from `config` that can be used only after systemd has prepared them.
    pub(super) fn omit_unprepared_folders(config: &mut Config) {
        if fs::metadata(STATE_FOLDER).is_ok_and(|folder| folder.uid() == geteuid().as_raw()) {
            return;
        }
        let cluster = &mut config.cluster;
        // The choice still counts when its folder is gone.
        cluster.is_keep_off |= cluster.journal.is_some() || cluster.keep.is_some();
        for folder in [&mut cluster.journal, &mut cluster.keep, &mut cluster.keep_on_disk] {
            folder.take_if(|folder| folder.starts_with(STATE_FOLDER));
        }
    }
}

/// The unit's `MemoryMax`, with the operator's changes; `None` without systemd, or without a limit.
fn memory_max() -> Option<u64> {
    let shown =
        Command::new("systemctl").args(["show", "jumpgate", "--property=MemoryMax", "--value"]).output().ok()?;
    String::from_utf8(shown.stdout).ok()?.trim().parse().ok()
}

/// The assignments of systemd's `EnvironmentFile`. Values with escapes or line breaks aren't understood.
fn variables_in(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let assignment = |line: &str| {
        let (name, value) = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let unquoted = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        Some((name.to_owned(), unquoted.unwrap_or(value).to_owned()))
    };
    lines.filter_map(assignment).collect()
}

/// The ID of the service's user, and those of its groups with the main one first.
fn account_in(users: &str, groups: &str) -> Option<(u32, Vec<u32>)> {
    let user: Vec<&str> = users.lines().find(|line| line.split(':').next() == Some(USER))?.split(':').collect();
    let further = groups.lines().filter_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [_, _, id, members] if members.split(',').any(|member| member == USER) => id.parse().ok(),
        _ => None,
    });
    Some((user.get(2)?.parse().ok()?, [user.get(3)?.parse().ok()?].into_iter().chain(further).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_may_have_quotes_and_comments() {
        let found = variables_in("# A=0\r\n A = 1 \r\n; B=0\nnothing\nC=\"a=b c\"\nD=''");
        assert_eq!(found, [("A", "1"), ("C", "a=b c"), ("D", "")].map(|(name, value)| (name.into(), value.into())));
    }

    #[test]
    fn the_user_has_its_further_groups() {
        let users = "jumpgate2:x:7:7::/:/bin/sh\njumpgate:x:998:997::/:/usr/sbin/nologin\n";
        let groups = "jumpgate:x:997:\nssl-cert:x:110:postgres,jumpgate\nadm:x:4:jumpgate2\n";
        assert_eq!(account_in(users, groups), Some((998, vec![997, 110])));
        assert_eq!(account_in("root:x:0:0::/:/bin/sh", groups), None);
    }
}
