//! `jumpgate token`: makes a token for a client or takes its password, and writes its line for the tokens file.

use std::borrow::Cow;
use std::fs::OpenOptions;
use std::io::{self, IsTerminal as _, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_tools::{Output, keep_stdout_private, note};
use jumpgate_types::base::text;

use super::Failure;

/// A shorter password gets a warning.
const PASSWORD_BYTES_MIN: usize = 12;

/// The arguments of `token`.
#[derive(Debug, Args)]
#[command(after_help = "\
The token goes to stdout and nowhere else. The tokens file only holds its hash. If stdout is a file, only its owner may read
it afterwards. With --file the token's line is added to that file, which is made with mode 600 if necessary.
Nodes that use it as [security] tokens_file accept the token within a second. Without --file the line goes to stderr. To
revoke a token, remove its line on every node.

Roles: read; write, which may also read; admin, which may also operate the cluster. --prefix limits a token to some keys.
--db limits it to some databases, which it may then flush. Releases before 0.5.0 refuse such a file, so upgrade all nodes first.

--password-stdin takes a password of your own in place of a token, such as the one that clients of Redis have already. The
file holds a slow hash of it (Argon2id). Releases 0.1.0 and 0.2.0 can't read such a file, so upgrade all nodes first.

Examples:
  jumpgate token --name app --role write --file tokens > app.token
  jumpgate token --name cache --role write --db 2 --file tokens > cache.token
  jumpgate token --name dashboard --role read --prefix metrics/ --prefix jobs/
  jumpgate token --name celery --role write --file tokens --password-stdin < redis.password
  jumpgate get greeting --token-file app.token")]
pub struct Token {
    /// The token's name in the file and in logs
    #[arg(long, value_name = "NAME")]
    pub name: String,
    /// What it allows: read, write or admin
    #[arg(long, value_name = "ROLE")]
    pub role: Role,
    /// Limit it to keys with this prefix; may be repeated
    #[arg(long = "prefix", value_name = "PREFIX")]
    pub prefixes: Vec<String>,
    /// Limit it to this database; may be repeated
    #[arg(long = "db", value_name = "NUMBER", value_delimiter = ',')]
    pub databases: Vec<u8>,
    /// The tokens file that gets its line
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Read a password from stdin, and make no token
    #[arg(long)]
    pub password_stdin: bool,
}

impl Token {
    /// Makes a token and prints it, or reads a password.
    ///
    /// # Errors
    /// If the arguments or the password make no valid line, or the file can't be written.
    pub fn run(self) -> Result<(), Failure> {
        if self.password_stdin {
            return self.take_password();
        }
        let token = access::token_of(rand::random());
        let line = access::line(&self.name, self.role, &self.prefixes, &token).map_err(Failure::Usage)?;
        self.store(&line, None)?;
        keep_stdout_private();
        let mut output = Output::new();
        output.line(&token)?;
        output.flush()
    }

    fn take_password(&self) -> Result<(), Failure> {
        if io::stdin().is_terminal() {
            return Err(Failure::Usage("a terminal would show the password; give it by a pipe or with < FILE".into()));
        }
        let password = read_password(io::stdin())?;
        let line = access::password_line(&self.name, self.role, &self.prefixes, &password, rand::random());
        self.store(&line.map_err(Failure::Usage)?, Some(&password))?;
        if password.len() < PASSWORD_BYTES_MIN {
            note("this password is short: whoever can read the tokens file may find it by trying");
        }
        if !password.iter().all(u8::is_ascii_graphic) {
            note("this password has spaces or is not ASCII: Redis clients can send it, but not `jumpgate` itself");
        }
        Ok(())
    }

    /// Adds the line to the file, or shows it.
    fn store(&self, line: &str, password: Option<&[u8]>) -> Result<(), Failure> {
        let line = access::line_for_databases(line, &self.databases).map_err(Failure::Usage)?;
        match &self.file {
            Some(path) => {
                add(path, &line, password)
                    .map_err(|error| Failure::Failed(format!("cannot add to {}: {error}", path.display())))?;
                note(&format!("{} has a line for {} ({})", path.display(), self.name, self.role));
            }
            None => note(&format!("the line for the tokens file: {line}")),
        }
        Ok(())
    }
}

/// The one line of `input`, without its end.
fn read_password(input: impl Read) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    // Read enough to notice a password that is too long, even in UTF-16.
    let read = input.take(4 * access::TOKEN_BYTES_MAX as u64).read_to_end(&mut bytes);
    read.map_err(|error| Failure::Failed(format!("cannot read the password: {error}")))?;
    let text = text::unmarked(&bytes);
    let line = text.strip_suffix(b"\r\n").or_else(|| text.strip_suffix(b"\n")).unwrap_or(&text);
    if line.iter().any(u8::is_ascii_control) {
        return Err(Failure::Usage("a password is one line without control characters".into()));
    }
    Ok(line.to_vec())
}

/// Adds a line to a tokens file. The file must be valid before and after, and must not have the line's `password` yet.
fn add(path: &Path, line: &str, password: Option<&[u8]>) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(path)?;
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    if matches!(text::unmarked(&text), Cow::Owned(_)) {
        return Err(io::Error::other("it is UTF-16, and lines are added in UTF-8; save it as UTF-8 first"));
    }
    if let Some(password) = password {
        let access = Access::parse(&text).map_err(io::Error::other)?;
        if let Some(known) = access.authenticate(Some(password)).ok().or_else(|| access.verify_password(password)) {
            let name = known.name().unwrap_or_default();
            return Err(io::Error::other(format!("{name} has this password already; each line needs one of its own")));
        }
    }
    let start = if text.is_empty() || text.ends_with(b"\n") { "" } else { "\n" };
    let added = format!("{start}{line}\n");
    text.extend_from_slice(added.as_bytes());
    if text.len() as u64 > access::FILE_BYTES_MAX {
        let most = access::FILE_BYTES_MAX;
        return Err(io::Error::other(format!("it would have more than {most} bytes, and no node would read it")));
    }
    Access::parse(&text).map_err(io::Error::other)?;
    file.seek(SeekFrom::End(0))?;
    // Write the line in one call, so that a node that reads meanwhile sees all of it or nothing.
    file.write_all(added.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_added_to_a_private_file_that_stays_good() {
        let path = std::env::temp_dir().join(format!("jumpgate-tokens-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        let token = |seed| access::token_of([seed; 32]);
        let line = |name, seed| access::line(name, Role::Read, &[], &token(seed)).expect("it can be written");
        add(&path, &line("a", 1), None).expect("a new file");
        std::fs::OpenOptions::new()
            .append(true)
            .open(&path)
            .and_then(|mut file| file.write_all(b"# no end"))
            .expect("ours");
        add(&path, &line("b", 2), None).expect("another line");
        let access = Access::parse(&std::fs::read(&path).expect("readable")).expect("a good file");
        assert!([1, 2].iter().all(|seed| access.authenticate(Some(token(*seed).as_bytes())).is_ok()));
        assert!(add(&path, &line("c", 1), None).is_err(), "the same token twice");
        std::fs::write(&path, "rubbish\n").expect("ours");
        assert!(add(&path, &line("d", 4), None).is_err(), "a file that is none");
        assert_eq!(std::fs::read(&path).expect("readable"), b"rubbish\n");
        let utf16: Vec<u8> = "\u{feff}# ours\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, &utf16).expect("ours");
        assert!(add(&path, &line("d", 4), None).is_err_and(|error| error.to_string().contains("UTF-16")));
        assert_eq!(std::fs::read(&path).expect("readable"), utf16);
        let full = format!("#{}\n", " ".repeat(16 << 20));
        std::fs::write(&path, &full).expect("ours");
        assert!(add(&path, &line("e", 5), None).is_err(), "more than a node reads");
        assert_eq!(std::fs::metadata(&path).expect("there").len(), full.len() as u64);
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt as _;
            assert_eq!(std::fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        }
        std::fs::remove_file(&path).expect("removed");
    }
}
