//! The valid tokens, and the format of the tokens file.
//!
//! ```text
//! # name  role   hash of the token      prefixes of keys, if it is limited to some
//! app     write  blake3:5f2b…e1         app/  shared/app%20one/
//! watcher read   blake3:09ac…77
//! cache   write:db=2,3  blake3:41d0…9c
//! chart   write  sha256:9f86…08
//! legacy  write  $argon2id$v=19$m=19456,t=2,p=1$c2Fs…$9sTb…
//! ```
//!
//! Words are separated by spaces or tabs. Blank lines and comments are skipped. `#` begins a comment, at the
//! beginning of a line or after its content. In a prefix a space, `%`, a leading `#` and control characters are
//! percent-encoded. Databases are a part of the role, so that an earlier release refuses the line instead of ignoring the limit.

use std::fmt::Write as _;
use std::sync::Arc;

use jumpgate_types::api::Caller;
use jumpgate_types::base::text;
use ring::digest::{SHA256, digest};
use thiserror::Error;

use super::Reach;
use super::grant::{Grant, Permissions, Role, Token};
use super::password::{self, PasswordHash};

/// The largest tokens file, for over a hundred thousand tokens. A node reads it four times a second.
pub const FILE_BYTES_MAX: u64 = 16 << 20;
/// The prefix of a hash.
const HASH: &str = "blake3:";
/// The prefix of a hash by tools that lack BLAKE3, such as Helm's templates.
const SHA256_HASH: &str = "sha256:";
/// The prefix of tokens. People and secret scanners recognize it.
const TOKEN: &str = "jgt_";
/// What stands between a role and the numbers of its databases.
const DATABASES: &str = ":db=";
/// The longest name.
const NAME_BYTES_MAX: usize = 64;
/// The longest token or password that is hashed, so that long input costs nothing.
pub const TOKEN_BYTES_MAX: usize = 1024;
/// The most prefixes of one token.
const PREFIXES_MAX: usize = 64;
/// The most passwords. Clients name no user, so a new password is hashed once for each of them.
const PASSWORDS_MAX: usize = 16;

/// The valid tokens, or open access.
///
/// Invariant: tokens are ordered by the first bytes of their hashes, and all hashes differ.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// `None` is open access.
    tokens: Option<Vec<Arc<Token>>>,
    /// The tokens that are passwords, in the order of the file.
    passwords: Vec<(Arc<Token>, PasswordHash)>,
}

/// Why a client has no access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The token is missing.
    #[error("this needs a token, as in \"Authorization: Bearer …\"")]
    Missing,
    /// The token isn't in the file.
    #[error("this token is unknown")]
    Unknown,
}

/// Why a tokens file is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {problem}")]
pub struct TokensError {
    /// The line, counted from 1.
    pub line: usize,
    /// The problem and its solution. The text quotes nothing from the line, which may hold a secret.
    pub problem: String,
}

impl Access {
    /// Full access for every client.
    #[must_use]
    pub const fn open() -> Self {
        Self { tokens: None, passwords: Vec::new() }
    }

    /// Parses a tokens file.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(text: &[u8]) -> Result<Self, TokensError> {
        let (mut tokens, mut passwords) = (Vec::<(usize, Arc<Token>)>::new(), Vec::new());
        for (nth, line) in text::unmarked(text).split(|byte| *byte == b'\n').enumerate() {
            let at = |problem: String| TokensError { line: nth + 1, problem };
            let line = std::str::from_utf8(line).map_err(|_| at("it is not UTF-8".to_owned()))?.trim();
            if !line.is_empty() && !line.starts_with('#') {
                let (token, password) = parse_line(line).map_err(at)?;
                let token = Arc::new(token);
                passwords.extend(password.map(|password| (Arc::clone(&token), password)));
                tokens.push((nth + 1, token));
            }
            if passwords.len() > PASSWORDS_MAX {
                return Err(at(format!("a file has at most {PASSWORDS_MAX} passwords; use generated tokens for more")));
            }
        }
        tokens.sort_by(|(_, one), (_, other)| one.hash.as_bytes().cmp(other.hash.as_bytes()));
        for pair in tokens.windows(2) {
            if let [(one, first), (other, second)] = pair
                && first.hash == second.hash
            {
                let (line, earlier) = ((*one).max(*other), (*one).min(*other));
                let problem = format!("it has the token of line {earlier}; each line needs one of its own");
                return Err(TokensError { line, problem });
            }
        }
        let access = Self { tokens: Some(tokens.into_iter().map(|(_, token)| token).collect()), passwords };
        if cfg!(debug_assertions) {
            access.check_invariants();
        }
        Ok(access)
    }

    /// Whether every client has full access.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.tokens.is_none()
    }

    /// Whether a token has this name.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.tokens.iter().flatten().any(|token| token.name == name)
    }

    /// The permissions of each token, or those of open access.
    pub(crate) fn grants(&self) -> impl Iterator<Item = Grant> {
        let of_tokens = self.tokens.iter().flatten().map(|token| Permissions::Token(Arc::clone(token)));
        of_tokens.chain(self.is_open().then_some(Permissions::Everything)).map(Grant)
    }

    /// Names the token of `grant` for another node.
    pub(crate) fn caller_of(&self, grant: &Grant) -> Caller {
        let namesakes: Vec<Grant> = self.grants_named(grant.name()).collect();
        let position = namesakes.iter().position(|known| known.is_same_as(grant)).unwrap_or(namesakes.len());
        Caller {
            name: grant.name().map(str::to_owned),
            namesakes: namesakes.len() as u32,
            position: position as u32,
            is_admin: grant.may(Role::Admin).is_ok(),
        }
    }

    /// The permissions of another node's client. The nodes' files may differ, so it has none unless they agree on its token.
    pub(crate) fn grant_of(&self, caller: &Caller) -> Grant {
        let namesakes: Vec<Grant> = self.grants_named(caller.name.as_deref()).collect();
        match namesakes.get(caller.position as usize) {
            Some(grant)
                if namesakes.len() == caller.namesakes as usize
                    && grant.may(Role::Admin).is_ok() == caller.is_admin =>
            {
                grant.clone()
            }
            _ => Grant::none(),
        }
    }

    fn grants_named(&self, name: Option<&str>) -> impl Iterator<Item = Grant> {
        self.grants().filter(move |grant| grant.name() == name)
    }

    /// The number of tokens, with the passwords.
    #[must_use]
    pub fn tokens(&self) -> usize {
        self.tokens.as_ref().map_or(0, Vec::len)
    }

    /// The permissions of a client that shows `token`. Passwords need [`Self::verify_password`].
    ///
    /// # Errors
    /// If the token is required and missing, or unknown.
    pub fn authenticate(&self, token: Option<&[u8]>) -> Result<Grant, Refusal> {
        let Some(tokens) = &self.tokens else { return Ok(Grant(Permissions::Everything)) };
        let token = token.ok_or(Refusal::Missing)?;
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Refusal::Unknown);
        }
        find(tokens, &blake3::hash(token))
            .or_else(|| find(tokens, &of_sha256(digest(&SHA256, token).as_ref())))
            .map(|found| Grant(Permissions::Token(Arc::clone(found))))
            .ok_or(Refusal::Unknown)
    }

    /// The permissions of the first line with this password. This takes tens of milliseconds for each password in the
    /// file, so don't call it on an async runtime's thread.
    #[must_use]
    pub fn verify_password(&self, password: &[u8]) -> Option<Grant> {
        let (token, _) = self.passwords.iter().find(|(_, hash)| hash.matches(password))?;
        Some(Grant(Permissions::Token(Arc::clone(token))))
    }

    pub(crate) const fn has_passwords(&self) -> bool {
        !self.passwords.is_empty()
    }

    /// The present permissions of the token that `grant` comes from, if it is still there.
    pub(crate) fn renew(&self, grant: &Grant) -> Option<Grant> {
        let Permissions::Token(held) = &grant.0 else { return None };
        find(self.tokens.as_ref()?, &held.hash).map(|now| Grant(Permissions::Token(Arc::clone(now))))
    }

    /// Whether `grant` is still valid: its token exists with the same role, databases and prefixes.
    #[must_use]
    pub fn confirms(&self, grant: &Grant) -> bool {
        match (&self.tokens, &grant.0) {
            (None, _) => true,
            (Some(_), Permissions::Nothing | Permissions::Everything) => false,
            (Some(tokens), Permissions::Token(held)) => find(tokens, &held.hash)
                .is_some_and(|now| (now.role, now.reach) == (held.role, held.reach) && now.prefixes == held.prefixes),
        }
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one doesn't hold.
    pub fn check_invariants(&self) {
        for pair in self.tokens.as_deref().unwrap_or_default().windows(2) {
            let [one, other] = [&pair[0], &pair[1]].map(|token| token.hash.as_bytes());
            assert!(one < other, "the tokens {:?} and {:?} are out of order", pair[0], pair[1]);
        }
    }
}

/// Finds a token by its hash. The binary search compares the first eight bytes. Its timing could leak them, but bytes
/// of a hash don't reveal a token. The final comparison takes constant time.
fn find<'a>(tokens: &'a [Arc<Token>], hash: &blake3::Hash) -> Option<&'a Arc<Token>> {
    let start = |hash: &blake3::Hash| hash.as_bytes().first_chunk::<8>().copied().unwrap_or_default();
    let wanted = start(hash);
    let from = tokens.partition_point(|token| start(&token.hash) < wanted);
    tokens[from..].iter().take_while(|token| start(&token.hash) == wanted).find(|token| token.hash == *hash)
}

/// The hash under which a token with this SHA-256 is found. It is a derived key, so that no `blake3:` line can match
/// it.
fn of_sha256(digest: &[u8]) -> blake3::Hash {
    blake3::derive_key("jumpgate: the SHA-256 of a token", digest).into()
}

fn parse_line(line: &str) -> Result<(Token, Option<PasswordHash>), String> {
    const FORM: &str = "write `name role blake3:… prefix …`, as `jumpgate token` prints it";
    let mut words = line.split_ascii_whitespace();
    let (Some(name), Some(role), Some(hash)) = (words.next(), words.next(), words.next()) else {
        return Err(format!("it has less than three words; {FORM}"));
    };
    if !is_name(name) {
        return Err("its name is invalid; write 1 to 64 letters, digits, dots, hyphens or underscores".to_owned());
    }
    let (role, databases) = role.split_once(DATABASES).map_or((role, None), |(role, list)| (role, Some(list)));
    let reach = databases.map_or(Some(Reach::EVERYTHING), Reach::parse);
    let reach =
        reach.ok_or("its databases are wrong; write numbers from 0 to 15 without spaces, as in write:db=1,2")?;
    // The error quotes no word of the line, because a word may be a token in the wrong place.
    let role: Role = role.parse().map_err(|_| "its second word is no role; write read, write or admin".to_owned())?;
    let password = hash.starts_with(password::PREFIX).then(|| PasswordHash::parse(hash)).transpose()?;
    let hash = match password {
        // With a plain hash, the word in the file would be a valid token.
        Some(_) => Some(blake3::derive_key("jumpgate: the line of a password", hash.as_bytes()).into()),
        None => {
            let after = |prefix| blake3::Hash::from_hex(hash.strip_prefix(prefix)?).ok();
            after(HASH).or_else(|| Some(of_sha256(after(SHA256_HASH)?.as_bytes())))
        }
    };
    let hash = hash.ok_or_else(|| format!("its third word has to be {HASH} and 64 hexadecimal digits; {FORM}"))?;
    let words: Vec<&str> = words.collect();
    let prefixes: Vec<Vec<u8>> = without_comment(&words)
        .iter()
        .enumerate()
        .map(|(nth, word)| {
            decode(word).ok_or_else(|| {
                let nth = nth + 1;
                format!("its prefix {nth} has a % without two hexadecimal digits; write %25 for the sign itself")
            })
        })
        .collect::<Result<_, _>>()?;
    if prefixes.len() > PREFIXES_MAX {
        return Err(format!("it has {} prefixes; at most {PREFIXES_MAX} are allowed", prefixes.len()));
    }
    if role == Role::Admin && !prefixes.is_empty() {
        return Err("an admin token has access to every key; remove its prefixes".to_owned());
    }
    if role == Role::Admin && reach != Reach::EVERYTHING {
        return Err(
            "an admin token has access to every database; give it the role write, or remove its databases".to_owned()
        );
    }
    Ok((Token { name: name.to_owned(), role, reach, prefixes, hash }, password))
}

/// The prefixes among the words after a hash. A comment must never extend a token's permissions. A lone `#` begins a
/// comment unless it is the last word. `#word` begins one only after a prefix, and if a later word has no leading `#`.
/// Otherwise both are prefixes, as version 0.1.0 writes them.
fn without_comment<'a, 'b>(words: &'a [&'b str]) -> &'a [&'b str] {
    let begins = |(nth, word): (usize, &&str)| {
        let further = &words[nth + 1..];
        match *word {
            "#" => !further.is_empty(),
            word => word.starts_with('#') && nth > 0 && further.iter().any(|word| !word.starts_with('#')),
        }
    };
    let comment = words.iter().enumerate().position(begins);
    &words[..comment.unwrap_or(words.len())]
}

/// Whether this is a valid name for a token or a database. Names appear in logs and metrics.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain)
}

/// The token made of these random bytes.
#[must_use]
pub fn token_of(random: [u8; 32]) -> String {
    let mut token = TOKEN.to_owned();
    for byte in random {
        write!(token, "{byte:02x}").expect("writing into a String never fails");
    }
    token
}

/// Whether `token` has the form that [`token_of`] gives. Such a token can't be guessed.
pub(crate) fn is_generated(token: &[u8]) -> bool {
    token.strip_prefix(TOKEN.as_bytes()).is_some_and(|rest| rest.len() == 64 && rest.iter().all(u8::is_ascii_hexdigit))
}

/// Whether a slow hash of `token` is worth its time.
pub(crate) fn may_be_password(token: &[u8]) -> bool {
    (1..=TOKEN_BYTES_MAX).contains(&token.len()) && !is_generated(token)
}

/// The line for `token`, without the line end.
///
/// # Errors
/// If the name is invalid, or an admin token has prefixes.
pub fn line(name: &str, role: Role, prefixes: &[String], token: &str) -> Result<String, String> {
    line_with_hash(name, role, prefixes, &format!("{HASH}{}", blake3::hash(token.as_bytes()).to_hex()))
}

/// The line for `password`, without the line end. `salt` must be random.
///
/// # Errors
/// As for [`line()`]. Also if the password is empty, too long, or has the form of a generated token.
pub fn password_line(
    name: &str,
    role: Role,
    prefixes: &[String],
    password: &[u8],
    salt: [u8; 16],
) -> Result<String, String> {
    if is_generated(password) {
        return Err("this is a generated token; copy its line from the tokens file that has it".to_owned());
    }
    if !may_be_password(password) {
        return Err(format!("a password has 1 to {TOKEN_BYTES_MAX} bytes"));
    }
    line_with_hash(name, role, prefixes, &PasswordHash::text_of(password, salt)?)
}

/// A line from [`line()`] or [`password_line`], limited to `databases` if there are any.
///
/// # Errors
/// If there is no such database, or the line is an admin's.
pub fn line_for_databases(line: &str, databases: &[u8]) -> Result<String, String> {
    let (mut words, numbers) =
        (line.split(' ').map(str::to_owned).collect::<Vec<_>>(), databases.iter().map(u8::to_string));
    if let Some(role) = words.get_mut(1).filter(|_| !databases.is_empty()) {
        *role = format!("{role}{DATABASES}{}", numbers.collect::<Vec<_>>().join(","));
    }
    let line = words.join(" ");
    parse_line(&line).map(|_| line)
}

fn line_with_hash(name: &str, role: Role, prefixes: &[String], hash: &str) -> Result<String, String> {
    let mut line = format!("{name} {role} {hash}");
    for prefix in prefixes {
        if prefix.is_empty() {
            return Err("a prefix is empty; leave it out, and the token reaches every key".to_owned());
        }
        line.push(' ');
        encode(prefix, &mut line);
    }
    let (read, _) = parse_line(&line)?;
    let wanted: Vec<&[u8]> = prefixes.iter().map(String::as_bytes).collect();
    if read.name == name && read.prefixes == wanted {
        Ok(line)
    } else {
        Err(format!("{name:?} is not a valid name for a token"))
    }
}

fn encode(prefix: &str, into: &mut String) {
    for (at, character) in prefix.char_indices() {
        let begins_comment = at == 0 && character == '#';
        if character.is_whitespace() || character.is_control() || character == '%' || begins_comment {
            let mut bytes = [0; 4];
            for byte in character.encode_utf8(&mut bytes).bytes() {
                write!(into, "%{byte:02X}").expect("writing into a String never fails");
            }
        } else {
            into.push(character);
        }
    }
}

fn decode(word: &str) -> Option<Vec<u8>> {
    let mut bytes = word.bytes();
    let mut decoded = Vec::with_capacity(word.len());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        let (high, low) = (digit()?, digit()?);
        decoded.push((high << 4 | low) as u8);
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use super::super::Denied;
    use super::*;

    #[test]
    fn a_role_may_name_databases_and_a_wrong_list_refuses_the_file() {
        let hash = format!("{HASH}{}", blake3::hash(b"t").to_hex());
        let read = |role: &str| Access::parse(format!("a {role} {hash}").as_bytes()).ok();
        let grant = |role| read(role).and_then(|access| access.authenticate(Some(b"t")).ok()).expect(role);
        assert_eq!(
            [grant("write:db=15,0").reach().databases(), grant("write").reach().databases()],
            [Some(vec![0, 15]), None]
        );
        assert_eq!(
            ["write:db=1", "read:db=1", "write"].map(|role| grant(role).may_flush().is_ok()),
            [true, false, false]
        );
        assert!(!read("write:db=2").expect("it is valid").confirms(&grant("write:db=1,2")));
        for wrong in ["write:db=", "write:db=16", "write:db=1,", "write:db=x", "write:1", "admin:db=1"] {
            assert!(read(wrong).is_none(), "{wrong}");
        }
    }

    fn file() -> (Access, [String; 3]) {
        let tokens = [1, 2, 3].map(|seed| token_of([seed; 32]));
        let line = |nth: usize, name, role, prefixes: &[&str]| {
            let prefixes: Vec<String> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
            line(name, role, &prefixes, &tokens[nth]).expect("it can be written")
        };
        let text = format!(
            "# ours\n\n{}\n  {}\r\n{}",
            line(0, "watcher", Role::Read, &[]),
            line(1, "app", Role::Write, &["app/", "100% of a b/", "ключ/"]),
            line(2, "operator", Role::Admin, &[])
        );
        (Access::parse(text.as_bytes()).expect("a good file"), tokens)
    }

    #[test]
    fn a_token_gives_its_role_and_nothing_else_does() {
        let (access, tokens) = file();
        assert_eq!((access.tokens(), access.is_open()), (3, false));
        let roles = tokens.each_ref().map(|token| {
            let grant = access.authenticate(Some(token.as_bytes())).expect("it is in the file");
            Role::ALL.map(|role| grant.may(role).is_ok())
        });
        assert_eq!(roles, [[true, false, false], [true, true, false], [true, true, true]]);
        assert_eq!(access.authenticate(None).err(), Some(Refusal::Missing));
        let mut near = tokens[0].clone();
        near.pop();
        let hash = blake3::hash(tokens[0].as_bytes()).to_hex();
        for wrong in ["", "x", &near, &format!("{}0", tokens[0]), hash.as_str(), &"x".repeat(5000)] {
            assert_eq!(access.authenticate(Some(wrong.as_bytes())).err(), Some(Refusal::Unknown), "{wrong}");
        }
    }

    #[test]
    fn prefixes_limit_keys_and_listings() {
        let (access, tokens) = file();
        let app = access.authenticate(Some(tokens[1].as_bytes())).expect("it is in the file");
        for (key, within) in [
            ("app/", true),
            ("app/x", true),
            ("100% of a b/c", true),
            ("ключ/a", true),
            ("app", false),
            ("", false),
            ("apple", false),
            ("xapp/", false),
            ("100%25 of a b/", false),
        ] {
            let expected = if within { Ok(()) } else { Err(Denied::Prefix) };
            assert_eq!(app.may_key(Role::Write, key.as_bytes()), expected, "{key:?}");
            assert_eq!(app.may_below(Role::Read, key.as_bytes()), expected, "{key:?}");
        }
        let denied = Err(Denied::Role { needed: Role::Admin, held: Role::Write });
        assert_eq!(app.may_key(Role::Admin, b"app/x"), denied);
        let everywhere = access.authenticate(Some(tokens[0].as_bytes())).expect("it is in the file");
        assert_eq!(everywhere.may_below(Role::Read, b""), Ok(()));
    }

    #[test]
    fn a_line_may_have_the_sha_256_of_its_token() {
        // That of "test", by sha256sum.
        let digits = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
        let takes = |kind: &str, token: &str| {
            let access = Access::parse(format!("a write {kind}{digits}").as_bytes()).expect("a good file");
            access.authenticate(Some(token.as_bytes())).is_ok_and(|grant| access.confirms(&grant))
        };
        assert!(takes(SHA256_HASH, "test"));
        assert!(!takes(SHA256_HASH, "tests") && !takes(SHA256_HASH, digits) && !takes(HASH, "test"));
    }

    #[test]
    fn a_comment_behind_a_line_is_one_in_every_form() {
        let hash = format!("{HASH}{}", blake3::hash(b"x").to_hex());
        let prefixes = |behind: &str| {
            let access =
                Access::parse(format!("\u{feff}# ours\r\na write {hash} {behind}\r\n").as_bytes()).expect(behind);
            let grant = access.authenticate(Some(b"x")).expect("it is in the file");
            ["app/", "web", "shop", "#a", "#", ""].map(|key| grant.may_key(Role::Write, key.as_bytes()).is_ok())
        };
        let [app, everything] = [[true, false, false, false, false, false], [true; 6]];
        for comment in ["app/   # a web shop", "app/ #a web shop", "app/ ## web", "app/ # #a"] {
            assert_eq!(prefixes(comment), app, "{comment}");
        }
        assert_eq!(prefixes("# a web shop"), everything);
        // Prefixes as version 0.1.0 wrote them.
        assert_eq!(prefixes("#a"), [false, false, false, true, false, false]);
        assert_eq!(prefixes("#a app/"), [true, false, false, true, false, false]);
        assert_eq!(prefixes("app/ #a"), [true, false, false, true, false, false]);
        assert_eq!(prefixes("#"), [false, false, false, true, true, false]);
        let written = line("a", Role::Write, &["app/".to_owned(), "#a".to_owned(), "web".to_owned()], "x");
        let access = Access::parse(written.expect("a line").as_bytes()).expect("a good file");
        assert!(access.authenticate(Some(b"x")).is_ok_and(|grant| grant.may_key(Role::Write, b"#a").is_ok()));
    }

    #[test]
    fn errors_do_not_quote_a_misplaced_token() {
        let hash = format!("{HASH}{}", blake3::hash(b"x").to_hex());
        for text in
            ["a jgt_5ec7e7 write", "jgt_5ec7e7/ read x", "a read jgt_5ec7e7", &format!("a read {hash} jgt_5ec7e7%")]
        {
            let error = Access::parse(text.as_bytes()).expect_err(text).to_string();
            assert!(!error.contains("5ec7e7"), "{error}");
        }
    }

    #[test]
    fn a_grant_lasts_as_long_as_its_line() {
        let (access, tokens) = file();
        let grant = access.authenticate(Some(tokens[1].as_bytes())).expect("it is in the file");
        assert!(access.confirms(&grant) && Access::open().confirms(&grant));
        let with = |role, prefixes: &[&str], name: &str| {
            let prefixes: Vec<String> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
            let line = line(name, role, &prefixes, &tokens[1]).expect("it can be written");
            Access::parse(line.as_bytes()).expect("a good file").confirms(&grant)
        };
        let prefixes = ["app/", "100% of a b/", "ключ/"];
        assert!(with(Role::Write, &prefixes, "app"));
        assert!(with(Role::Write, &prefixes, "renamed"));
        assert!(!with(Role::Read, &prefixes, "app"), "a smaller role");
        assert!(!with(Role::Write, &["app/"], "app"), "fewer prefixes");
        assert!(!Access::parse(b"").expect("an empty file is one").confirms(&grant));
        let open = Access::open().authenticate(None).expect("it is open");
        assert!(open.may_key(Role::Admin, b"x").is_ok() && !access.confirms(&open));
    }

    #[test]
    fn a_password_opens_its_line_and_its_hash_opens_nothing() {
        let line = password_line("app", Role::Write, &["app/".to_owned()], b"open sesame", [1; 16]).expect("a line");
        let access = Access::parse(line.as_bytes()).expect("a good file");
        let grant = access.verify_password(b"open sesame").expect("it is in the file");
        assert!(access.confirms(&grant) && grant.may_key(Role::Write, b"app/x").is_ok());
        assert!(grant.may_key(Role::Read, b"x").is_err() && access.verify_password(b"open sesame ").is_none());
        let hash = line.split(' ').nth(2).expect("a third word");
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        assert!(access.authenticate(Some(hash.as_bytes())).is_err());
        assert!(!format!("{access:?}").contains(&hash[hash.len() - 20..]));
        for unfit in ["", &"x".repeat(1025), &token_of([1; 32])] {
            assert!(password_line("app", Role::Read, &[], unfit.as_bytes(), [1; 16]).is_err(), "{unfit}");
        }
    }

    #[test]
    fn passwords_are_limited_in_cost_and_number() {
        let line = |head: &str, nth: usize| format!("a read ${head}$c2FsdHNhbHRz{nth:04}${}\n", "A".repeat(43));
        let problem = |text: String| Access::parse(text.as_bytes()).err().map(|error| error.to_string());
        let many = |count| (0..count).map(|nth| line("argon2id$v=19$m=65536,t=9,p=4", nth)).collect::<String>();
        assert_eq!(problem(many(16)), None);
        for (text, expected) in [
            (many(17), "line 17: a file has at most 16 passwords"),
            (line("argon2id$v=19$m=65537,t=2,p=1", 0), "costs too much"),
            (line("argon2id$v=19$m=8,t=10,p=1", 0), "costs too much"),
            (line("argon2id$v=19$m=8,t=1,p=4294967295", 0), "no whole hash"),
            (line("argon2d$v=19$m=8,t=1,p=1", 0), "no whole hash"),
            ("a read $argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHRz".to_owned(), "no whole hash"),
        ] {
            assert!(problem(text).is_some_and(|problem| problem.contains(expected)), "{expected}");
        }
    }

    #[test]
    fn an_empty_file_refuses_every_client() {
        let access = Access::parse(b"# no tokens\n").expect("it is a file of tokens");
        assert_eq!(access.authenticate(None).err(), Some(Refusal::Missing));
        assert_eq!(access.authenticate(Some(b"")).err(), Some(Refusal::Unknown));
    }

    #[test]
    fn a_line_that_is_wrong_is_named_and_no_hash_is_repeated() {
        let hash = format!("{HASH}{}", blake3::hash(b"x").to_hex());
        for (text, line, problem) in [
            ("a read".to_owned(), 1, "less than three words"),
            (format!("\n\na/b read {hash}"), 3, "its name is invalid"),
            (format!("a reader {hash}"), 1, "its second word is no role"),
            ("a read hunter2".to_owned(), 1, "64 hexadecimal digits"),
            (format!("a read {}", &hash[7..]), 1, "64 hexadecimal digits"),
            (format!("a read {hash}0"), 1, "64 hexadecimal digits"),
            (format!("a read {hash} 100%"), 1, "%25"),
            (format!("a admin {hash} x/"), 1, "remove its prefixes"),
            (format!("a read {hash}\nb write {hash}"), 2, "the token of line 1"),
            (format!("a read {hash}{}", " p".repeat(65)), 1, "65 prefixes"),
        ] {
            let error = Access::parse(text.as_bytes()).expect_err(&text);
            assert_eq!(error.line, line, "{text}");
            assert!(error.problem.contains(problem) && !error.problem.contains("hunter2"), "{error}");
        }
        assert!(Access::parse(b"\xff").is_err());
        let (access, tokens) = file();
        let grant = access.authenticate(Some(tokens[1].as_bytes())).expect("it is in the file");
        let printed = format!("{access:?} {grant:?}");
        assert!(printed.contains("app") && !printed.contains(blake3::hash(tokens[1].as_bytes()).to_hex().as_str()));
    }

    #[test]
    fn a_line_that_would_be_read_otherwise_is_not_written() {
        let token = token_of([7; 32]);
        for name in ["", "a b", "#a", "a\nb"] {
            assert!(line(name, Role::Read, &[], &token).is_err(), "{name:?}");
        }
        assert!(line("a", Role::Admin, &["x".to_owned()], &token).is_err());
        assert!(line("a", Role::Read, &[String::new()], &token).is_err());
        assert!(line("a", Role::Read, &["\u{a0}\n".to_owned()], &token).is_ok());
    }
}
