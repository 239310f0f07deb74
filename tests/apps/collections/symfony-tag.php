<?php
// Symfony keeps the entries of a tag in a set; tests/apps/test_collections.py says how this runs.
require __DIR__ . '/../php/common.php';
require 'Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter};

$size = (int) getenv('SIZE');
// On a busy machine, one invalidation of this size can take longer than PHP's 60 s.
$redis = RedisAdapter::createConnection("redis://$address?read_timeout=900");
$cache = new RedisTagAwareAdapter($redis, 'shop', 86400);
// Symfony returns only false, and logs the reason.
$cache->setLogger(new class extends Psr\Log\AbstractLogger {
    public function log($level, $message, array $context = []): void
    {
        echo "$message\n";
    }
});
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
