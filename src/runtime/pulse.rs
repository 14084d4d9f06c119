//! The control core's thread.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use jumpgate_core::node::message::PeerMessage;
use jumpgate_core::node::{ControlCore, ControlOutput};
use jumpgate_types::api::{AdminReport, Error};
use jumpgate_types::base::{Instant, Term, limits};
use jumpgate_types::codec::Envelope;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::control_input::{ControlCounts, ControlInput};
use super::engine::Engine;
use super::pool_loan::Lender;
use super::sweeps;
use super::transport::PulseTransport;

/// The size of the control core's inbox. An input takes microseconds, so a full inbox means that the thread hangs.
/// Further messages are dropped; consensus sends them again.
const INBOX_MAX: usize = 4096;
/// Datagrams handled before timers and messages get a turn.
const DATAGRAMS_PER_TURN: usize = 64;
/// How often the core gets the current load and the resident size. Clients can write tens of megabytes in this time.
const LOAD_EVERY: Duration = Duration::from_millis(50);
/// How late that update may be, so that it rarely needs a wake-up of its own.
const LOAD_LATE_BY: Duration = Duration::from_millis(25);

/// The running thread.
#[derive(Debug)]
pub struct PulseThread {
    inbox: mpsc::Sender<ControlInput>,
    thread: Option<JoinHandle<()>>,
    ended: CancellationToken,
}

impl PulseThread {
    /// The inbox of a thread that will be started.
    #[must_use]
    pub fn inbox() -> (mpsc::Sender<ControlInput>, mpsc::Receiver<ControlInput>) {
        mpsc::channel(INBOX_MAX)
    }

    /// Starts the thread. `link` creates the network link inside the thread's runtime.
    ///
    /// # Errors
    /// If the thread, its runtime or the link can't be created.
    pub fn start<L: PulseTransport>(
        core: ControlCore,
        engine: Arc<Engine>,
        inbox: (mpsc::Sender<ControlInput>, mpsc::Receiver<ControlInput>),
        link: impl FnOnce() -> io::Result<L> + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, receiver) = inbox;
        let (ready, is_ready) = std::sync::mpsc::channel();
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("pulse".to_owned()).spawn(move || {
            let _guard = guard;
            runtime.block_on(async move {
                match link() {
                    Ok(link) => {
                        let _ = ready.send(Ok(()));
                        Pulse::new(core, engine, link, receiver).drive().await;
                    }
                    Err(error) => {
                        let _ = ready.send(Err(error));
                    }
                }
            });
        })?;
        is_ready.recv().unwrap_or_else(|_| Err(io::Error::other("the pulse thread ended at once")))?;
        Ok(Self { inbox: sender, thread: Some(thread), ended })
    }

    /// Waits until the thread has ended. If nobody stopped the thread, then its [`super::Host`] has failed, or the core
    /// or a shard was in an invalid state. The thread checks these states several times a second.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Stops the thread and waits for it.
    pub async fn stop(mut self) {
        let _ = self.inbox.send(ControlInput::Stop).await;
        if let Some(thread) = self.thread.take() {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

/// The thread's state.
struct Pulse<L> {
    core: ControlCore,
    engine: Arc<Engine>,
    link: L,
    inbox: mpsc::Receiver<ControlInput>,
    /// Operators' requests that wait for a report, by ticket.
    admins: HashMap<u64, oneshot::Sender<Result<AdminReport, Error>>>,
    next_ticket: u64,
    /// The number of elections as a candidate, and the term of the last one.
    elections: (u64, Term),
    /// Whether the host has failed to carry out an order. No later output of the core may be passed on.
    is_halted: bool,
}

impl<L: PulseTransport> Pulse<L> {
    fn new(core: ControlCore, engine: Arc<Engine>, link: L, inbox: mpsc::Receiver<ControlInput>) -> Self {
        let elections = (0, Term::ZERO);
        Self { core, engine, link, inbox, admins: HashMap::new(), next_ticket: 0, elections, is_halted: false }
    }

    async fn drive(mut self) {
        let mut buffer = [0; limits::DATAGRAM_BYTES_MAX + 1];
        let (mut load_at, mut was_founded, mut lender) = (Instant::ZERO, false, Lender::default());
        self.carry();
        while !self.is_halted {
            let now = self.engine.now();
            if let Some(at) = self.engine.progress_at() {
                self.core.handle_progress(now, at);
            }
            // The journal should hear of a founding at once.
            let is_founded = self.core.view().settings.is_some();
            if now >= load_at || is_founded != was_founded {
                (load_at, was_founded) = (now + LOAD_EVERY, is_founded);
                let settings = self.engine.memory_settings_of_cores();
                if settings != self.core.options().memory_settings() {
                    self.core.handle_memory_settings(&settings);
                }
                let load = self.engine.load();
                self.core.handle_load(now, load);
                if let Some(resident) = self.engine.resident() {
                    self.engine.handle_resident(resident, load.memory_bytes);
                    self.core
                        .handle_resident(now, resident.with_unread_replies(self.engine.pool().has_too_much_unread()));
                    if let Some(spare) = self.core.spare_memory()
                        && lender.lend(now, self.engine.pool(), spare, self.core.is_near_real_limit())
                    {
                        sweeps::hurry();
                    }
                }
                self.engine.handle_kept_status(self.core.kept_status(now));
                self.engine.handle_rivals(self.core.rivals());
                self.carry();
                if !self.is_halted {
                    self.engine.report_disk(&mut self.core);
                    self.engine.brief_journal(&mut self.core, now);
                    self.engine.publish_journal_status(&self.core, now);
                }
            }
            let due = self.core.poll_timeout().min(load_at + LOAD_LATE_BY);
            tokio::select! {
                biased;
                received = self.link.recv(&mut buffer) => match received {
                    Ok(length) => self.on_datagrams(length, &mut buffer),
                    Err(error) => {
                        warn!("can't receive datagrams: {error}");
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                },
                input = self.inbox.recv() => match input {
                    None | Some(ControlInput::Stop) => return,
                    Some(input) => self.on_input(input),
                },
                () = tokio::time::sleep(due.since(now)) => {}
            }
            // Datagrams may arrive without a pause, so timers run here too.
            let now = self.engine.now();
            if self.core.poll_timeout() <= now {
                self.core.handle_timeout(now);
            }
            while let Ok(input) = self.inbox.try_recv() {
                if matches!(input, ControlInput::Stop) {
                    return;
                }
                self.on_input(input);
            }
            self.carry();
            while self.drive_sync_rounds() {}
        }
    }

    /// Serves the clients that wait for the disks, without the delay of a timer. Returns whether they have got news, and
    /// the next round may be due.
    fn drive_sync_rounds(&mut self) -> bool {
        if !self.core.has_sync_round()
            && let Some(since) = self.engine.sync_waits().take_wanted()
        {
            self.core.handle_sync_waiter(self.engine.now(), since);
            self.carry();
        }
        if !self.core.has_sync_work() {
            return false;
        }
        let now = self.engine.now();
        if self.core.poll_timeout() <= now {
            self.core.handle_timeout(now);
            self.carry();
        }
        if self.is_halted {
            return false;
        }
        if self.core.take_news_for_journal() {
            self.engine.brief_journal(&mut self.core, now);
        }
        let has_news = self.core.take_news_for_clients();
        if has_news {
            self.engine.sync_waits().publish(now, self.core.confirmations(now));
        }
        has_news
    }

    fn on_datagrams(&mut self, length: usize, buffer: &mut [u8]) {
        self.core.handle_datagram(self.engine.now(), &buffer[..length]);
        for _ in 1..DATAGRAMS_PER_TURN {
            let Some(length) = self.link.try_recv(buffer) else { return };
            self.core.handle_datagram(self.engine.now(), &buffer[..length]);
        }
    }

    fn on_input(&mut self, input: ControlInput) {
        let now = self.engine.now();
        match input {
            ControlInput::Message(message) => self.core.handle_message(now, &message.0, message.1),
            ControlInput::Proposals(changes) => self.core.handle_proposals(now, changes),
            ControlInput::Keyring(keyring) => self.core.handle_keyring(keyring),
            ControlInput::Status(reply) => {
                // An older status of the journals could fail to await a copy that this status counts as full.
                if !self.is_halted {
                    self.engine.publish_journal_status(&self.core, now);
                }
                let _ = reply.send(self.core.status(now));
            }
            ControlInput::Counts(reply) => {
                let (pulse, stream) = (self.core.rejected().clone(), self.core.rejected_messages().clone());
                let _ = reply.send(ControlCounts { elections: self.elections.0, pulse, stream });
            }
            ControlInput::Admin(request, reply) => {
                let ticket = self.ticket(reply);
                self.core.handle_admin(now, ticket, &request);
            }
            ControlInput::PrepareStop(reply) => {
                let ticket = self.ticket(reply);
                self.core.handle_stop(now, ticket);
            }
            ControlInput::End(reply) => {
                let offer = self.core.handle_end(now);
                // The shards must learn that the node ends before their data is read for the files.
                self.carry();
                let _ = reply.send(offer);
            }
            ControlInput::Signal => self.core.handle_signal(now),
            ControlInput::ClientlessSignal => self.core.handle_clientless_signal(now),
            ControlInput::LateClient => self.core.handle_late_client(now),
            ControlInput::Folder(folder) => self.core.handle_folder(now, *folder),
            ControlInput::Files(files) => self.core.handle_files(now, *files),
            ControlInput::SetAside(set_aside) => self.core.handle_set_aside(set_aside),
            ControlInput::Layout(layout) => {
                self.core.handle_layout(layout);
                // The next status must already judge by this layout.
                self.core.handle_timeout(now);
            }
            ControlInput::LayoutStatus(reply) => {
                let _ = reply.send(self.core.layout_status(now));
            }
            ControlInput::Checkpoint => {
                self.engine.report_disk(&mut self.core);
                self.core.handle_timeout(now);
            }
            ControlInput::Stop | ControlInput::SyncWanted => {}
        }
    }

    /// A number for an operation whose report goes to `reply`.
    fn ticket(&mut self, reply: oneshot::Sender<Result<AdminReport, Error>>) -> u64 {
        // Removes waiters that have given up.
        self.admins.retain(|_, waiter| !waiter.is_closed());
        self.next_ticket += 1;
        self.admins.insert(self.next_ticket, reply);
        self.next_ticket
    }

    /// Passes on the core's outputs.
    fn carry(&mut self) {
        while let Some(action) = self.core.poll_action().filter(|_| !self.is_halted) {
            self.is_halted = !self.engine.handle_action(action);
        }
        if self.is_halted {
            return;
        }
        while let Some(output) = self.core.poll_output() {
            match output {
                ControlOutput::Datagram { to, bytes } => self.link.send(to, &bytes),
                ControlOutput::Stream { to, message } => {
                    let view = self.core.view();
                    let (cluster, generation) = (view.cluster, view.generation);
                    let envelope = Envelope { cluster, generation, from: self.core.me(), to };
                    self.engine.send(&envelope, &PeerMessage::Control(Box::new(message)));
                }
                ControlOutput::View(view) => self.engine.handle_view(view),
                ControlOutput::Lease(until) => self.engine.handle_lease(until),
                ControlOutput::Reachable(slot) => self.engine.handle_reachable(slot),
                ControlOutput::Event(event) => self.engine.handle_event(&event),
                ControlOutput::Admin { ticket, result } => {
                    if let Some(waiter) = self.admins.remove(&ticket) {
                        let _ = waiter.send(result);
                    }
                }
            }
        }
        // The core may be elected within one input. So a candidacy is recognized by its term.
        if let Some(term) = self.core.candidacy().filter(|term| *term != self.elections.1) {
            self.elections = (self.elections.0 + 1, term);
        }
        let now = self.engine.now();
        self.engine.handle_pulse(now, self.core.has_quorum(now));
    }
}
