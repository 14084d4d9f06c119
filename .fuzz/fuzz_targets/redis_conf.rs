//! Reads a redis.conf, and the options of `redis-server` before its first zero byte.

#![no_main]

use jumpgate::config::redis_conf::RedisConf;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let (options, file) = input.split_at(input.iter().position(|byte| *byte == 0).map_or(0, |nth| nth + 1));
    let options = String::from_utf8_lossy(options);
    let options = options.trim_end_matches('\0').split(' ').filter(|_| !options.is_empty());
    let arguments: Vec<String> = ["redis.conf"].into_iter().chain(options).map(str::to_owned).collect();
    if let Ok(conf) = RedisConf::of_arguments(&arguments, &|_| Ok(file.to_vec())) {
        assert!(conf.has_tcp() || conf.socket.is_some());
        assert!(conf.password.is_none_or(|password| !password.is_empty()));
    }
});
