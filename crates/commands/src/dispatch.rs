//! Executes one command on a draft, in the way that its row's [`Handler`] asks for.

use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::keyspace;
use crate::spec::{Handler, Spec};

/// Executes a command on keys. The caller has checked the number of its arguments.
pub(crate) fn call(spec: &Spec, args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    if spec.is_denyoom() {
        draft.deny_oom();
    }
    if !spec.has_one_key(args) && spec.key_positions(args)?.size_hint().0 > 1 {
        // All keys are checked first, so that the command doesn't fail after it has changed some of them.
        spec.key_positions(args)?.try_for_each(|nth| draft.check(&args.key(nth)?))?;
    }
    match spec.handler {
        Handler::Edit(parse) => draft.edit_as_command(&args.key(1)?, parse(args)?),
        Handler::Each(fold, parse) => {
            if spec.is_denyoom() {
                spec.key_positions(args)?.try_for_each(|nth| draft.check_string(args.get(nth + 1).len()))?;
            }
            let replies = spec.key_positions(args)?.map(|nth| draft.edit_as_command(&args.key(nth)?, parse(args, nth)));
            Ok(fold.combine(replies.collect::<Result<_, Failure>>()?, spec.is_write()))
        }
        Handler::Draft(handle) => handle(args, draft),
        Handler::Keyspace(parse) => keyspace::execute(&parse(args)?, draft),
        Handler::Script | Handler::Connection(_) => Err(Failure::generic("this command has no effect on keys")),
    }
}
