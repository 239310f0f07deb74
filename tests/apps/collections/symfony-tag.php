<?php
// Symfony keeps the entries of a tag in a set; tests/apps/test_collections.py says how this runs.
require __DIR__ . '/../php/common.php';
require 'Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter};

$size = (int) getenv('SIZE');
$redis = RedisAdapter::createConnection("redis://$address");
$cache = new RedisTagAwareAdapter($redis, 'shop', 86400);
$batches = array_chunk(array_map(fn ($n) => "row$n", range(1, $size)), intdiv($size, 25));
$is_hit = fn ($item) => $item->isHit();
$hits = fn () => array_sum(array_map(fn ($keys) => count(array_filter([...$cache->getItems($keys)], $is_hit)), $batches));

foreach ($batches as $at => $keys) {
    foreach ($cache->getItems($keys) as $item) {
        $cache->saveDeferred($item->tag('rows')->set(1));
    }
    // The answer is read later, so that the primary dies while it writes.
    if ($at === intdiv(count($batches) * 4, 5)) {
        fwrite(STDOUT, "kill\n");
    }
    same($cache->commit(), true);
}
fgets(STDIN);
network('restart');
same($hits(), $size);
same($cache->invalidateTags(['rows']), true);
same($hits(), 0);
same($redis->dbSize(), 0);
