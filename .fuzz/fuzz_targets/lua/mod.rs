//! Runs a script on the input of a fuzz target.

use std::cell::RefCell;

use jumpgate_commands::script::{Halted, Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_lua::{LuaInterpreter, digest};
use jumpgate_types::redis::{Protocol, Reply, Words};

struct NoCommands;

impl Host for NoCommands {
    fn call(&mut self, _: Words) -> Result<Reply, Halted> {
        Err(Halted)
    }
}

thread_local! {
    static LUA: RefCell<LuaInterpreter> = RefCell::default();
}

/// Checks that `script` returns true, unless it reaches a limit. The first byte says where the rest is cut into two arguments.
pub fn check(script: &str, input: &[u8]) {
    let Some((cut, rest)) = input.split_first() else { return };
    let (first, second) = rest.split_at(rest.len().min(usize::from(*cut)));
    let call = ScriptCall {
        function: None,
        text: script.as_bytes(),
        digest: &digest(script.as_bytes()),
        keys: &[],
        arguments: &[first, second],
        protocol: Protocol::Resp2,
        has_strict_globals: true,
        memory_bytes_max: 4 << 20,
    };
    match LUA.with_borrow_mut(|lua| lua.run(&call, &mut NoCommands)) {
        Ok(Reply::Number(1)) | Err(ScriptError::OutOfMemory) => {}
        Err(ScriptError::Failed(failure)) if failure.detail.contains("it took longer") => {}
        other => panic!("{other:?}"),
    }
}
