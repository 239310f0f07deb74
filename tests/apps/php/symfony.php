<?php
// Symfony's cache, with and without tags.
require __DIR__ . '/common.php';
require 'Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter};

$redis = RedisAdapter::createConnection("redis://$address");
$keys = array_map(fn ($n) => "row$n", range(1, MANY));

function fill($cache, ?string $tag = null): void
{
    foreach ($cache->getItems($GLOBALS['keys']) as $item) {
        $cache->saveDeferred(($tag ? $item->tag($tag) : $item)->set(1));
    }
    same($cache->commit(), true);
    same(hits($cache), MANY);
}

function hits($cache): int
{
    return count(array_filter([...$cache->getItems($GLOBALS['keys'])], fn ($item) => $item->isHit()));
}

$cache = new RedisAdapter($redis, 'plain', 600);
fill($cache);
same($cache->clear(), true);
same(hits($cache), 0);

$cache = new RedisTagAwareAdapter($redis, 'tagged', 600);
fill($cache, 'rows');
same($cache->get('tea', fn ($item) => $item->tag('menu') ? 3 : 0), 3);
same($cache->invalidateTags(['rows']), true);
same(hits($cache), 0);
same($cache->get('tea', fn () => 4), 3);

// One script deletes these one by one.
fill($cache, 'rows');
same($cache->deleteItems($keys), true);
same(hits($cache), 0);
same($cache->clear(), true);
same($redis->dbSize(), 0);
