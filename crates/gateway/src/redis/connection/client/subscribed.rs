//! A connection that subscribes. Messages are written between answers, never inside one.

use std::io;
use std::sync::Arc;
use std::task::Context;

use jumpgate_commands::level::needs_upgrade;
use jumpgate_commands::pubsub::SubscriptionChange;
use jumpgate_types::base::{Blob, Feature};
use jumpgate_types::redis::{Failure, Reply};
use tokio::time::Instant;

use super::{Client, Goal};
use crate::redis::execution::not_tried;
use crate::redis::pubsub::Subscriber;

impl Client {
    /// Writes waiting messages while little waits to be sent, if `is_between_answers`. Returns whether it has stopped for that.
    ///
    /// # Errors
    /// If the client must be disconnected.
    pub(super) fn poll_messages(&mut self, context: &Context<'_>, is_between_answers: bool) -> io::Result<bool> {
        let Some(subscriber) = &self.subscriber else { return Ok(false) };
        subscriber.watch(context.waker()).map_err(io::Error::other)?;
        if is_between_answers { self.write_messages() } else { Ok(false) }
    }

    /// Waits for all messages that have reached this node. It writes them meanwhile, or its mailbox might overflow.
    async fn catch_up(&mut self) -> io::Result<()> {
        let Some(subscriber) = &self.subscriber else { return Ok(()) };
        let (caught_up, begun) = (Box::pin(subscriber.catch_up()), Instant::now());
        tokio::select! {
            biased;
            () = caught_up => {}
            ended = self.wait(Goal::Never) => return ended.map(drop),
        }
        self.waited += begun.elapsed();
        Ok(())
    }

    /// Writes all waiting messages as fast as the client reads. The others stay shared with other subscribers meanwhile.
    async fn write_all_messages(&mut self) -> io::Result<()> {
        while self.write_messages()? {
            // Room for more answers isn't enough: it is there at once, and this would go round without waiting.
            let begun = Instant::now();
            self.wait(Goal::Sent).await?;
            self.waited += begun.elapsed();
        }
        Ok(())
    }

    /// Writes waiting messages until the output is full. Returns whether it is.
    fn write_messages(&mut self) -> io::Result<bool> {
        let Some(subscriber) = &self.subscriber else { return Ok(false) };
        while !self.outgoing.is_due() {
            // After a cut, nothing may look as if all messages had come.
            let Some(letter) = subscriber.take() else {
                return subscriber.check().map(|()| false).map_err(io::Error::other);
            };
            if self.session.may_receive(letter.guarded_name()).map_err(|it| io::Error::other(it.to_string()))?
                && letter.is_for(self.session.reach(), self.session.space)
            {
                self.outgoing.output.write(self.session.protocol, &letter.to_reply());
            }
        }
        Ok(true)
    }

    /// `SUBSCRIBE` and its like, outside of a transaction. Messages for ended subscriptions come before their confirmations.
    pub(super) async fn change_subscriptions(&mut self, change: SubscriptionChange) -> io::Result<Reply> {
        let subscribes = change.subscribes;
        if !subscribes {
            self.catch_up().await?;
        }
        let confirmations = self.confirmations(change).await;
        if !subscribes {
            self.write_all_messages().await?;
        }
        Ok(self.confirm(confirmations))
    }

    /// The same inside of a transaction's answer.
    pub(super) async fn change_subscriptions_in_exec(&mut self, change: SubscriptionChange) -> Reply {
        if let Some(caught_up) = self.subscriber.as_ref().filter(|_| !change.subscribes).map(|it| it.catch_up()) {
            Box::pin(caught_up).await;
        }
        let confirmations = self.confirmations(change).await;
        self.confirm(confirmations)
    }

    /// `PING` in RESP2's subscribed mode. It follows all messages that have reached this node.
    pub(super) async fn subscribed_ping(&mut self, text: Option<Blob>) -> io::Result<Reply> {
        self.catch_up().await?;
        self.write_all_messages().await?;
        Ok(Reply::List(vec![Reply::fixed("pong"), Reply::Text(text.unwrap_or_default())]))
    }

    async fn confirmations(&mut self, change: SubscriptionChange) -> Result<Vec<Reply>, Failure> {
        if change.subscribes {
            if self.executor.gave_up && self.executor.patience.is_set() {
                return Err(not_tried());
            }
            self.executor.require_cluster(&self.shared).await?;
            if !self.shared.core.level().has(Feature::PubSub) {
                return Err(needs_upgrade("subscribing works"));
            }
        }
        let subscriber = self.subscriber.get_or_insert_with(|| {
            let (shared, executor) = (Arc::clone(&self.shared), &self.executor);
            Box::new(Subscriber::new(shared, Arc::clone(executor.hub()), executor.port, self.session.space))
        });
        Box::pin(subscriber.change(
            change,
            self.session.reach().channel_scope(self.session.space),
            self.executor.patience.time(),
        ))
        .await
    }

    /// Writes all confirmations but the last, which is the command's answer.
    fn confirm(&mut self, confirmations: Result<Vec<Reply>, Failure>) -> Reply {
        self.session.subscriptions = self.subscriber.as_ref().map(|it| it.counts()).unwrap_or_default();
        if self.session.subscriptions == [0; 3] {
            self.subscriber = None;
        }
        let last = confirmations.map(|mut confirmations| {
            let last = confirmations.pop().unwrap_or(Reply::Null);
            confirmations.iter().for_each(|confirmation| self.write_item(confirmation));
            last
        });
        last.into()
    }
}
