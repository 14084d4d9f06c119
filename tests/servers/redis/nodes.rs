//! What the tests talk to: real nodes in this process, or a mock for what a node can't be made to show.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate::config::Config;
use jumpgate_gateway::service::Core;
use jumpgate_gateway::{Gateway, GatewayOptions};
use jumpgate_testing::cluster::{Builder, InProcess};
use jumpgate_testing::mock_core::MockCore;
use jumpgate_testing::resp::Resp;
use jumpgate_testing::wait::PATIENCE;
use jumpgate_types::api::{Error, Operation, Request, Response};
use jumpgate_types::base::Level;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A cluster that ends when this value is dropped.
pub(super) struct Served {
    /// The port that [`Self::connect`] uses.
    pub redis: SocketAddr,
    nodes: InProcess,
}

impl Served {
    /// One node at the newest level.
    pub(super) async fn new() -> Self {
        Self::cluster(1, Level::NEWEST, |_| {}).await
    }

    /// One node at the newest level, behind a gateway with options that no setting reaches.
    pub(super) async fn start(options: GatewayOptions) -> Self {
        let mut served = Self::new().await;
        served.serve_with(0, options).await;
        served
    }

    /// Lets [`Self::connect`] use a further gateway of `node`, with these options.
    pub(super) async fn serve_with(&mut self, node: usize, options: GatewayOptions) {
        let options = GatewayOptions { redis_own_slots_only: self.config.gateway.own_slots_only, ..options };
        self.redis = Listening::start(self.core(node), options).await.redis;
    }

    /// A cluster whose nodes all serve. `change` may alter its settings.
    pub(super) async fn cluster(nodes: usize, level: Level, change: impl FnOnce(&mut Config)) -> Self {
        let mut served = Self::unstarted(nodes, level, change);
        served.start_all();
        served.until_ready().await;
        served
    }

    /// A cluster of which only the sockets exist.
    pub(super) fn unstarted(nodes: usize, level: Level, change: impl FnOnce(&mut Config)) -> Self {
        let builder = Builder::new("redis", nodes).partitions(16).level(level).workers(2);
        let mut nodes = builder.with_redis().with_redis_standalone().bind();
        change(&mut nodes.config);
        Self { redis: loopback(nodes.redis_port(0)), nodes }
    }

    /// Waits until all running nodes serve and have their copies.
    pub(super) async fn until_ready(&self) {
        let are_filled = || self.cores().all(|core| core.is_filled());
        until(async || are_filled() && self.cores().any(|core| core.health().leader)).await;
        assert!(self.cores().all(|core| core.level() == self.level));
    }

    pub(super) async fn connect(&self) -> Resp {
        Resp::connect(self.redis).await
    }

    pub(super) async fn connect_to(&self, node: usize) -> Resp {
        Resp::connect(loopback(self.redis_port(node))).await
    }

    /// The address at which `node` is one Redis server.
    pub(super) fn standalone_address(&self, node: usize) -> SocketAddr {
        loopback(self.redis_standalone_port(node))
    }

    pub(super) async fn connect_standalone(&self, node: usize) -> Resp {
        Resp::connect(self.standalone_address(node)).await
    }

    /// The answer of the store itself.
    pub(super) async fn ask(&self, operation: Operation) -> Result<Response, Error> {
        self.core(0).submit(Request::new(operation, PATIENCE.as_millis() as u32)).wait().await
    }
}

impl Deref for Served {
    type Target = InProcess;

    fn deref(&self) -> &InProcess {
        &self.nodes
    }
}

impl DerefMut for Served {
    fn deref_mut(&mut self) -> &mut InProcess {
        &mut self.nodes
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Runs `test` against three nodes at each level from `first` on, side by side. A failure names the level as its thread.
pub(super) fn at_levels_from(first: Level, test: impl AsyncFn(Served) + Sync) {
    std::thread::scope(|scope| {
        for level in std::iter::once(first).chain(first.until(Level::NEWEST)) {
            let test = &test;
            let run = move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async { test(Served::cluster(3, level, |_| {}).await).await });
            };
            std::thread::Builder::new().name(format!("level {level}")).spawn_scoped(scope, run).expect("a thread");
        }
    });
}

/// Runs `test` against three nodes at each level.
pub(super) fn at_each_level(test: impl AsyncFn(Served) + Sync) {
    at_levels_from(Level::FIRST, test);
}

/// Waits until `has_happened`.
pub(super) async fn until(mut has_happened: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !has_happened().await {
        assert!(begun.elapsed() < PATIENCE, "it did not happen in {PATIENCE:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A gateway with both protocols on the test's runtime.
pub(super) struct Listening<C: ?Sized> {
    pub core: Arc<C>,
    pub http: SocketAddr,
    pub redis: SocketAddr,
    pub shutdown: CancellationToken,
    pub task: JoinHandle<()>,
}

impl Listening<dyn Core> {
    pub(super) async fn start(core: Arc<dyn Core>, options: GatewayOptions) -> Self {
        let bind = || async { TcpListener::bind("127.0.0.1:0").await.expect("a free port") };
        let (http, redis) = (bind().await, bind().await);
        let address = |listener: &TcpListener| listener.local_addr().expect("it is bound");
        let (http_address, redis_address) = (address(&http), address(&redis));
        let shutdown = CancellationToken::new();
        let serving = Gateway::serve_with_redis(http, Some(redis), Arc::clone(&core), options, shutdown.clone());
        Self { core, http: http_address, redis: redis_address, shutdown, task: tokio::spawn(serving) }
    }
}

/// A gateway before a mock, which fails or hangs when the test says so, and records what it is asked.
pub(super) type Mocked = Listening<MockCore>;

impl Mocked {
    pub(super) async fn new() -> Self {
        let core = MockCore::new();
        let Listening { http, redis, shutdown, task, .. } =
            Listening::start(core.clone(), GatewayOptions::default()).await;
        Self { core, http, redis, shutdown, task }
    }

    pub(super) async fn connect(&self) -> Resp {
        Resp::connect(self.redis).await
    }
}
