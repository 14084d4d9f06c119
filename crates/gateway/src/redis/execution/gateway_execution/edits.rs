//! Splits a command into one edit for each of its keys.

use jumpgate_commands::command::DataCommand;
use jumpgate_commands::edit::Edit;
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::table::{self, Handler};
use jumpgate_types::api::Key;
use jumpgate_types::redis::Failure;

/// The edits of a command on its keys; `None` if the command doesn't treat each key alone.
pub(super) fn edits_of(command: &DataCommand) -> Option<Result<Vec<(Key, Edit)>, Failure>> {
    let (args, keys) = (command.args(), command.keys.iter().cloned());
    match command.spec.handler {
        Handler::Edit(parse) => Some(parse(args).map(|edit| keys.zip([edit]).collect())),
        Handler::Each(_, parse) => {
            Some(command.spec.key_positions(args).map(|places| keys.zip(places.map(|nth| parse(args, nth))).collect()))
        }
        // Level 1 has no batches.
        _ if command.spec.has(CommandFlags::SETNX_FOR_ONE_KEY) && args.count() == 3 => {
            let Some(Handler::Edit(parse)) = table::find(b"setnx").map(|spec| spec.handler) else { return None };
            Some(parse(args).map(|edit| keys.zip([edit]).collect()))
        }
        _ => None,
    }
}
