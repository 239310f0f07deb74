<?php
// Laravel's queue; tests/apps/queue_clients.py says how this runs.
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Events/autoload.php';

class Note
{
    public function fire($job, $data): void
    {
        usleep(100000);
        file_put_contents(getenv('JOBS_LOG'), "$data[0]\n", FILE_APPEND);
        $job->delete();
    }
}

class Errors implements Illuminate\Contracts\Debug\ExceptionHandler
{
    public function report(Throwable $e) { fwrite(STDERR, $e->getMessage() . "\n"); }
    public function shouldReport(Throwable $e) { return true; }
    public function render($request, Throwable $e) {}
    public function renderForConsole($output, Throwable $e) {}
}

[$host, $port] = explode(':', getenv('REDIS'));
$capsule = new Illuminate\Queue\Capsule\Manager();
$app = $capsule->getContainer();
$app['redis'] = new Illuminate\Redis\RedisManager(null, 'phpredis', ['default' => ['host' => $host, 'port' => $port]]);
$app['events'] = $app[Illuminate\Contracts\Events\Dispatcher::class] = new Illuminate\Events\Dispatcher($app);
$capsule->addConnection(['driver' => 'redis', 'queue' => 'default', 'retry_after' => 90, 'block_for' => 2]);

if ($argv[1] === 'work') {
    $worker = new Illuminate\Queue\Worker($capsule->getQueueManager(), $app['events'], new Errors(), fn () => false);
    exit($worker->daemon('default', 'default', new Illuminate\Queue\WorkerOptions(sleep: 0, maxTries: 3)));
}
$queue = $capsule->getConnection();
while ([$name, $delay] = fscanf(STDIN, '%s %d')) {
    $delay ? $queue->later($delay, 'Note', [$name]) : $queue->push('Note', [$name]);
}
