<?php
// Laravel's cache with its tags, locks and rate limiter, and its sessions.
require __DIR__ . '/common.php';
foreach (['Cache', 'Redis', 'Session'] as $part) {
    require "Illuminate/$part/autoload.php";
}

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;
use Illuminate\Session\{CacheBasedSessionHandler, Store};

// The databases are those of a new project.
function cache(string $address, string $connection = 'cache'): Repository
{
    [$host, $port] = explode(':', $address);
    $default = ['host' => $host, 'port' => $port];
    $connections = ['default' => $default, 'cache' => $default + ['database' => 1]];
    return new Repository(new RedisStore(new RedisManager(null, 'phpredis', $connections), 'shop', $connection));
}

function session(string $address, ?string $id = null): Store
{
    return tap(new Store('shop', new CacheBasedSessionHandler(cache($address, 'default'), 10), $id))->start();
}

$session = session($address);
$session->put('user', 'ada');
$session->save();
$id = $session->getId();

$either = fn ($n) => cache($n % 2 ? $other : $address);
same(in_processes(fn ($n) => $either($n)->add('first', $n, 600), 1), [false, false, false, true]);
same(in_processes(fn ($n) => $either($n)->increment('hits'), 25), range(1, 100));

$cache = cache($address);
$limiter = new RateLimiter($cache);
$attempts = array_map(fn () => $limiter->attempt('login', 3, fn () => true, 600), range(1, 50));
same(count(array_filter($attempts)), 3);

$take = fn () => cache($other)->lock('report', 600)->get();
same($cache->lock('report', 600)->get(fn () => [$take()]), [false]);
same($take(), true);

$cache->tags('menu')->put('tea', 3, 600);
same(cache($other)->tags('menu')->get('tea'), '3');
$cache->tags('menu')->flush();
same(cache($other)->tags('menu')->get('tea'), null);

// More than one transaction can write.
$keys = array_map(fn ($n) => "row$n", range(1, 12000));
foreach (array_chunk($keys, 500) as $part) {
    same($cache->putMany(array_fill_keys($part, 'x'), 600), true);
}
same($cache->flush(), true);
same(array_filter(cache($other)->many($keys)), []);

same(session($other, $id)->get('user'), 'ada');
$session->invalidate();
same(session($other, $id)->get('user'), null);
