<?php
// This client of TestPoolsThroughGateway takes a data source name, and opens a connection for each request. The type
// poolClient describes its output.
$worker = pcntl_fork() === 0 ? 1 : 0;
while (true) {
    $failure = "failed";
    try {
        $timeout = (int) file_get_contents("timeout");
        // A longer timeout also replaces PDO's 30 s for connecting, as the guide advises for a major upgrade.
        $conn = new PDO($argv[1], options: [PDO::ATTR_TIMEOUT => max(30, $timeout)]);
        $conn->beginTransaction();
        $failure = "aborted";
        // PDO itself has only a timeout for connecting.
        $conn->exec("SET LOCAL statement_timeout = " . 1000 * $timeout);
        $id = $conn->query("INSERT INTO commits DEFAULT VALUES RETURNING id")->fetchColumn();
        usleep(100_000);
        $conn->commit();
        echo "$worker committed $id\n";
    } catch (PDOException $error) {
        echo "$worker $failure " . json_encode($error->getMessage()) . "\n";
    }
    $conn = null;
    usleep(100_000);
}
