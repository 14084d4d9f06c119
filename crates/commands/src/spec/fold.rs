//! Combines the replies of a command that treats each of its keys alone.

use jumpgate_types::redis::{ErrorCode, Failure, Reply};

/// The most bytes of values in the answer to a command on several keys.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// How to combine the answers for several keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fold {
    /// All of them, as for `MGET`.
    List,
    /// Their sum, as for `DEL`.
    Sum,
    /// `OK`, as for `MSET`.
    Ok,
}

impl Fold {
    /// Combines the answers of the parts. If a part failed, the whole command fails. Its other parts are not undone.
    #[must_use]
    pub fn combine(self, mut replies: Vec<Reply>, is_write: bool) -> Reply {
        // To `MGET`, a collection is a missing value.
        let is_collection =
            |reply: &&mut Reply| matches!(reply, Reply::Error(failure) if failure.code == ErrorCode::WrongType);
        replies.iter_mut().filter(is_collection).for_each(|reply| *reply = Reply::Null);
        let count = replies.len();
        let failures: Vec<&Failure> = replies
            .iter()
            .filter_map(|reply| if let Reply::Error(failure) = reply { Some(failure) } else { None })
            .collect();
        if let Some(first) = failures.first() {
            let unknown = failures.iter().find(|failure| failure.code == ErrorCode::Unknown);
            let is_in_part = is_write && count > 1 && (failures.len() < count || unknown.is_some());
            if !is_in_part {
                return Reply::Error((*first).clone());
            }
            let failed = failures.len();
            let detail = &unknown.unwrap_or(first).detail;
            return Failure::new(
                ErrorCode::Unknown,
                format!("only {} of {count} keys are done: {detail}", count - failed),
            )
            .into();
        }
        let bytes = |reply: &Reply| if let Reply::Text(text) = reply { text.len() } else { 0 };
        match self {
            Self::Ok => Reply::OK,
            Self::Sum => Reply::Number(
                replies.iter().map(|reply| if let Reply::Number(number) = reply { *number } else { 0 }).sum(),
            ),
            Self::List if replies.iter().map(bytes).sum::<usize>() > ANSWER_BYTES_MAX => {
                Failure::generic(format!("the values have more than {ANSWER_BYTES_MAX} bytes; ask for fewer at once"))
                    .into()
            }
            Self::List => Reply::List(replies),
        }
    }
}
