<?php
// phpredis with the commands of WordPress's object cache, on 50,000 keys without a TTL.
// The plugin itself is in no package of Debian.
require __DIR__ . '/common.php';

function connected(string $address): Redis
{
    [$host, $port] = explode(':', $address);
    $redis = new Redis();
    $redis->connect($host, (int) $port);
    return $redis;
}

// Runs a flush with the plugin's read timeout.  On a slow machine the plugin gives up,
// and never repeats the flush, so the keys must disappear all the same.  A node deletes
// them in their order, up to $last.
function flushes(string $at, int $timeout, callable $flush, int|bool $reply, string $last, int $left): void
{
    global $other;
    [$redis, $observer] = [connected($at), connected($other)];
    $redis->setOption(Redis::OPT_READ_TIMEOUT, $timeout);
    $began = microtime(true);
    try {
        same([$flush($redis), $redis->getLastError()], [$reply, null]);
    } catch (RedisException $error) {
        microtime(true) - $began >= $timeout or throw $error;
        unset($redis, $error);
        while ($observer->exists($last)) {
            sleep(1);
        }
    }
    same([$observer->exists($last), $observer->dbSize()], [0, $left]);
}

// As in the plugin, the pattern is in the source, the cursor is a number, SCAN has no
// COUNT, and each key gets its own DEL.  KEYS may name a group that must stay.
function script(string $pattern, string ...$kept): callable
{
    $source = <<<LUA
        local cursor, deleted = 0, 0
        repeat
          local following, keys = unpack(redis.call('SCAN', cursor, 'MATCH', '$pattern*'))
          for _, key in pairs(keys) do
            if not (KEYS[1] and key:find(KEYS[1])) then
              redis.call('del', key)
              deleted = deleted + 1
            end
          end
          cursor = tonumber(following)
        until cursor == 0
        return deleted
        LUA;
    return fn (Redis $redis) => $redis->eval($source, $kept, count($kept));
}

$here = connected($address);
foreach (['posts' => 50_000, 'terms' => 6_000, 'options' => 500, 'users' => 100] as $group => $count) {
    foreach (array_chunk(range(1, $count), 500) as $ids) {
        $here->pipeline();
        foreach ($ids as $id) {
            $here->set('wp:' . $id % 3 . ":$group:$id", serialize(compact('id')));
        }
        same(array_unique($here->exec()), [true]);
    }
}

// wp_cache_flush_group(); in a network of sites, a star stands for the site.
flushes($address, 5, script('wp:*:comments:*'), 0, 'none', left: 56_600);
flushes($other, 5, script('wp:*:options:*'), 500, 'wp:2:options:98', left: 56_100);
flushes($other, 5, script('wp:*:posts:*'), 50_000, 'wp:2:posts:9998', left: 6_100);
// wp_cache_flush(), with WP_REDIS_SELECTIVE_FLUSH and without.
flushes($address, 5, script('wp:', ':terms:'), 100, 'wp:2:users:98', left: 6_000);
same($here->mget(['wp:1:posts:1', 'wp:1:terms:1']), [false, serialize(['id' => 1])]);
flushes($address, 1, fn (Redis $redis) => $redis->flushDB(), true, 'wp:2:terms:998', left: 0);
