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

// In a network of sites, the pattern for a group begins with a star for the site.
function flush_group(Redis $redis, string $group): int|string
{
    $script = <<<'LUA'
        local page, deleted = {0}, 0
        while page[1] ~= '0' do
          page = redis.call('SCAN', page[1], 'MATCH', ARGV[1])
          for at = 1, #page[2] do deleted = deleted + redis.call('DEL', page[2][at]) end
        end
        return deleted
        LUA;
    $deleted = $redis->eval($script, ["wp:*:$group:*"]);
    return $deleted === false ? $redis->getLastError() : $deleted;
}

[$here, $there] = [connected($address), connected($other)];
foreach (['posts' => 44_000, 'terms' => 5_500, 'options' => 500] as $group => $count) {
    foreach (array_chunk(range(1, $count), 500) as $ids) {
        $here->pipeline();
        foreach ($ids as $id) {
            $here->set('wp:' . $id % 3 . ":$group:$id", serialize(compact('id')));
        }
        same(array_unique($here->exec()), [true]);
    }
}

same(flush_group($here, 'comments'), 0);
same(flush_group($there, 'options'), 500);
same(flush_group($here, 'terms'), 5_500);
same($there->mget(['wp:1:terms:1', 'wp:1:posts:1']), [false, serialize(['id' => 1])]);
// FLUSHDB takes time for each key, on a busy machine more than the default timeout.
$here->setOption(Redis::OPT_READ_TIMEOUT, -1);
same($here->flushDB(), true);
same($there->dbSize(), 0);
