<?php
// Laravel's cache, locks and sessions with the Redis settings of a new application: php laravel.php PORT

foreach (['Cache', 'Config', 'Container', 'Events', 'Redis', 'Session'] as $component) {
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
echo "Laravel: the cache is flushed, and sessions and locks stay\n";
