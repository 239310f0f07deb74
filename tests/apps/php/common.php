<?php
// What the programs share; tests/apps/test_applications.py says how they run.

const MANY = 2000;
[$address, $other] = [getenv('REDIS'), getenv('OTHER')];

// Much of this software only warns if a command fails.
set_error_handler(fn ($level, $text) => throw new ErrorException($text), E_WARNING | E_NOTICE);

function same($found, $wanted): void
{
    $found === $wanted or throw new Exception(json_encode(compact('found', 'wanted')));
}

// Returns the results of $work($n), which four processes call so many times each.
function in_processes(callable $work, int $times): array
{
    $files = [];
    foreach (range(0, 3) as $n) {
        $files[] = $file = tempnam('.', 'results');
        if (pcntl_fork() === 0) {
            file_put_contents($file, json_encode(array_map($work, array_fill(0, $times, $n))));
            exit;
        }
    }
    while (pcntl_wait($status) > 0) {
        same($status, 0);
    }
    $results = array_merge(...array_map(fn ($file) => json_decode(file_get_contents($file)), $files));
    sort($results);
    return $results;
}

// Runs $page as PHP runs a request of the one browser, with its session at this address.
function request(string $address, callable $page)
{
    ini_set('session.save_handler', 'redis');
    ini_set('session.save_path', "tcp://$address");
    session_id('browser');
    session_start(['use_cookies' => 0, 'cache_limiter' => '']);
    $result = $page();
    session_write_close();
    return $result;
}

// Lets the test "cut" the network between the two nodes, or "heal" it.
function network(string $order): void
{
    fwrite(STDOUT, "$order\n");
    fgets(STDIN);
}
