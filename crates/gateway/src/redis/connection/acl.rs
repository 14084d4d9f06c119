//! `ACL`: the tokens, described as Redis' users. Only the tokens file changes them, and no reply has a token's hash.

use std::collections::BTreeSet;

use jumpgate_commands::{number, table};
use jumpgate_types::redis::{Failure, Reply};

use crate::access::{Access, Grant, Role};

const SUBCOMMANDS: &str = "CAT, GENPASS, GETUSER, LIST, USERS and WHOAMI";
/// The bits of `ACL GENPASS` by default, and at most.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;

/// The answer to `ACL`, with the arguments after its name. Only an admin sees other tokens than its own.
pub(super) fn answer(access: &Access, caller: &Grant, args: &[String]) -> Result<Reply, Failure> {
    let users = || {
        let mut users: Vec<Grant> =
            if caller.may(Role::Admin).is_ok() { access.grants().collect() } else { vec![caller.clone()] };
        users.sort_by(|one, other| one.name().cmp(&other.name()));
        users.into_iter()
    };
    let texts = |texts: Vec<String>| Reply::List(texts.into_iter().map(Reply::text).collect());
    let categories =
        || table::all().iter().flat_map(|spec| spec.categories.split_whitespace()).collect::<BTreeSet<_>>();
    Ok(match (args[0].to_ascii_uppercase().as_str(), &args[1..]) {
        ("WHOAMI", []) => Reply::text(name(caller)),
        ("USERS", []) => texts(users().map(|user| name(&user)).collect()),
        ("LIST", []) => texts(users().map(|user| line(&user)).collect()),
        ("GETUSER", [wanted]) => users().find(|user| name(user) == *wanted).map_or(Reply::Null, |user| details(&user)),
        ("CAT", []) => texts(categories().into_iter().map(str::to_owned).collect()),
        ("CAT", [category]) => {
            let has = |categories: &str| categories.split(' ').any(|it| it.eq_ignore_ascii_case(category));
            if !categories().into_iter().any(has) {
                return Err(Failure::generic(format!("Unknown category '{category:.64}'")));
            }
            texts(table::all().iter().filter(|spec| has(spec.categories)).map(|spec| spec.name.to_owned()).collect())
        }
        ("GENPASS", []) => password(Some(PASSWORD_BITS))?,
        ("GENPASS", [bits]) => password(number::integer(bits.as_bytes()))?,
        ("HELP", []) => Reply::List(["ACL <subcommand>. Subcommands are:", SUBCOMMANDS].map(Reply::status).into()),
        ("LOG", [word]) if word.eq_ignore_ascii_case("reset") => Reply::OK,
        // Refusals are in the node's metrics.
        ("LOG", [] | [_]) => Reply::List(Vec::new()),
        ("SETUSER" | "DELUSER" | "LOAD" | "SAVE", _) => {
            return Err(Failure::generic(
                "users are the lines of the tokens file ([security] tokens_file), which nodes read by themselves; `jumpgate token` makes one",
            ));
        }
        _ => {
            return Err(Failure::generic(format!(
                "unknown subcommand or wrong number of arguments; there are {SUBCOMMANDS}"
            )));
        }
    })
}

fn name(user: &Grant) -> String {
    user.name().unwrap_or("default").to_owned()
}

fn flags(user: &Grant) -> &'static [&'static str] {
    if user.name().is_some() { &["on"] } else { &["on", "nopass"] }
}

/// Redis' rules that come closest to its role.
fn commands(user: &Grant) -> &'static str {
    match Role::ALL.into_iter().rfind(|role| user.may(*role).is_ok()) {
        Some(Role::Admin) => "+@all",
        Some(Role::Write) if user.may_flush().is_ok() => "+@all -@admin -flushall",
        Some(Role::Write) => "+@all -@admin -flushall -flushdb",
        Some(Role::Read) => "+@all -@admin -@write -publish -spublish",
        None => "-@all",
    }
}

/// Its prefixes as patterns, each after `sign`.
fn patterns(user: &Grant, sign: char) -> String {
    let escaped = |byte: &u8| match byte {
        b'*' | b'?' | b'[' => format!("\\{}", char::from(*byte)),
        b' ' => "\\x20".to_owned(),
        _ => byte.escape_ascii().to_string(),
    };
    let prefixes = user.to_access().prefixes;
    let all: Vec<String> =
        prefixes.iter().map(|it| format!("{sign}{}*", it.iter().map(escaped).collect::<String>())).collect();
    if all.is_empty() { format!("{sign}*") } else { all.join(" ") }
}

fn line(user: &Grant) -> String {
    format!(
        "user {} {} {} {} {}",
        name(user),
        flags(user).join(" "),
        patterns(user, '~'),
        patterns(user, '&'),
        commands(user)
    )
}

fn details(user: &Grant) -> Reply {
    let facts = [
        ("flags", Reply::Set(flags(user).iter().copied().map(Reply::fixed).collect())),
        ("passwords", Reply::List(Vec::new())),
        ("commands", Reply::fixed(commands(user))),
        ("keys", Reply::text(patterns(user, '~'))),
        ("channels", Reply::text(patterns(user, '&'))),
        ("selectors", Reply::List(Vec::new())),
    ];
    Reply::Map(facts.into_iter().map(|(name, value)| (Reply::fixed(name), value)).collect())
}

fn password(bits: Option<i64>) -> Result<Reply, Failure> {
    let bits = bits.filter(|bits| (1..=PASSWORD_BITS_MAX).contains(bits)).ok_or_else(|| {
        Failure::generic(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        )
    })?;
    Ok(Reply::text(
        (0..(bits + 3) / 4).filter_map(|_| char::from_digit(rand::random::<u32>() % 16, 16)).collect::<String>(),
    ))
}
