//! Keeps the passwords and tokens among the program's arguments out of messages, and out of the list of processes.

use std::ffi::{OsString, c_char};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::LazyLock;

/// The options whose value is a secret: ours, and those of `redis-server` and `redis-cli`.
const OPTIONS: [&str; 8] = [
    "--token",
    "--pass",
    "--requirepass",
    "--masterauth",
    "--primaryauth",
    "--tls-key-file-pass",
    "--tls-client-key-file-pass",
    "-a",
];
/// The options of `redis-server` with several values, of which any may be a secret.
const OPTIONS_WITH_LISTS: [&str; 2] = ["--user", "--rename-command"];

/// The arguments as they were given.
static ARGUMENTS: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());

/// Overwrites the secrets in the arguments that `ps` shows to every user. Afterwards `std::env::args` has stars there, too.
///
/// # Safety
/// No other thread may read the arguments meanwhile.
#[allow(unsafe_code, reason = "the standard library gives only copies of the arguments")]
pub unsafe fn hide_secret_arguments() {
    unsafe extern "C" {
        /// The C library's pointer to the first argument. The kernel has put the others behind it, each after a NUL.
        static program_invocation_name: *mut c_char;
    }
    let arguments: Vec<&[u8]> = ARGUMENTS.iter().map(|argument| argument.as_bytes()).collect();
    // SAFETY: the C library sets the pointer before `main`.
    let mut start = unsafe { program_invocation_name }.cast::<u8>();
    for (argument, secrets) in arguments.iter().zip(secrets_in(&arguments)) {
        // SAFETY: the arguments stay in this writable memory, with the lengths of their copies.
        let shown = unsafe { std::slice::from_raw_parts_mut(start, argument.len()) };
        if shown != *argument {
            return;
        }
        secrets.into_iter().for_each(|secret| shown[secret].fill(b'*'));
        start = start.wrapping_add(argument.len() + 1);
    }
}

/// `message` without the passwords of addresses among the program's arguments. An address in the wrong place is repeated as
/// an unexpected argument, or as the name of a file.
pub fn without_passwords(message: &str) -> String {
    let mut message = message.to_owned();
    for argument in ARGUMENTS.iter().map(|argument| argument.to_string_lossy()) {
        if let Some(login) = login_in(argument.as_bytes()) {
            message = message.replace(&format!("://{}@", &argument[login]), "://…@");
        }
        if let Some(password) = password_in(argument.as_bytes()) {
            message = message.replace(&format!(",password={}", &argument[password]), ",password=…");
        }
    }
    message
}

/// Where each of `arguments` has secrets.
fn secrets_in(arguments: &[&[u8]]) -> Vec<Vec<Range<usize>>> {
    let (mut is_value, mut is_in_list) = (false, false);
    let secrets_of = |argument: &&[u8]| {
        is_in_list &= !argument.starts_with(b"--");
        if std::mem::take(&mut is_value) || is_in_list {
            return Vec::from_iter(Some(0..argument.len()));
        }
        let is_named = |option: &&str| match argument.split_at_checked(option.len()) {
            Some((name, rest)) if name.eq_ignore_ascii_case(option.as_bytes()) => {
                matches!(rest.first(), None | Some(b'=' | b' ')) || *option == "-a"
            }
            _ => false,
        };
        let Some(option) = OPTIONS.into_iter().chain(OPTIONS_WITH_LISTS).find(is_named) else {
            return login_in(argument).into_iter().chain(password_in(argument)).collect();
        };
        (is_value, is_in_list) = (argument.len() == option.len(), OPTIONS_WITH_LISTS.contains(&option));
        Vec::from_iter(Some(option.len()..argument.len()))
    };
    arguments.iter().map(secrets_of).collect()
}

/// The user and password in a URL.
fn login_in(argument: &[u8]) -> Option<Range<usize>> {
    let start = after(b"://", argument)?;
    Some(start..start + argument[start..].iter().rposition(|byte| *byte == b'@')?)
}

/// The password in an address of StackExchange.Redis, and what follows it.
fn password_in(argument: &[u8]) -> Option<Range<usize>> {
    Some(after(b",password=", argument)?..argument.len())
}

fn after(mark: &[u8], argument: &[u8]) -> Option<usize> {
    Some(argument.windows(mark.len()).position(|part| part == mark)? + mark.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_secret_is_found_and_nothing_else() {
        for (given, shown) in [
            ("--requirepass|--pw|--port|1", "--requirepass|****|--port|1"),
            ("--RequirePass pw|--token=pw|--token-file|f", "--RequirePass***|--token***|--token-file|f"),
            ("-a|pw|-apw|get|a", "-a|**|-a**|get|a"),
            ("--user|u|on|>pw|--dir|d", "--user|*|**|***|--dir|d"),
            ("import|redis://u:p@w@h:1/2|--url=http://h", "import|redis://*****@h:1/2|--url=http://h"),
            ("h:1,password=pw,ssl=true", "h:1,password=***********"),
        ] {
            let arguments: Vec<&[u8]> = given.split('|').map(str::as_bytes).collect();
            let hide = |(argument, secrets): (&&[u8], Vec<Range<usize>>)| {
                let mut argument = argument.to_vec();
                secrets.into_iter().for_each(|secret| argument[secret].fill(b'*'));
                String::from_utf8(argument).expect("it is ASCII")
            };
            assert_eq!(arguments.iter().zip(secrets_in(&arguments)).map(hide).collect::<Vec<_>>().join("|"), shown);
        }
    }
}
