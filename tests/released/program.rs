//! The paths of the modules with sockets, threads and clocks.

#[cfg(feature = "mimalloc")]
mod adapters_allocator {
    use jumpgate::adapters::allocator::Allocator;

    members! {
        Allocator: delay_purges open_cache close_cache;
    }
}

mod cli {
    use jumpgate::api::Key;
    use jumpgate::cli::{
        AcceptLoss, Add, Append, Arguments, Bench, Cert, ClientCommand, Command, Completions, Delete, Dev, Drill,
        Export, Failure, Get, Health, Import, Init, List, Locate, Node, NodeCommand, Operating, Plan, Put, Secret,
        Serve, Status, Target, Token, Touch, Transfer, UnsafeRecover, Upgrade, Watch,
    };

    variants! {
        NodeCommand: Add Remove Drain;
        Failure: Failed Usage NotFound Undecided StdoutClosed;
        Command: Serve Dev Secret Token Cert Completions Client;
        ClientCommand: Get Put Delete Touch Add Append List Locate Watch Status Plan Node Transfer Init UnsafeRecover
            AcceptLoss Upgrade Import Export Health Bench Drill;
    }

    members! {
        Cert: run;
        Completions: run;
        Dev: run;
        Failure: report;
        Secret: run;
        Serve: run;
        Token: run;
        ClientCommand: run;
    }

    const _: fn(Get, Put, Touch) -> [Key; 3] = |get, put, touch| [get.key, put.key, touch.key];
    const _: fn(Add, Append) -> [Key; 2] = |add, append| [add.key, append.key];
    const _: fn(Delete) -> Option<Key> = |delete| delete.key;
}

mod config {
    use jumpgate::config::{
        Address, CertificateFiles, ClusterConfig, Config, ConfigError, GatewayConfig, GatewayFiles, LimitsConfig,
        NodeConfig, Place, Ports, Replicas, SecurityConfig, StreamConfig, TimingConfig, Transport, Warning,
    };

    variants! {
        Place: Line File Variable Argument;
        Replicas: Auto Number;
        Transport: Tcp Quic;
    }

    members! {
        Address: is_loopback;
        Config: loopback node replicas certificate_files kept_file gateway_files ftp_address speaks_http
            certificate_names to_toml;
        Replicas: of;
        TimingConfig: timing is_fixed;
        NodeConfig: redis_address is_loopback;
    }
}

mod gateway {
    #[cfg(feature = "ftp")]
    use jumpgate::gateway::{Ftp, FtpOptions};
    use jumpgate::gateway::{
        Gateway, GatewayOptions, Guard, PeerGateway, RedisAddress, Refused, Tls, TlsError, TlsFile, TlsIdentity,
        TlsPems,
    };

    variants! {
        Refused: Token Throttled;
        TlsFile: Certificate Key Authority;
    }

    members! {
        Refused: REASONS index;
        Gateway: serve serve_with_redis;
        Tls: new identity replace;
        TlsIdentity: parse is_of expires_within;
        Guard: new access replace judge revoked refused;
    }

    #[cfg(feature = "ftp")]
    members! {
        Ftp: serve;
        FtpOptions: IDLE_TIMEOUT PAUSE_MAX;
    }
}

mod server {
    use jumpgate::server::{
        LogFormat, Server, ServerError, Sockets, add_ftp, add_redis, check_certificates, check_gateway, dev, serve,
    };

    variants! {
        LogFormat: Text Json;
        ServerError: Refused Broken Unwritten Bind System;
    }

    members! {
        LogFormat: WORDS printed;
        Sockets: bind bind_loopback with_ftp with_redis redis_port ftp_port ports;
        ServerError: is_usage;
        Server: start core counters leave broken stop;
    }
}

mod net_listen {
    use jumpgate::net::listen::{BindError, elsewhere, tcp, udp};
}

mod net_quic {
    use jumpgate::net::quic::{
        Door, Identities, Identity, IdentityError, IdentityFile, Pems, run_listener, run_writer,
    };

    variants! {
        IdentityFile: Certificate Key Authority;
    }

    members! {
        Identity: parse is_of expires_within;
    }
}

mod net_stream {
    use jumpgate::net::stream::{Chunk, FrameSink, Link, LinkEvent, LinkOptions, ListenerOptions, Outbox, PushError};

    variants! {
        PushError: Full Codec;
        LinkEvent: Connected Disconnected;
    }

    members! {
        Outbox: new release bytes hint_reachable;
    }

    fn frame_sink<T: FrameSink>() {
        let _ = (T::handle_frame, T::handle_rejected);
    }
}

mod net_tcp {
    use jumpgate::net::tcp::{Door, Secrets, run_listener, run_writer};
}

mod net_udp {
    use jumpgate::net::udp::{PulseSocket, RECEIVE_BYTES};

    members! {
        PulseSocket: bind new local_addr recv try_recv send_to;
    }
}

mod net {
    use jumpgate::net::{Addresses, Counter, Counters};

    members! {
        Addresses: new at resolve;
        Counter: add value;
        Counters: rows descriptions add_rejection rejections;
    }
}

mod runtime {
    use jumpgate::runtime::{
        Clock, ControlCounts, ControlInput, Engine, EventSink, PulseThread, PulseTransport, StreamTransport,
    };

    variants! {
        ControlInput: Message Proposals Keyring Status Counts Admin PrepareStop End Stop;
    }

    members! {
        Clock: start now;
        Engine: new now counts dropped in_sync_changes memory_bytes_max load drive_progress drive_shard handle_frame
            give_kept drop_given end take_kept kept_bytes is_settled has_enough_copies;
        PulseThread: inbox ended stop;
    }

    fn pulse_transport<T: PulseTransport>() {
        let _ = (T::recv, T::try_recv, T::send);
    }

    fn stream_transport<T: StreamTransport>() {
        let _ = (T::send, T::peer_changed, T::peer_reachable);
    }
}

mod service {
    use jumpgate::service::{
        Answer, BoxFuture, Completion, Core, FeedEnd, FeedItem, FeedSender, FeedSubscription, Health, LaterAnswer,
        Leadership, stopped,
    };

    variants! {
        Answer: Now Later;
        FeedEnd: TooSlow Interrupted Closed;
    }

    members! {
        Answer: or_now wait;
        Completion: with_capacity add answer is_complete;
        LaterAnswer: try_take;
        FeedSender: new send interrupt;
        FeedSubscription: cursor next;
    }

    fn core<T: Core>() {
        let _ = (
            T::submit,
            T::submit_batch,
            T::read_at_once,
            T::answer_overdue,
            T::status,
            T::partition_map,
            T::locate,
            T::key_hash,
            T::slot_map,
            T::admin,
            T::prepare_stop,
            T::last_copies,
            T::health,
            T::is_filled,
            T::serves_reads,
            T::level,
            T::leadership,
            T::subscribe,
            T::feed_since,
        );
    }
}

mod telemetry_metrics {
    use jumpgate::telemetry::metrics::{Family, Kind, Labels, MetricsSource, Number, Rejections, exposition};

    variants! {
        Kind: Counter Gauge Histogram;
        Number: Whole Real;
    }

    members! {
        Rejections: add counts;
        Family: gauge histogram with_buckets;
        MetricsSource: text;
    }
}

mod telemetry_traffic {
    use jumpgate::telemetry::traffic::{
        CutOff, Gauge, LATENCY_BOUNDS_US, Latencies, LogBudget, Route, Traffic, Verb, next_request_id,
    };

    variants! {
        Route: Kv List Batch Feed Files Admin Cluster Health Metrics Dashboard Redis RedisOther Other;
        Verb: Get Head Put Post Patch Delete Other;
        CutOff: TooSlow Interrupted ShuttingDown CatchUp Revoked;
    }

    members! {
        Route: ALL label of is_data is_redis;
        Verb: ALL label of is_write;
        CutOff: ALL label;
        Latencies: count;
        Traffic: on_request on_answer on_answers on_cut_off cut_off in_flight requests failed latencies data_latencies;
        Gauge: add remove value;
        LogBudget: allow;
    }
}

mod telemetry {
    use jumpgate::telemetry::{Flush, Lines, LogFormat, lines_dropped, start_logging};

    members! {
        Lines: to_stdout print;
    }
}
