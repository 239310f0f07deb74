<?php
// PHP's sessions work on both sides of a partition, and a page view undoes no logout.
require __DIR__ . '/common.php';

$user = fn () => $_SESSION['user'] ?? null;
foreach ([[$address, $other], [$other, $address]] as [$leaving, $viewing]) {
    request($leaving, fn () => $_SESSION['user'] = 'ada');
    network('cut');
    request($leaving, fn () => $_SESSION['user'] = 'grace');
    same(request($leaving, $user), 'grace');
    request($leaving, 'session_destroy');
    // This renews the time to live, after the logout.
    same(request($viewing, $user), 'ada');
    network('heal');
    same([request($viewing, $user), request($leaving, $user)], [null, null]);
}
