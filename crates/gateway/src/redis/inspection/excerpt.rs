//! A command as `SLOWLOG` and `MONITOR` show it: shortened, and without passwords.

use jumpgate_commands::args::Args;
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::table::{self, Spec};

const REDACTED: &[u8] = b"(redacted)";

/// At most `words_max` words, each with at most `bytes_max` bytes. What is left out is counted in Redis' words.
pub(super) fn excerpt(args: Args<'_>, words_max: usize, bytes_max: usize) -> Vec<Vec<u8>> {
    let shown = if args.count() > words_max { words_max - 1 } else { args.count() };
    let spec = table::find(args.get(0));
    let word = |nth| match args.get(nth) {
        _ if spec.is_some_and(|spec| may_be_secret(spec, args, nth)) => REDACTED.to_vec(),
        word if word.len() <= bytes_max => word.to_vec(),
        word => [&word[..bytes_max], format!("... ({} more bytes)", word.len() - bytes_max).as_bytes()].concat(),
    };
    let rest = (shown < args.count()).then(|| format!("... ({} more arguments)", args.count() - shown).into_bytes());
    (0..shown).map(word).chain(rest).collect()
}

/// This also holds for a command with wrong syntax, which a transaction may have queued.
fn may_be_secret(spec: &Spec, args: Args<'_>, nth: usize) -> bool {
    let follows = |word, distance| nth > distance && args.is(nth - distance, word);
    if nth == 0 {
        false
    } else if spec.has(CommandFlags::SECRET_OPTION) {
        let is_known = ["2", "3", "auth", "setname"].iter().any(|word| args.is(nth, word)) || follows("setname", 1);
        !is_known || follows("auth", 1) || follows("auth", 2)
    } else if spec.has(CommandFlags::SECRET_SETTINGS) {
        // These settings of Redis are refused here, but deployment scripts still send them.
        ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"]
            .iter()
            .any(|name| follows(name, 1))
    } else {
        spec.has(CommandFlags::SECRET_ARGUMENTS)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::KeySpace;
    use jumpgate_types::redis::Words;

    use super::*;

    fn shown(line: &str, words_max: usize) -> String {
        let words: Words = line.split(' ').collect();
        let words = excerpt(Args::of(&words, KeySpace::Main), words_max, 11).join(&b' ');
        String::from_utf8_lossy(&words).replace("(redacted)", "_")
    }

    #[test]
    fn no_password_is_shown_wherever_it_stands() {
        for (line, expected) in [
            ("AUTH secret", "AUTH _"),
            ("auth user secret", "auth _ _"),
            ("HELLO 3 AUTH user secret SETNAME it", "HELLO 3 AUTH _ _ SETNAME it"),
            ("hello 2 setname it auth setname 3", "hello 2 setname it auth _ _"),
            ("hello auth secret", "hello auth _"),
            ("hello 3 user secret", "hello 3 _ _"),
            ("config set save x REQUIREPASS secret", "config set save x REQUIREPASS _"),
            ("set auth value", "set auth value"),
        ] {
            assert_eq!(shown(line, 32), expected);
        }
    }

    #[test]
    fn what_is_left_out_is_counted() {
        assert_eq!(shown("set 12345678901 123456789012", 3), "set 12345678901 12345678901... (1 more bytes)");
        assert_eq!(shown("del a b c", 3), "del a ... (2 more arguments)");
    }
}
