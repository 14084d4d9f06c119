<?php
// Laravel's cache, locks, sessions and queue with the Redis settings of a new application: php laravel.php PORT

foreach (['Bus', 'Cache', 'Config', 'Container', 'Events', 'Queue', 'Redis', 'Session'] as $component) {
    require "Illuminate/$component/autoload.php";
}

use Illuminate\Support\Facades\{Cache, Facade, Redis};

function check(string $what, $found, $expected): void
{
    if ($found !== $expected) {
        fwrite(STDERR, "Laravel: $what is " . var_export($found, true) . ', not ' . var_export($expected, true) . "\n");
        exit(1);
    }
}

$server = ['host' => '127.0.0.1', 'password' => null, 'port' => $argv[1]];
$app = new Illuminate\Container\Container;
$app['config'] = new Illuminate\Config\Repository([
    'database' => ['redis' => [
        'client' => 'phpredis',
        'options' => ['cluster' => 'redis', 'prefix' => 'laravel_database_'],
        'default' => $server + ['database' => '0'],
        'cache' => $server + ['database' => '1'],
    ]],
    'cache' => [
        'default' => 'redis',
        'prefix' => 'laravel_cache',
        'stores' => ['redis' => ['driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default']],
    ],
    'session' => ['driver' => 'redis', 'lifetime' => 120, 'encrypt' => false, 'connection' => null, 'cookie' => 'laravel_session'],
]);
(new Illuminate\Redis\RedisServiceProvider($app))->register();
(new Illuminate\Cache\CacheServiceProvider($app))->register();
Facade::setFacadeApplication($app);
// Each request has a session manager of its own.
$session = function (?string $id) use ($app) {
    $store = (new Illuminate\Session\SessionManager($app))->driver();
    $store->setId($id);
    $store->start();
    return $store;
};

$first = $session(null);
$first->put('user', 'ada');
$first->save();

Cache::put('page', ['title' => 'Home'], 600);
Cache::putMany(['one' => 'a', 'two' => 'b'], 600);
Cache::forever('setting', 'on');
check('a cached page', Cache::get('page'), ['title' => 'Home']);
check('several values', Cache::many(['one', 'two', 'three']), ['one' => 'a', 'two' => 'b', 'three' => null]);
check('adding twice', [Cache::add('hits', 0, 600), Cache::add('hits', 7, 600)], [true, false]);
check('counting', [Cache::increment('hits'), Cache::increment('hits', 5), Cache::decrement('hits')], [1, 6, 5]);

$limiter = new Illuminate\Cache\RateLimiter(Cache::store());
check('a rate limit', array_map(fn () => $limiter->attempt('login', 2, fn () => true, 600), [1, 2, 3]), [true, true, false]);

[$lock, $rival] = [Cache::lock('report', 600), Cache::lock('report', 600)];
check('a lock, and its rival', [$lock->get(), $rival->get(), $rival->release()], [true, false, false]);

check('the keys of the cache', Redis::connection('cache')->dbsize(), 7);
check('flushing', Cache::flush(), true);
check('the flushed cache', [Cache::get('page'), Cache::get('setting'), Redis::connection('cache')->dbsize()], [null, null, 0]);
check('the session after the flush', $session($first->getId())->get('user'), 'ada');
check('the lock after the flush', [$rival->get(), $lock->release(), $rival->get()], [false, true, true]);

$queue = new Illuminate\Queue\RedisQueue($app['redis'], 'default', 'default', retryAfter: 90, blockFor: 1);
$queue->setContainer($app);
$next = function () use ($queue) {
    $job = $queue->pop();
    return [$job, $job?->payload()['data'], $job?->attempts()];
};
$queue->push('Mail', 'first');
$queue->later(3600, 'Mail', 'in an hour');
$queue->later(-1, 'Mail', 'due');
check('the size of the queue', $queue->size(), 3);
[$job, $data] = $next();
check('the first job', $data, 'first');
$job->release();
foreach ([['due', 1], ['first', 2]] as $expected) {
    [$job, $data, $attempts] = $next();
    check('a job that was due or released', [$data, $attempts], $expected);
    $job->delete();
}
check('what is left', [$next()[0], $queue->size(), $queue->clear('default')], [null, 1, 1]);
echo "Laravel: the cache is flushed, sessions and locks stay, and jobs come in order\n";
