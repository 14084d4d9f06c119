//! The paths, fields and signatures of `client`.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use jumpgate::api::batch::{BatchOpJson, BatchResultJson};
use jumpgate::api::json::{DeletedJson, EventJson, ItemJson, PageJson, ProblemJson};
use jumpgate::api::{
    AdminReport, AdminRequest, Change, ClusterStatus, Consistency, ContentType, Decimal, Key, Location, Outcome,
    Precondition, PutMode, Value,
};
use jumpgate::base::Version;
use jumpgate::cli::Failure;
use jumpgate::client::{
    BatchOptions, ChangeOptions, Changed, Client, ClientError, Credentials, Feed, Pages, PutOptions, TIMEOUT, Written,
};

const _: Duration = TIMEOUT;

structs! {
    BatchOptions { timeout: Option<Duration> };
    ChangeOptions { precondition: Precondition, with_value: bool, timeout: Option<Duration>,
        idempotency_key: Option<String> };
    Changed { version: Option<Version>, created: bool, copies: u8, number: Option<Decimal>, value: Option<Value> };
    Credentials { token: Option<String>, authority: Option<Vec<u8>> };
    PutOptions { content_type: Option<ContentType>, ttl: Option<Duration>, mode: PutMode, precondition: Precondition,
        timeout: Option<Duration>, idempotency_key: Option<String> };
    Written { version: Version, created: bool, copies: u8 };
}

enums! {
    ClientError { BadUrl { url: String, reason: String }, BadIdempotencyKey, BadToken, BadAuthority { reason: String },
        Unreachable { urls: String, reason: String }, NoAnswer { url: String, reason: String },
        OutcomeUnknown { url: String, reason: String }, NotFound { key: String },
        Refused { url: String, problem: Box<ProblemJson> }, Unexpected { url: String, reason: String },
        FeedEnded { url: String, reason: String }, TooLongForUrl { bytes: usize } }
}

functions! { ClientError:
    const fn is_not_found(this: &ClientError) -> bool;
    fn is_precondition_failed(this: &ClientError) -> bool;
    const fn is_unreachable(this: &ClientError) -> bool;
    const fn is_usage(this: &ClientError) -> bool;
    const fn outcome(this: &ClientError) -> Outcome;
}

functions! { Feed:
    fn url(this: &Feed) -> &str;
    async fn next(this: &mut Feed) -> Result<EventJson, ClientError>;
}

functions! { Client:
    async fn admin(this: &Client, request: &AdminRequest) -> Result<AdminReport, ClientError>;
    async fn batch(this: &Client, ops: &[BatchOpJson], options: &BatchOptions)
        -> Result<Vec<BatchResultJson>, ClientError>;
    async fn change(this: &Client, key: &Key, change: Change, options: &ChangeOptions) -> Result<Changed, ClientError>;
    async fn delete_prefix(this: &Client, prefix: &str, cursor: Option<&str>) -> Result<DeletedJson, ClientError>;
    fn new(urls: Vec<String>) -> Result<Client, ClientError>;
    fn with_credentials(urls: Vec<String>, credentials: &Credentials) -> Result<Client, ClientError>;
    fn with_timeout(this: Client, timeout: Duration) -> Client;
    async fn get(this: &Client, key: &Key, consistency: Consistency) -> Result<Option<Value>, ClientError>;
    async fn put(this: &Client, key: &Key, value: Bytes, options: &PutOptions) -> Result<Written, ClientError>;
    async fn delete(this: &Client, key: &Key, precondition: &Precondition) -> Result<(), ClientError>;
    async fn list(this: &Client, prefix: &str, cursor: Option<&str>, limit: u32, values: bool)
        -> Result<PageJson, ClientError>;
    fn pages(this: &Client, prefix: &str, limit: u32, values: bool) -> Pages;
    async fn status(this: &Client) -> Result<ClusterStatus, ClientError>;
    async fn locate(this: &Client, key: &Key) -> Result<Location, ClientError>;
    async fn ready(this: &Client) -> Result<(), ClientError>;
    fn last_url(this: &Client) -> String;
    fn of_last(this: &Client) -> Client;
    async fn watch(this: &Client, prefix: &str, values: bool, since: Option<&str>) -> Result<Feed, ClientError>;
}

functions! { Pages:
    const fn is_degraded(this: &Pages) -> bool;
    async fn next(this: &mut Pages) -> Result<Option<Vec<ItemJson>>, ClientError>;
}

implementations! {
    [Clone + Debug + Default + Send + Sync] ChangeOptions, Credentials, PutOptions;
    [Clone + Debug + Eq + Send + Sync] Changed;
    [Clone + Debug + Send + Sync] Client;
    [Clone + Eq + std::error::Error + Send + Sync] ClientError;
    [Copy + Debug + Default + Send + Sync] BatchOptions;
    [Copy + Debug + Eq + Send + Sync] Written;
    [Debug + Send + Sync] Feed, Pages;
    [From<ClientError>] Failure;
}
