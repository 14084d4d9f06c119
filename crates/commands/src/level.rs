//! From which [`Level`] a command exists.
//!
//! Nodes of two releases serve a cluster during its upgrade, and only the newer ones know a new command. So it is refused until
//! the cluster has its level: by the client's own node, or where a script runs. Otherwise it would work or fail by which node is
//! the primary.

use jumpgate_types::base::Level;
use jumpgate_types::redis::Failure;

/// The reply for something that the cluster's level lacks. `what` is the start of a sentence, such as "subscribing works".
#[must_use]
pub fn needs_upgrade(what: &str) -> Failure {
    Failure::generic(format!("{what} only after the cluster's upgrade is finished (jumpgate upgrade --finish)"))
}

/// Refuses the command `name`, which exists from the level `needed` on, if the cluster's `level` is lower.
///
/// # Errors
/// With the reply for the client.
#[inline]
pub fn check_command(name: &str, needed: Level, level: Level) -> Result<(), Failure> {
    if needed <= level { Ok(()) } else { Err(refusal(name)) }
}

#[cold]
fn refusal(name: &str) -> Failure {
    needs_upgrade(&format!("'{name}' works"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jumpgate_types::api::{Key, KeySpace};
    use jumpgate_types::base::Blob;
    use jumpgate_types::redis::{Access, Call, Protocol, Reply, Run, Script, Step, Words};

    use super::*;
    use crate::script::{Host, Interpreter, ScriptCall, ScriptError};
    use crate::source::Environment;
    use crate::spec::{Handler, L4, ONE, READ, row};
    use crate::table;
    use crate::testing::{Store, show};

    const UPGRADE: &str = "works only after the cluster's upgrade is finished (jumpgate upgrade --finish)";

    #[test]
    fn a_command_is_refused_below_the_level_of_its_row() {
        let new = row("new", L4, 2, READ, ONE, "", "", "", "", Handler::Draft(|_, _| Ok(Reply::OK)));
        assert_eq!(new.check_level(Level::THIRD), Err(Failure::generic(format!("'new' {UPGRADE}"))));
        assert_eq!(new.check_level(Level::FOURTH), Ok(()));
    }

    #[test]
    fn the_commands_on_keys_below_level_3_stay_those_of_release_0_2_0() {
        let on_keys = table::all().iter().filter(|spec| !matches!(spec.handler, Handler::Connection(_)));
        let early: Vec<&str> = on_keys.filter(|spec| spec.level < Level::THIRD).map(|spec| spec.name).collect();
        let released = "append copy dbsize decr decrby del delex delifeq eval eval_ro evalsha evalsha_ro exists expire \
            expireat expiretime flushall flushdb get getdel getex getrange getset incr incrby incrbyfloat \
            keys mget mset msetnx persist pexpire pexpireat pexpiretime psetex pttl randomkey rename \
            renamenx scan set setex setnx setrange strlen substr touch ttl type unlink";
        assert_eq!(early.join(" "), released);
        assert!(
            table::all()
                .iter()
                .all(|spec| spec.exists_at_every_level() || (Level::THIRD..=Level::NEWEST).contains(&spec.level))
        );
    }

    #[test]
    fn the_options_of_redis_8_wait_for_level_6() {
        for line in [
            "set a 1 ifdne 0123456789abcdef",
            "delex a ifdeq 0123456789abcdef",
            "bitop one a b",
            "zunion 1 z aggregate count",
            "xadd x keepref 1-1 f v",
            "xtrim x maxlen 0 acked",
        ] {
            let mut store = Store::new();
            store.environment.level = Level::FIFTH;
            assert!(show(&store.reply(line)).ends_with(UPGRADE), "{line}");
            store.environment.level = Level::SIXTH;
            assert!(!matches!(store.reply(line), Reply::Error(_)), "{line}");
        }
    }

    #[test]
    fn the_flag_for_key_locking_waits_for_level_7() {
        let reply = |level| script_reply(level, "#!lua flags=allow-key-locking\n", "strlen a");
        assert_eq!(reply(Level::SIXTH), format!("ERR 'allow-key-locking' {UPGRADE}"));
        assert_eq!(reply(Level::SEVENTH), ":0");
    }

    /// Takes a script's arguments for the one command that it calls.
    struct CallsArguments;

    impl Interpreter for CallsArguments {
        fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
            host.call(call.arguments.iter().collect()).map_err(|_| ScriptError::Halted)
        }
    }

    /// The reply to a script with this `text` that calls `command`.
    fn script_reply(level: Level, text: &'static str, command: &str) -> String {
        let words: Words = format!("eval script 0 {command}").split(' ').collect();
        let script = Script { digest: Default::default(), text: Blob::from_static(text.as_bytes()) };
        let steps = vec![Step::Call(Call { script: Some(Arc::new(script)), ..words.into() })];
        let key = Key::in_space(KeySpace::Main, b"a").expect("it is short");
        let run = Run { key, steps, access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
        let mut store = Store::new();
        let environment = Environment { level, ..store.environment };
        let outcome = crate::run::execute(&run, environment, &mut store, Some(&mut CallsArguments));
        show(&outcome.expect("it is short").replies[0])
    }

    #[test]
    fn a_script_calls_no_command_above_the_level_of_the_cluster() {
        let reply = |level, command| script_reply(level, "", command);
        assert_eq!(reply(Level::SECOND, "strlen a"), ":0");
        assert_eq!(reply(Level::SECOND, "llen a"), format!("ERR 'llen' {UPGRADE}"));
        assert_eq!(reply(Level::THIRD, "llen a"), ":0");
    }
}
