<?php
// Predis: a pipeline, its iterator of keys, and transactions that retry.
require __DIR__ . '/common.php';
require 'Predis/Autoloader.php';
Predis\Autoloader::register();

$redis = new Predis\Client("tcp://$address");
$redis->pipeline(fn ($pipeline) => array_map(fn ($n) => $pipeline->setex("row:$n", 600, $n), range(1, MANY)));
same(count(array_unique([...new Predis\Collection\Iterator\Keyspace($redis, 'row:*', 500)])), MANY);

in_processes(fn ($n) => (new Predis\Client('tcp://' . ($n % 2 ? $other : $address)))->transaction(
    ['cas' => true, 'watch' => 'visits', 'retry' => 1000],
    function ($transaction) {
        $visits = $transaction->get('visits');
        $transaction->multi()->set('visits', $visits + 1);
    },
) !== null, 5);
same($redis->get('visits'), '20');
