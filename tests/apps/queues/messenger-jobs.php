<?php
// Symfony Messenger with its Redis transport; tests/apps/queue_clients.py says how this runs.
require 'Symfony/Component/Messenger/autoload.php';
require 'Symfony/Component/Messenger/Bridge/Redis/autoload.php';

use Symfony\Component\Messenger as M;

class Note
{
    public function __construct(public string $name) {}
}

// By default the message of a dead worker waits an hour.
$options = ['consumer' => uniqid(), 'redeliver_timeout' => 30, 'claim_interval' => 5000, 'delete_after_ack' => true];
$redis = M\Bridge\Redis\Transport\Connection::fromDsn('redis://' . getenv('REDIS') . '/messages', $options);
$transport = new M\Bridge\Redis\Transport\RedisTransport($redis);

if ($argv[1] === 'work') {
    $handlers = new M\Handler\HandlersLocator([Note::class => [function (Note $note) {
        usleep(100000);
        file_put_contents(getenv('JOBS_LOG'), "$note->name\n", FILE_APPEND);
    }]]);
    $bus = new M\MessageBus([new M\Middleware\HandleMessageMiddleware($handlers)]);
    (new M\Worker(['redis' => $transport], $bus))->run(['sleep' => 200000]);
}
while ([$name, $delay] = fscanf(STDIN, '%s %d')) {
    $transport->send(new M\Envelope(new Note($name), [new M\Stamp\DelayStamp(1000 * $delay)]));
}
