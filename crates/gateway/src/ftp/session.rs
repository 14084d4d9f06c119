//! One client's session: runs its commands on the tree.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use jumpgate_types::api::KeySpace;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest, Ready};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::either::Either;

use super::Server;
use super::command::{Reply, absolute, parse, quoted, resolve};
use super::data::{DataConnection, Passive, secure};
use super::listing::{self, FACTS, USUAL_FACTS, digits, from_digits};
use crate::Refused;
use crate::access::{Denied, Grant, Role};
use crate::files::{
    self, Conditions, Download, FileError, FilePath, FolderEntry, FolderPath, Manifest, Placement, Replacing, Stat,
    StoreClient, Tags, TreePath,
};
use crate::pool::{Charge, Purpose};
use crate::shared::clock::{millis_now, now};
use crate::shared::connection::set_socket_options;
use crate::shared::file_store::{CoreStore, LISTED_ENTRY_BYTES, Uploading, reserve_download, reserve_upload};
use crate::shared::tls::Socket;
use crate::shared::unread::reserve_answer;

/// The longest line, several times the longest path.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The most commands that are queued during a transfer; fewer if together they are as long as the longest line. Further
/// commands stay in the socket.
const WAITING_MAX: usize = 64;
/// The most entries in a listing. LIST has no pages.
const ENTRIES_MAX: usize = 100_000;
/// The entries that a listing fetches at first, and then at a time. A small folder needs only a small charge.
const FIRST_PAGE_ENTRIES: usize = 60;
const PAGE_ENTRIES: usize = 2000;
/// The size of reads.
const READ_BYTES: usize = 64 << 10;
/// How long after a broken upload its client is expected to resume it. lftp waits ten minutes at most between two tries.
const RESUMES_WITHIN_MS: u64 = 15 * 60 * 1000;
/// The longest time that an upload is assumed to run if no node has recorded its end.
const UPLOADS_WITHIN_MS: u64 = 45 * 60 * 1000;
/// How long a session must outlast the data of any upload. A kernel closes the sockets of a process within microseconds.
const OUTLASTING_MIN: Duration = Duration::from_millis(1);
/// The same if a file is at stake. On a busy machine, a dying process waits for a processor between two sockets.
const OUTLASTING_OVER_FILE_MIN: Duration = Duration::from_millis(20);
/// The same after a long upload. It lets TCP send a lost FIN again, and a program end that has closed only the data connection.
const OUTLASTING_MAX: Duration = Duration::from_millis(500);
/// Between these limits, an upload gets longer by this part.
const OUTLASTING_DIVISOR: u32 = 10;
/// Options of `ls` that clients send by themselves. They are never taken for names.
const USUAL_OPTIONS: [&str; 4] = ["a", "l", "al", "la"];

/// Commands that work before the login.
const OPEN: &str = "USER PASS AUTH PBSZ PROT QUIT NOOP SYST FEAT OPTS HELP ABOR ALLO";
/// Commands after the login that need an argument.
const WITH_ARGUMENT: &str =
    "TYPE MODE STRU REST CWD XCWD SIZE MDTM MFMT RETR STOR APPE DELE RNFR RNTO MKD XMKD RMD XRMD";
const WITHOUT_ARGUMENT: &str = "STAT PASV EPSV CDUP XCUP PWD XPWD LIST NLST MLSD MLST STOU";

/// Accepted modes. None has an effect.
const SETTINGS: [&str; 6] = ["TYPE I", "TYPE A", "TYPE A N", "TYPE L 8", "MODE S", "STRU F"];
const STOPS: &str = "this node stops; the others have the same files";
const NOT_RESUMABLE: &str = "an upload that was to replace this file has not ended, so this is still the old file; \
                             send the whole file";

/// The reply to a command. Both variants are sent to the client; `Err` ends the command early.
type CommandResult = Result<Reply, Reply>;

/// One control connection.
pub(super) struct Session {
    server: Arc<Server>,
    local: IpAddr,
    peer: IpAddr,
    socket: Socket,
    state: State,
}

/// The state of a session.
#[derive(Default)]
struct State {
    /// An incomplete line.
    line: Vec<u8>,
    /// Lines that arrived during a transfer.
    waiting: VecDeque<Vec<u8>>,
    /// The TLS configuration for protected data connections.
    tls: Option<Arc<ServerConfig>>,
    is_protected: bool,
    has_user: bool,
    grant: Option<Grant>,
    /// The path of the current folder.
    folder: String,
    facts: Vec<&'static str>,
    passive: Option<Passive>,
    /// After EPSV ALL (RFC 2428, section 4).
    is_epsv_only: bool,
    /// The file whose size the client has asked for last. An APPE to it resumes an upload.
    measured: Option<FilePath>,
    /// From REST and RNFR, for the next command.
    offset: u64,
    renamed: Option<FilePath>,
    /// The memory of a listing in the next reply.
    reply_charge: Option<Charge>,
}

impl Session {
    pub(super) fn new(server: Arc<Server>, stream: TcpStream, peer: SocketAddr) -> io::Result<Self> {
        set_socket_options(&stream, &server.pool)?;
        // Clients send ABOR as urgent data, which would otherwise be missing from the line.
        socket2::SockRef::from(&stream).set_out_of_band_inline(true)?;
        let state = State { facts: USUAL_FACTS.to_vec(), ..State::default() };
        Ok(Self {
            server,
            local: stream.local_addr()?.ip(),
            peer: peer.ip(),
            socket: Either::Left(stream.into()),
            state,
        })
    }

    /// Serves the client until the session ends.
    pub(super) async fn serve(mut self) -> io::Result<()> {
        self.send(&Reply::new(220, "jumpgate: the files of this cluster")).await?;
        loop {
            let line = match self.next_line().await {
                Ok(line) => line,
                Err(parting) => {
                    self.send(&parting).await?;
                    return self.close().await;
                }
            };
            let reply = self.execute(&line).await.unwrap_or_else(|refused| refused);
            self.send(&reply).await?;
            self.state.reply_charge = None;
            match reply.code {
                221 => return self.close().await,
                234 => self = self.secured().await?,
                _ => {}
            }
        }
    }

    async fn send(&mut self, reply: &Reply) -> io::Result<()> {
        let bytes = reply.to_bytes();
        timeout(self.server.options.pause_max, self.socket.write_all(&bytes)).await??;
        timeout(self.server.options.pause_max, self.socket.flush()).await?
    }

    /// Ends the connection. Without `close_notify`, TLS clients report that it was cut off.
    async fn close(mut self) -> io::Result<()> {
        timeout(self.server.options.pause_max, self.socket.shutdown()).await?
    }

    /// The next command, or the final reply if there is none.
    async fn next_line(&mut self) -> Result<Vec<u8>, Reply> {
        if let Some(line) = self.state.waiting.pop_front() {
            return Ok(line);
        }
        let server = Arc::clone(&self.server);
        tokio::select! {
            () = server.shutdown.cancelled() => Err(Reply::new(421, STOPS)),
            line = timeout(server.options.idle_timeout, self.read_line()) => match line {
                Ok(line) => line.map_err(|error| Reply::new(500, error.to_string())),
                // Clients take this reply for the answer to their next command.
                Err(_) => Err(Reply::new(421, "the session was idle for too long")),
            },
        }
    }

    /// Reads a line. May be dropped and called again in the middle of one.
    async fn read_line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            // Byte by byte: a longer read ends at urgent data, and tokio would take that for the end of the available
            // data.
            match self.socket.read_u8().await? {
                b'\n' => return Ok(std::mem::take(&mut self.state.line)),
                _ if self.state.line.len() == LINE_BYTES_MAX => return Err(io::Error::other("the line is too long")),
                byte => self.state.line.push(byte),
            }
        }
    }

    /// Adds TLS. Everything the client said before is forgotten.
    async fn secured(self) -> io::Result<Self> {
        let (Either::Left(stream), Some(tls)) = (self.socket, self.state.tls) else {
            return Err(io::ErrorKind::Other.into());
        };
        let secured = secure(stream, &tls, self.server.options.idle_timeout.min(self.server.options.pause_max)).await;
        let socket = secured.inspect_err(|error| self.server.log_failed_handshake(self.peer, error))?;
        // A client may close an upload before it has read its session tickets, which would reset the connection. The
        // tickets of the control connection are enough.
        let mut data = ServerConfig::clone(&tls);
        data.send_tls13_tickets = 0;
        let state = State { tls: Some(Arc::new(data)), facts: USUAL_FACTS.to_vec(), ..State::default() };
        Ok(Self { socket, state, ..self })
    }

    async fn execute(&mut self, line: &[u8]) -> CommandResult {
        // The unreadable line may have been a transfer command, so close the port for its data connection.
        let (verb, argument) = parse(line).inspect_err(|_| self.state.passive = None)?;
        let is_one_of = |known: &str| known.split(' ').any(|it| it == verb);
        if !is_one_of(OPEN) {
            self.grant()?;
        }
        if argument.is_empty() && is_one_of(WITH_ARGUMENT) {
            return Err(Reply::new(501, format!("{verb} takes an argument")));
        }
        // Clients open the data connection between REST and the transfer.
        if let "PASV" | "EPSV" = verb.as_str() {
            return self.open_passive(&verb, argument);
        }
        let (offset, renamed) = (std::mem::take(&mut self.state.offset), self.state.renamed.take());
        match verb.as_str() {
            "USER" | "PASS" => self.log_in(&verb, argument).await,
            "AUTH" | "PBSZ" | "PROT" => self.protect(&verb, argument),
            "QUIT" => Ok(Reply::new(221, "Goodbye")),
            "NOOP" | "ALLO" => Ok(Reply::new(200, "OK")),
            "TYPE" | "MODE" | "STRU" => {
                let is_known = SETTINGS.iter().any(|it| it.eq_ignore_ascii_case(&format!("{verb} {argument}")));
                if is_known { Ok(Reply::new(200, "OK")) } else { Err(Reply::new(504, SETTINGS.join(", "))) }
            }
            "ABOR" => Ok(Reply::new(226, "Nothing is under way any more")),
            "SYST" => Ok(Reply::new(215, "UNIX Type: L8")),
            "HELP" => {
                Ok(Reply::new(214, format!("Known are\n{OPEN}\n{WITH_ARGUMENT}\n{WITHOUT_ARGUMENT}\nand no others")))
            }
            "FEAT" => Ok(self.features()),
            "OPTS" => self.set_options(argument),
            "PORT" | "EPRT" => Err(Reply::new(502, "active mode is not supported; use EPSV or PASV")),
            "REST" => {
                self.state.offset = argument.parse().map_err(|_| Reply::new(501, "REST takes a number of bytes"))?;
                Ok(Reply::new(350, format!("The next command begins at {offset}", offset = self.state.offset)))
            }
            "CDUP" | "XCUP" => self.describe("CWD", "..").await,
            "PWD" | "XPWD" => Ok(Reply::new(257, format!("{} is the current folder", quoted(&self.state.folder)))),
            "CWD" | "XCWD" | "STAT" | "MLST" | "SIZE" | "MDTM" => self.describe(&verb, argument).await,
            "RNFR" | "RNTO" | "DELE" | "MKD" | "XMKD" | "RMD" | "XRMD" | "MFMT" => {
                self.change(&verb, argument, renamed).await
            }
            "LIST" | "NLST" | "MLSD" | "RETR" | "STOR" | "APPE" | "STOU" => {
                let done = self.transfer(&verb, argument, offset).await;
                self.state.passive = None;
                done
            }
            _ => Err(Reply::new(500, "unknown command; HELP lists the known ones")),
        }
    }

    async fn log_in(&mut self, verb: &str, argument: &str) -> CommandResult {
        self.state.grant = None;
        let has_user = std::mem::replace(&mut self.state.has_user, verb == "USER");
        let token = Some(argument.as_bytes()).filter(|token| !token.is_empty());
        let guard = &self.server.options.gateway.guard;
        match verb {
            _ if self.server.only_tls() && self.state.tls.is_none() => {
                Err(Reply::new(534, "AUTH TLS comes first here"))
            }
            "USER" => Ok(Reply::new(331, "The password is a token, or anything if there are none")),
            _ if !has_user => Err(Reply::new(503, "USER comes first")),
            _ => match guard.decide(guard.log_in(self.peer, token, false)).await {
                Ok(grant) => {
                    self.state.grant = Some(grant);
                    Ok(Reply::new(230, "Welcome"))
                }
                Err(Refused::Token(_)) => Err(Reply::new(530, "the password is not a known token")),
                Err(Refused::Throttled(_)) => {
                    Err(Reply::new(530, "too many unknown tokens came from this address; wait"))
                }
            },
        }
    }

    /// The client's permissions, while its token is valid.
    fn grant(&self) -> Result<&Grant, Reply> {
        let grant = self.state.grant.as_ref().ok_or_else(|| Reply::new(530, "log in first: USER, then PASS"))?;
        let is_good = self.server.options.gateway.guard.access().confirms(grant);
        if is_good { Ok(grant) } else { Err(Reply::new(530, "the token is not valid any more")) }
    }

    fn protect(&mut self, verb: &str, argument: &str) -> CommandResult {
        self.state.is_protected = match (verb, argument.to_ascii_uppercase().as_str()) {
            ("AUTH", _) if self.state.tls.is_none() => {
                self.state.tls = Some(self.server.tls(argument)?);
                return Ok(Reply::new(234, "TLS may begin"));
            }
            ("AUTH", _) => return Err(Reply::new(503, "this connection has TLS already")),
            _ if self.state.tls.is_none() => return Err(Reply::new(503, "AUTH TLS comes first")),
            ("PBSZ", size) if !size.is_empty() => return Ok(Reply::new(200, "PBSZ=0")),
            ("PROT", "P") => true,
            ("PROT", "C") if !self.server.only_tls() => false,
            _ => return Err(Reply::new(536, "there is PBSZ 0, then PROT P; PROT C where TLS isn't required")),
        };
        Ok(Reply::new(200, "OK"))
    }

    fn check_protection(&self) -> Result<(), Reply> {
        let is_open = self.server.only_tls() && !self.state.is_protected;
        if is_open { Err(Reply::new(521, "this server wants TLS for data too: PROT P")) } else { Ok(()) }
    }

    fn features(&self) -> Reply {
        let star = |fact: &&str| format!("{fact}{};", if self.state.facts.contains(fact) { "*" } else { "" });
        let mlst = format!("MLST {}", FACTS.iter().map(star).collect::<String>());
        let tls = if self.server.has_tls() { "AUTH TLS\nPBSZ\nPROT\n" } else { "" };
        Reply::new(211, format!("Features:\nEPSV\nMDTM\nMFMT\n{mlst}\nREST STREAM\nSIZE\nTVFS\nUTF8\n{tls}End"))
    }

    fn set_options(&mut self, argument: &str) -> CommandResult {
        let argument = argument.to_ascii_lowercase();
        if argument.starts_with("utf8") {
            return Ok(Reply::new(200, "Names are always UTF-8"));
        }
        let chosen =
            argument.strip_prefix("mlst").ok_or_else(|| Reply::new(501, "there are options of MLST and UTF8"))?;
        self.state.facts = FACTS.into_iter().filter(|fact| chosen.trim().split(';').any(|it| it == *fact)).collect();
        let facts: String = self.state.facts.iter().map(|fact| format!(" {fact};")).collect();
        Ok(Reply::new(200, format!("MLST OPTS{}", facts.replace("; ", ";"))))
    }

    fn open_passive(&mut self, verb: &str, argument: &str) -> CommandResult {
        let local = self.local.to_canonical();
        let own = if local.is_ipv4() { "1" } else { "2" };
        if verb == "PASV" {
            if self.state.is_epsv_only {
                return Err(Reply::new(503, "after EPSV ALL only EPSV opens a port"));
            }
            // Only PASV checks this here. After EPSV, the command that uses the connection does.
            self.check_protection()?;
        } else if argument.eq_ignore_ascii_case("ALL") {
            self.state.is_epsv_only = true;
            return Ok(Reply::new(200, "OK"));
        } else if !["", own].contains(&argument) {
            return Err(Reply::new(522, format!("this connection has another protocol, use ({own})")));
        }
        let opened = Passive::open(self.local, self.peer, self.server.options.passive_ports.as_ref());
        let passive = opened.map_err(|error| {
            tracing::warn!(%error, "no port for a data connection is free; see [gateway] ftp_passive_ports");
            Reply::new(425, "no port for a data connection is free")
        })?;
        let port = self.state.passive.insert(passive).port;
        // PASV can't express an IPv6 address. Clients replace zeros by the address of the control connection.
        let [a, b, c, d] = if let IpAddr::V4(address) = local { address.octets() } else { [0; 4] };
        Ok(match verb {
            "EPSV" => Reply::new(229, format!("Connect to the same address (|||{port}|)")),
            _ => Reply::new(227, format!("Connect to ({a},{b},{c},{d},{},{})", port >> 8, port & 0xff)),
        })
    }

    fn store_client(&self) -> StoreClient<CoreStore> {
        self.server.store.store_client(&self.server.options.gateway)
    }

    /// The path in an argument.
    fn path(&self, argument: &str) -> Result<TreePath, Reply> {
        Ok(resolve(&self.state.folder, argument, self.server.options.gateway.key_bytes_max)?)
    }

    /// The file in an argument, if the client has the role `needed` for it.
    fn file(&self, argument: &str, needed: Role) -> Result<FilePath, Reply> {
        let file = self.path(argument)?.file().map_err(|_| is_folder())?;
        self.require(self.grant()?.may_key(needed, file.as_str().as_bytes())).map(|()| file)
    }

    /// The folder in an argument, if the client has the role `needed` for everything in it.
    fn folder(&self, argument: &str, needed: Role) -> Result<FolderPath, Reply> {
        let folder = self.path(argument)?.folder();
        self.require(self.grant()?.may_below(needed, folder.as_str().as_bytes())).map(|()| folder)
    }

    /// The reply doesn't reveal whether a forbidden path exists.
    fn require(&self, permission: Result<(), Denied>) -> Result<(), Reply> {
        let (guard, grant) = (&self.server.options.gateway.guard, self.grant()?);
        // Files lie in the main key space.
        let required = guard
            .require_space(grant, KeySpace::Main)
            .map_err(|_| Denied::Prefix)
            .and_then(|()| guard.require(permission));
        required.map_err(|_| Reply::new(550, "the token doesn't allow that"))
    }

    /// The entry at the path in an argument.
    async fn stat(&self, argument: &str) -> Result<(TreePath, FolderEntry), Reply> {
        let (mut path, grant) = (self.path(argument)?, self.grant()?);
        // A client that may read anything in a folder may enter it, and needs no permission for a file of that name.
        if !matches!(&path, TreePath::File(file) if grant.reach().has(KeySpace::Main) && grant.may_key(Role::Read, file.as_str().as_bytes()).is_ok())
        {
            let folder = path.folder();
            self.require(grant.may_some_below(Role::Read, folder.as_str().as_bytes()))?;
            path = TreePath::Folder(folder);
        }
        let (file, folder_ms) = match files::stat(&mut self.store_client(), &path).await? {
            Stat::File(entry) => (Some(entry.manifest), None),
            Stat::Folder(made_ms) => (None, made_ms),
        };
        Ok((path, FolderEntry { name: argument.to_owned(), file, folder_ms }))
    }

    /// Describes an entry, or enters a folder.
    async fn describe(&mut self, verb: &str, argument: &str) -> CommandResult {
        if verb == "STAT" {
            let mut lines = String::new();
            if !argument.is_empty() {
                let mut charge;
                (lines, charge) = self.lines("LIST", argument).await?;
                // The reply is in memory twice, as text and as bytes.
                charge.add(lines.len())?;
                self.state.reply_charge = Some(charge);
            }
            return Ok(Reply::new(213, format!("In {}:\n{}End", quoted(&self.state.folder), lines.replace('\r', ""))));
        }
        let (path, mut found) = self.stat(argument).await?;
        if let ("SIZE" | "MLST", TreePath::File(file), Some(manifest)) = (verb, &path, &found.file) {
            self.state.measured = Some(file.clone());
            if verb == "SIZE" && self.has_failed_to_replace(file, manifest).await {
                return Err(Reply::new(554, NOT_RESUMABLE));
            }
        }
        let (path, date) = (path.folder(), listing::date(&found));
        match (verb, &found.file) {
            ("SIZE", file) => Ok(Reply::new(213, file.as_ref().ok_or_else(is_folder)?.size.to_string())),
            ("MDTM", _) => Ok(Reply::new(213, digits(date.ok_or_else(|| Reply::new(550, "the folder has no date"))?))),
            ("MLST", _) => {
                found.name = absolute(path.as_str());
                let facts = listing::facts(&found, &self.state.facts, self.may_write());
                Ok(Reply::new(250, format!("Facts:\n{facts}\nEnd")))
            }
            (_, Some(_)) => Err(Reply::new(550, "it is a file, not a folder")),
            (_, None) => {
                self.state.folder = path.as_str().to_owned();
                Ok(Reply::new(250, format!("{} is the current folder", quoted(path.as_str()))))
            }
        }
    }

    /// Whether this client may recently have failed to replace `file`. The client would mistake the old file's size for
    /// the part that has arrived, and send nothing more if its own file isn't longer.
    async fn has_failed_to_replace(&self, path: &FilePath, file: &Manifest) -> bool {
        if !self.may_write() {
            return false;
        }
        // An upload may end while the note is read.
        let was_under_way = self.server.replacements.contains(path);
        let (client, at_ms, within_ms) = match files::replacing(&mut self.store_client(), file).await {
            Ok(Some(Replacing::Broken { client, at_ms })) => (client, at_ms, RESUMES_WITHIN_MS),
            Ok(Some(Replacing::Begun { client, at_ms }))
                if !was_under_way && !self.server.replacements.contains(path) =>
            {
                (client, at_ms, UPLOADS_WITHIN_MS + RESUMES_WITHIN_MS)
            }
            // Readers don't depend on the record, so they get the size even if it can't be read.
            _ => return false,
        };
        client == self.client() && millis_now().abs_diff(at_ms) < within_ms
    }

    fn client(&self) -> String {
        self.peer.to_canonical().to_string()
    }

    fn may_write(&self) -> bool {
        self.state.grant.as_ref().is_some_and(|grant| grant.may(Role::Write).is_ok())
    }

    /// The entry that has exactly this name, if any. A transient error is returned, because it doesn't show that the
    /// entry is missing.
    async fn named(&self, argument: &str) -> Result<Option<FolderEntry>, Reply> {
        match self.stat(argument).await {
            Ok((_, found)) => Ok(Some(found)),
            Err(refused) if refused.code >= 500 => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    /// The argument of a listing without the options before it. A word that names an existing entry is no option.
    async fn without_options<'a>(&self, mut argument: &'a str) -> Result<&'a str, Reply> {
        while let Some((letters, rest)) = listing::first_option(argument) {
            if !USUAL_OPTIONS.contains(&letters) && self.named(argument).await?.is_some() {
                break;
            }
            argument = rest;
        }
        Ok(argument)
    }

    /// The lines of a listing: a folder, the entries that match a pattern, or one file. Keep the charge until they are sent.
    async fn lines(&self, verb: &str, argument: &str) -> Result<(String, Charge), Reply> {
        let (may_write, now_ms) = (self.may_write(), millis_now());
        let line = |front: &str, found: &FolderEntry| match verb {
            "NLST" => format!("{front}{}\r\n", found.name),
            "MLSD" => listing::facts(found, &self.state.facts, may_write) + "\r\n",
            _ => listing::line(found, may_write, now_ms) + "\r\n",
        };
        let argument = if verb == "MLSD" { argument } else { self.without_options(argument).await? };
        let (mut front, mut pattern) = argument.split_at(argument.rfind('/').map_or(0, |at| at + 1));
        let is_pattern = pattern.contains(['*', '?'])
            && verb != "MLSD"
            && self.named(argument).await?.is_none_or(|found| found.file.is_some());
        let folder = if is_pattern {
            self.folder(front, Role::Read)?
        } else {
            match self.stat(argument).await?.1 {
                found if found.file.is_none() => {}
                _ if verb == "MLSD" => return Err(Reply::new(501, "it is a file, not a folder; MLST tells of it")),
                found => return Ok((line("", &found), self.server.pool.charge(Purpose::Unread))),
            }
            (front, pattern) = ("", "*");
            self.folder(argument, Role::Read)?
        };
        let (mut lines, mut count, mut after) = (String::new(), 0, None::<String>);
        let mut limit = FIRST_PAGE_ENTRIES;
        let mut charge = reserve_answer(&self.server.pool, limit * LISTED_ENTRY_BYTES)?;
        loop {
            let page = files::list(&mut self.store_client(), &folder, after.as_deref(), limit).await?;
            let listed = page.entries.iter().filter(|found| listing::matches(pattern, &found.name));
            lines.extend(listed.map(|found| line(front, found)));
            (count, after) = (count + page.entries.len(), page.next);
            if after.is_none() {
                lines.shrink_to_fit();
                charge.resize(lines.len())?;
                return Ok((lines, charge));
            }
            // An incomplete listing would look complete.
            if count >= ENTRIES_MAX {
                return Err(Reply::new(550, format!("the folder has more than {ENTRIES_MAX} entries")));
            }
            limit = PAGE_ENTRIES;
            charge.resize(lines.capacity() + limit * LISTED_ENTRY_BYTES)?;
        }
    }

    async fn change(&mut self, verb: &str, argument: &str, renamed: Option<FilePath>) -> CommandResult {
        let mut store_client = self.store_client();
        match verb {
            "RNFR" => {
                let path = self.file(argument, Role::Write)?;
                files::stat(&mut store_client, &TreePath::File(path.clone())).await?;
                self.state.renamed = Some(path);
                return Ok(Reply::new(350, "RNTO says the new name"));
            }
            "RNTO" => {
                let from = renamed.ok_or_else(|| Reply::new(503, "RNFR comes first"))?;
                files::rename(&mut store_client, &from, &self.file(argument, Role::Write)?).await?;
                // Clients expect a folder to outlive its last file. If this fails, no data is lost.
                let _ = files::keep_folder(&mut store_client, &from, millis_now()).await;
            }
            "DELE" => {
                let path = self.file(argument, Role::Write)?;
                self.entry(&path).await?;
                files::delete(&mut store_client, &path, &Conditions::default()).await?;
                let _ = files::keep_folder(&mut store_client, &path, millis_now()).await;
            }
            "MFMT" => {
                let (date, name) = argument.split_once(' ').unwrap_or_default();
                let date = from_digits(date).ok_or_else(|| Reply::new(501, "MFMT takes 20020717210715 and a name"))?;
                let path = self.file(name, Role::Write)?;
                files::set_modified(&mut store_client, &TreePath::File(path.clone()), date).await?;
                return Ok(Reply::new(213, format!("Modify={}; {}", digits(date), absolute(path.as_str()))));
            }
            "RMD" | "XRMD" => {
                let folder = self.folder(argument, Role::Write)?;
                files::remove_folder(&mut store_client, &folder).await?;
                if let Some(path) = folder.as_file() {
                    let _ = files::keep_folder(&mut store_client, &path, millis_now()).await;
                }
            }
            _ => {
                let folder = self.folder(argument, Role::Write)?;
                files::create_folder(&mut store_client, &folder, millis_now()).await?;
                return Ok(Reply::new(257, format!("{} is made", quoted(folder.as_str()))));
            }
        }
        Ok(Reply::new(250, "Done"))
    }

    async fn entry(&self, path: &FilePath) -> Result<files::Entry, Reply> {
        match files::stat(&mut self.store_client(), &TreePath::File(path.clone())).await? {
            Stat::File(entry) => Ok(*entry),
            Stat::Folder(_) => Err(is_folder()),
        }
    }

    async fn transfer(&mut self, verb: &str, argument: &str, offset: u64) -> CommandResult {
        match verb {
            "RETR" => self.retrieve(argument, offset).await,
            "STOR" if offset > 0 => self.store(argument, Placement::AppendAt(offset)).await,
            "STOR" => self.store(argument, Placement::Replace).await,
            "APPE" => self.store(argument, Placement::Append).await,
            "STOU" => self.store(&format!("{:016x}", rand::random::<u64>()), Placement::Replace).await,
            _ => {
                let (lines, _charge) = self.lines(verb, argument).await?;
                let (mut data, _permit) = self.data("Here is the listing".to_owned()).await?;
                let sent = async {
                    data.write(lines.as_bytes()).await?;
                    data.end().await
                };
                self.run_transfer(sent).await
            }
        }
    }

    async fn retrieve(&mut self, argument: &str, at: u64) -> CommandResult {
        let manifest = self.entry(&self.file(argument, Role::Read)?).await?.manifest;
        let size = manifest.size;
        let refusal = || Reply::new(550, format!("the file has {size} bytes; it can't be read from {at}"));
        let left = size.checked_sub(at).ok_or_else(refusal)?;
        let _charge = reserve_download(&self.server.pool, &(at..size), size).map_err(FileError::Store)?;
        let (mut data, _permit) = self.data(format!("Here is the file ({left} bytes)")).await?;
        let (server, grant) = (Arc::clone(&self.server), self.grant()?.clone());
        let mut download = Download::new(server.store.clone(), &manifest, at..size);
        let sent = async {
            while let Some(piece) = download.next().await {
                if !server.options.gateway.guard.access().confirms(&grant) {
                    return Err(Reply::new(550, "the token is not valid any more"));
                }
                data.write(&piece?).await?;
            }
            data.end().await
        };
        self.run_transfer(sent).await
    }

    async fn store(&mut self, argument: &str, at: Placement) -> CommandResult {
        let path = self.file(argument, Role::Write)?;
        let resumes = match at {
            Placement::Replace => false,
            Placement::Append => self.state.measured.as_ref() == Some(&path),
            Placement::AppendAt(_) => true,
        };
        let mut conditions = Conditions::default();
        if resumes && let Some(file) = self.resumable(&path).await? {
            // Appends of several clients may overlap. Bytes for an offset belong behind exactly this content.
            conditions.if_match = (at != Placement::Append).then(|| Tags::These(vec![file.etag]));
        }
        let value_bytes_max = self.server.options.gateway.value_bytes_max;
        let charge = reserve_upload(&self.server.pool, None).map_err(FileError::Store)?;
        let mut uploading =
            Uploading::begin(self.store_client(), path.clone(), at, conditions, value_bytes_max, charge).await?;
        let _under_way = (at == Placement::Replace).then(|| self.server.replacements.begin(&path));
        if at == Placement::Replace {
            let begun = Replacing::Begun { client: self.client(), at_ms: millis_now() };
            files::note_replacing(&mut self.store_client(), &path, begun).await?;
        }
        let (data, _permit) = self.data(format!("FILE: {argument}")).await?;
        let received = self.receive(data, &mut uploading).await;
        if received.is_err() && at == Placement::Replace {
            let broken = Replacing::Broken { client: self.client(), at_ms: millis_now() };
            // If this fails, the first note still prevents a resume on the old file.
            let _ = files::note_replacing(&mut self.store_client(), &path, broken).await;
        }
        let done = received?;
        uploading.finish(None).await?;
        Ok(done)
    }

    /// The file at `path`, if there is one. Fails if an unfinished upload was replacing the file, because a client
    /// would then resume on the old content.
    async fn resumable(&self, path: &FilePath) -> Result<Option<Manifest>, Reply> {
        let file = match files::stat(&mut self.store_client(), &TreePath::File(path.clone())).await {
            Ok(Stat::File(entry)) => entry.manifest,
            Ok(Stat::Folder(_)) | Err(FileError::NotFound) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        match files::replacing(&mut self.store_client(), &file).await? {
            Some(_) => Err(Reply::new(554, NOT_RESUMABLE)),
            None => Ok(Some(file)),
        }
    }

    /// Stores the chunks of a whole upload. Fails unless the session outlasts the data:
    ///
    /// 1. A client is killed, and its kernel closes both connections, one after the other.
    /// 2. The end of the data arrives. Without TLS it looks like the end of the file.
    /// 3. The end of the control connection arrives a moment later.
    async fn receive(&mut self, mut data: DataConnection, uploading: &mut Uploading) -> CommandResult {
        let (mut buffer, begun) = (vec![0; READ_BYTES], Instant::now());
        let received = async {
            loop {
                match uploading.upload().meanwhile(data.read(&mut buffer)).await?? {
                    0 => break,
                    count => uploading.upload().write(&buffer[..count], now()).await?,
                }
            }
            let outlasted = sleep(outlasting(begun.elapsed(), uploading.upload().has_found_file()));
            uploading.upload().store_rest().await?;
            // Clients wait for TLS to close. An error doesn't matter: the whole file has arrived.
            let _ = data.end().await;
            outlasted.await;
            // If this thread was held up, the runtime may have seen the time pass, and not yet what has arrived meanwhile.
            yield_now().await;
            Ok(())
        };
        let done = self.run_transfer(received).await?;
        // A transfer doesn't read on to the connection's end if too many commands wait. An interrupted client, such as
        // Python's, closes the data connection and says QUIT.
        if self.has_client_closed() || self.has_quit() {
            return Err(Reply::new(426, "the session has ended with the data, so that may be only a part"));
        }
        self.grant()?;
        Ok(done)
    }

    fn has_client_closed(&self) -> bool {
        let stream = match &self.socket {
            Either::Left(stream) => stream,
            Either::Right(secured) => secured.get_ref().0,
        };
        let ready = unconstrained(stream.ready(Interest::READABLE)).now_or_never();
        ready.is_some_and(|ready| ready.map_or(true, Ready::is_read_closed))
    }

    /// Whether the last command during a transfer was QUIT.
    fn has_quit(&self) -> bool {
        self.state.waiting.back().is_some_and(|last| parse(last).is_ok_and(|(verb, _)| verb == "QUIT"))
    }

    /// Opens the data connection that the client has requested, and reserves a transfer.
    async fn data(&mut self, about: String) -> Result<(DataConnection, OwnedSemaphorePermit), Reply> {
        self.check_protection()?;
        let passive = self.state.passive.take().ok_or_else(|| Reply::new(425, "EPSV or PASV comes first"))?;
        // A shutdown doesn't wait for a client that hasn't connected yet.
        let stream = self.server.shutdown.run_until_cancelled(passive.client()).await;
        let (stream, pause_max) = (stream.ok_or_else(|| Reply::new(425, STOPS))??, self.server.options.pause_max);
        set_socket_options(&stream, &self.server.pool).map_err(|error| Reply::new(425, error.to_string()))?;
        let permit = Arc::clone(&self.server.transfers).try_acquire_owned();
        let permit = permit.map_err(|_| Reply::new(450, "too many transfers are under way"))?;
        self.send(&Reply::new(150, about)).await.map_err(|error| Reply::new(426, error.to_string()))?;
        let socket = match self.state.tls.as_ref().filter(|_| self.state.is_protected) {
            Some(tls) => secure(stream.into(), tls, pause_max).await,
            None => Ok(Either::Left(stream.into())),
        };
        let socket = socket.map_err(|error| {
            self.server.log_failed_handshake(self.peer, &error);
            Reply::new(425, format!("the data connection has no TLS: {error}"))
        })?;
        Ok((DataConnection::new(socket, pause_max), permit))
    }

    /// Runs a transfer and reads further commands meanwhile. ABOR or a disconnect ends it.
    async fn run_transfer(&mut self, transfer: impl Future<Output = Result<(), Reply>>) -> CommandResult {
        let mut transfer = pin!(transfer);
        let is = |line: &[u8], verb| parse(line).is_ok_and(|(found, _)| found == verb);
        loop {
            let waiting = &self.state.waiting;
            let has_room = waiting.len() < WAITING_MAX && waiting.iter().map(Vec::len).sum::<usize>() < LINE_BYTES_MAX;
            tokio::select! {
                biased;
                line = self.read_line(), if has_room => match line {
                    Ok(line) if is(&line, "ABOR") => {
                        self.state.waiting.push_front(line);
                        return Err(Reply::new(426, "the transfer was aborted"));
                    }
                    Ok(line) => self.state.waiting.push_back(line),
                    // After QUIT the client waits only for the end of the transfer.
                    Err(_) if self.has_quit() => {
                        return transfer.await.map(|()| Reply::new(226, "Done"));
                    }
                    Err(error) => return Err(Reply::new(426, error.to_string())),
                },
                done = &mut transfer => return done.map(|()| Reply::new(226, "Done")),
            }
        }
    }
}

/// How long a session must outlast data that `took` this long. Only a wait can show that, because an FTP client says nothing
/// between its data and the reply. Clients are rarely killed within short uploads, and send many of them, so those wait least.
fn outlasting(took: Duration, has_found_file: bool) -> Duration {
    let least = if has_found_file { OUTLASTING_OVER_FILE_MIN } else { OUTLASTING_MIN };
    (took / OUTLASTING_DIVISOR).clamp(least, OUTLASTING_MAX)
}

fn is_folder() -> Reply {
    Reply::new(550, "it is a folder, not a file")
}
