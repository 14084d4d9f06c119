//! Answers on their way from a core to a gateway. Requests that were submitted together share one [`Completion`].

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use jumpgate_types::api::{Error, Response};
use smallvec::SmallVec;

use crate::pool::Charge;

type CoreResult = Result<Response, Error>;

/// The answer to a request, now or later.
#[derive(Debug)]
pub enum Answer {
    /// The core has answered during the call.
    Now(Result<Response, Error>),
    /// The answer comes later.
    Later(LaterAnswer),
}

impl Answer {
    /// Turns into [`Answer::Now`] if the answer has arrived meanwhile.
    #[must_use]
    pub fn or_now(self) -> Self {
        let Self::Later(mut later) = self else { return self };
        later.try_take().map_or(Self::Later(later), Self::Now)
    }

    /// Waits for the answer.
    ///
    /// # Errors
    /// The core's error, or that the node stopped.
    pub async fn wait(self) -> Result<Response, Error> {
        match self {
            Self::Now(result) => result,
            Self::Later(later) => later.await,
        }
    }
}

/// The sending side of the answers to some requests, held by the core. If it is dropped, the node is stopping, and the
/// outcome of unanswered requests is unknown.
#[derive(Debug, Default)]
pub struct Completion {
    places: Arc<Places>,
    unanswered: usize,
}

/// The receiving side of one answer, held by the gateway. It yields the answer once.
#[derive(Debug)]
pub struct LaterAnswer {
    places: Arc<Places>,
    nth: usize,
}

#[derive(Debug, Default)]
struct Places {
    places: Mutex<SmallVec<[Place; 1]>>,
    is_extended: AtomicBool,
    /// Whether the answer may come after the request's deadline, at a time that only the answering side knows.
    is_unlimited: bool,
}

#[derive(Debug)]
enum Place {
    /// Unanswered, with the task that waits.
    Open(Option<Waker>),
    /// Answered; `None` once the answer is taken. A long answer holds its charge until then.
    Answered(Option<(CoreResult, Option<Box<Charge>>)>),
}

impl Places {
    fn lock(&self) -> MutexGuard<'_, SmallVec<[Place; 1]>> {
        // Each change is one assignment, so a panic leaves nothing half done.
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    fn answer(&mut self, outcome: impl FnOnce() -> (CoreResult, Option<Box<Charge>>)) -> Option<Waker> {
        let Self::Open(waker) = self else { return None };
        let waker = waker.take();
        *self = Self::Answered(Some(outcome()));
        waker
    }
}

impl Completion {
    /// A completion with memory for `count` requests.
    #[must_use]
    pub fn with_capacity(count: usize) -> Self {
        let places = Places { places: Mutex::new(SmallVec::with_capacity(count)), ..Places::default() };
        Self { places: Arc::new(places), unanswered: 0 }
    }

    /// A completion for one request, and its answer.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn of_one() -> (Self, Answer) {
        Self::of_one_with(false)
    }

    /// Like [`Self::of_one`], for an answer that the gateway awaits however long it takes.
    pub(crate) fn without_time_limit() -> (Self, Answer) {
        Self::of_one_with(true)
    }

    #[inline]
    fn of_one_with(is_unlimited: bool) -> (Self, Answer) {
        let places = Arc::new(Places {
            places: Mutex::new(SmallVec::from_buf([Place::Open(None)])),
            is_extended: AtomicBool::new(false),
            is_unlimited,
        });
        (Self { places: Arc::clone(&places), unanswered: 1 }, Answer::Later(LaterAnswer { places, nth: 0 }))
    }

    /// Adds a request. They are numbered from 0.
    #[must_use]
    pub fn add(&mut self) -> Answer {
        self.unanswered += 1;
        let mut places = self.places.lock();
        places.push(Place::Open(None));
        Answer::Later(LaterAnswer { places: Arc::clone(&self.places), nth: places.len() - 1 })
    }

    /// Answers the `nth` request, unless it has an answer. The caller wakes the waiting task once it holds no lock.
    ///
    /// # Panics
    /// If there is no such request.
    #[must_use]
    pub fn answer(&mut self, nth: usize, outcome: Result<Response, Error>) -> Option<Waker> {
        self.answer_with(nth, outcome, None)
    }

    /// Like [`Self::answer`], and keeps `charge` until the gateway takes the answer.
    ///
    /// # Panics
    /// If there is no such request.
    #[must_use]
    #[inline]
    pub fn answer_with(
        &mut self,
        nth: usize,
        outcome: Result<Response, Error>,
        charge: Option<Charge>,
    ) -> Option<Waker> {
        self.places.lock()[nth].answer(|| {
            self.unanswered -= 1;
            (outcome, charge.map(Box::new))
        })
    }

    /// Notes that the core needs [more time](jumpgate_requests::lane::EXTENSION) for one of the requests.
    pub fn extend(&self) {
        self.places.is_extended.store(true, Ordering::Relaxed);
    }

    /// Whether every request has its answer.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.unanswered == 0
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if self.is_complete() {
            return;
        }
        let wakers: Vec<Waker> =
            self.places.lock().iter_mut().filter_map(|place| place.answer(|| (Err(stopped()), None))).collect();
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// The error for a request that was pending when the core stopped: its outcome is unknown.
#[must_use]
pub fn stopped() -> Error {
    Error::OutcomeUnknown("this node is shutting down".to_owned())
}

impl LaterAnswer {
    /// Whether the core needs more time for this request, or for one that was submitted with it.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.places.is_extended.load(Ordering::Relaxed)
    }

    /// Whether the gateway must wait for the answer however long it takes.
    pub(crate) fn is_unlimited(&self) -> bool {
        self.places.is_unlimited
    }

    /// Waits for the answer, and also takes the charge for its memory.
    pub(crate) async fn with_charge(&mut self) -> (CoreResult, Option<Charge>) {
        let (result, charge) = poll_fn(|context| self.poll_outcome(context)).await;
        (result, charge.map(|charge| *charge))
    }

    #[inline(always)]
    fn poll_outcome(&self, context: &Context<'_>) -> Poll<(CoreResult, Option<Box<Charge>>)> {
        match &mut self.places.lock()[self.nth] {
            Place::Open(waker) => {
                *waker = Some(context.waker().clone());
                Poll::Pending
            }
            Place::Answered(outcome) => Poll::Ready(outcome.take().expect("an answer is awaited after it was taken")),
        }
    }

    /// The answer, if it has come.
    pub fn try_take(&mut self) -> Option<Result<Response, Error>> {
        match &mut self.places.lock()[self.nth] {
            Place::Open(_) => None,
            Place::Answered(outcome) => outcome.take().map(|(outcome, _charge)| outcome),
        }
    }
}

impl Future for LaterAnswer {
    type Output = Result<Response, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_outcome(context).map(|(result, _charge)| result)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn poll(answer: &mut Answer, task: &Arc<Task>) -> Poll<CoreResult> {
        let Answer::Later(later) = answer else { panic!("{answer:?} has come already") };
        Pin::new(later).poll(&mut Context::from_waker(&Waker::from(Arc::clone(task))))
    }

    #[test]
    fn each_request_gets_its_own_answer_without_waiting_for_the_others() {
        let (mut completion, tasks) = (Completion::default(), <[Arc<Task>; 2]>::default());
        let (mut first, mut second, third) = (completion.add(), completion.add(), completion.add());
        let woken = || tasks.each_ref().map(|task| task.0.load(Ordering::Relaxed));
        assert_eq!((poll(&mut first, &tasks[0]), poll(&mut second, &tasks[1])), (Poll::Pending, Poll::Pending));
        completion.answer(1, Ok(Response::NotFound)).expect("a task waits").wake();
        assert_eq!((woken(), poll(&mut second, &tasks[1])), ([0, 1], Poll::Ready(Ok(Response::NotFound))));
        assert!(completion.answer(2, Ok(Response::NotFoundDegraded)).is_none());
        assert!(completion.answer(2, Ok(Response::NotFound)).is_none() && !completion.is_complete(), "it counts once");

        drop(completion);
        assert_eq!(woken(), [1, 1]);
        assert!(matches!(poll(&mut first, &tasks[0]), Poll::Ready(Err(Error::OutcomeUnknown(_)))));
        assert!(matches!(third.or_now(), Answer::Now(Ok(Response::NotFoundDegraded))), "a given answer stays");
    }
}
