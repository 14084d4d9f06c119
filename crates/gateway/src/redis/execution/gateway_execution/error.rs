//! Why the gateway couldn't execute a step.

use jumpgate_types::api::Error;
use jumpgate_types::api::cause::Cause;
use jumpgate_types::redis::Failure;

/// Each variant has the reply for the client, unless the caller has a better one.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::redis::execution) enum StepError {
    /// Only a primary at the cluster's level can execute the step.
    Unsupported(Failure),
    /// Any other reason.
    Failed(Failure),
}

impl StepError {
    /// The error for a read that has failed.
    pub(super) fn of_read(error: Error) -> Self {
        Self::of(error, Failure::of_read)
    }

    /// The error for a write that has failed.
    pub(super) fn of_write(error: Error) -> Self {
        Self::of(error, Failure::from)
    }

    fn of(error: Error, to_failure: fn(Error) -> Failure) -> Self {
        match Cause::of(&error) {
            // The refusing node hasn't learned the cluster's level yet.
            Some(Cause::AboveLevel) => Self::Unsupported(to_failure(error)),
            _ => Self::Failed(to_failure(error)),
        }
    }
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<StepError> for Failure {
    fn from(error: StepError) -> Self {
        let (StepError::Unsupported(failure) | StepError::Failed(failure)) = error;
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_above_a_nodes_level_is_unsupported() {
        let refusal = Cause::AboveLevel.error();
        assert_eq!(StepError::of_read(refusal.clone()), StepError::Unsupported(refusal.into()));
        let other = Error::BadRequest("no".to_owned());
        assert_eq!(StepError::of_read(other.clone()), StepError::Failed(other.into()));
    }
}
