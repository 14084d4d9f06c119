//! The settings that a script can change outside of Lua's values. Each run begins with the defaults.

use jumpgate_commands::functions::Function;
use jumpgate_types::redis::Protocol;

/// The settings of a run.
#[derive(Debug, Default)]
pub(crate) struct Run {
    /// Whether the script is restricted as in Redis 7. Otherwise it may also do what it could in jumpgate 0.2.
    pub(crate) is_strict: bool,
    /// Set by `redis.setresp`.
    pub(crate) protocol: Protocol,
    /// The state of `math.random`.
    pub(crate) random: u64,
    /// The settings of `cjson`, and of each result of `cjson.new`. Missing entries have the defaults.
    pub(crate) json: Vec<JsonSettings>,
    /// Whether the script may have changed the globals or a library.
    pub(crate) has_touched_views: bool,
    /// The source and the line of the error that has ended the script.
    pub(crate) failed_at: Option<String>,
    /// Set while a library registers its functions.
    pub(crate) loading: Option<Loading>,
}

/// What a library has registered so far.
#[derive(Debug, Default)]
pub(crate) struct Loading {
    /// The name of the function that is to be called. If this is `None`, all registered functions are collected
    /// instead.
    pub(crate) wanted: Option<Vec<u8>>,
    pub(crate) functions: Vec<Function>,
}

/// The settings of `cjson`. A switch is 0 for `off` and 1 for `on`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonSettings {
    pub(crate) sparse_convert: i32,
    pub(crate) sparse_ratio: i32,
    pub(crate) sparse_safe: i32,
    pub(crate) encode_max_depth: i32,
    pub(crate) decode_max_depth: i32,
    pub(crate) number_precision: i32,
    pub(crate) keep_buffer: i32,
    /// May also be 2 for `null`.
    pub(crate) encode_invalid_numbers: i32,
    pub(crate) decode_invalid_numbers: i32,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_convert: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: 1000,
            decode_max_depth: 1000,
            number_precision: 14,
            keep_buffer: 1,
            encode_invalid_numbers: 0,
            decode_invalid_numbers: 1,
        }
    }
}
