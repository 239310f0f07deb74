<?php
// phpredis with no option set; tests/failover/test_defaults.py says how it runs.

// RedisSentinel has no argument for a CA, but OpenSSL reads this variable.
putenv('SSL_CERT_FILE=' . getenv('KVS_CA'));

// phpredis only has the commands of Sentinel: the application asks one after the other.
function master(array $addresses): array
{
    foreach ($addresses as [$host, $port]) {
        try {
            $sentinel = new RedisSentinel("tls://$host", $port, 0, null, 0, 0, getenv('KVS_TOKEN'));
            if ($address = $sentinel->getMasterAddrByName('kvs')) {
                return $address;
            }
        } catch (RedisException) {
        }
    }
    throw new RedisException('no Sentinel names a master');
}

function connect(): Redis
{
    $addresses = json_decode(getenv('ADDRESSES'));
    [$host, $port] = getenv('WAY') === 'sentinel' ? master($addresses) : $addresses[0];
    $redis = new Redis();
    $redis->connect("tls://$host", $port) && $redis->auth(getenv('KVS_TOKEN'))
        or throw new RedisException('cannot connect');
    return $redis;
}

function send(Redis $redis, string $form, array $commands): array
{
    if ($form === 'single') {
        $replies = [$redis->rawCommand(...$commands[0])];
    } else {
        $redis->multi($form === 'transaction' ? Redis::MULTI : Redis::PIPELINE)
            or throw new RedisException('MULTI has failed');
        array_map(fn ($command) => $redis->rawCommand(...$command), $commands);
        $replies = $redis->exec();
    }
    // Some failures are not thrown. None of the test's commands returns false otherwise.
    if (!is_array($replies) || in_array(false, $replies, true)) {
        throw new RedisException($redis->getLastError() ?? 'no reply');
    }
    return $replies;
}

while ($line = fgets(STDIN)) {
    [$form, $commands] = json_decode($line);
    // If a close crosses a command, phpredis 5 reconnects and waits a minute for each reply,
    // without sending anything. End the process then, as a web server would.
    pcntl_alarm($commands[0][0] === 'EVAL' ? 0 : 10);
    try {
        $result = ['replies' => @send($redis ??= connect(), $form, $commands)];
    } catch (RedisException $error) {
        // As the next web request would, connect anew.
        [$result, $redis] = [['error' => $error->getMessage()], null];
    }
    pcntl_alarm(0);
    echo json_encode($result), "\n";
}
