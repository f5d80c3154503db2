<?php

// A producer and a worker for Symfony Messenger. common.py describes the arguments and the files.

require 'Symfony/Component/Messenger/Bridge/Redis/autoload.php';

use Symfony\Component\Messenger\Bridge\Redis\Transport\{Connection, RedisTransport};
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\{Envelope, MessageBus, Worker};

// Maximum number of submissions for a line. The pauses between them outlast the restart of a gateway.
const ATTEMPTS = 1000;

final class Job
{
    public function __construct(public string $name)
    {
    }
}

// Records the entries that the transport receives. It changes no command and no reply.
final class RecordingRedis extends Redis
{
    public function xreadgroup($group, $consumer, $streams, ...$options): array|bool
    {
        $reply = parent::xreadgroup($group, $consumer, $streams, ...$options);
        foreach (array_keys($reply['jobs'] ?? []) as $entry) {
            record($streams['jobs'] === '>' ? 'delivered' : 'reread', "$entry/$consumer");
        }
        return $reply;
    }

    // The transport passes JUSTID, and then rereads its pending entries.
    public function xclaim($stream, $group, $consumer, ...$options): array|bool
    {
        $reply = parent::xclaim($stream, $group, $consumer, ...$options);
        foreach ($reply ?: [] as $entry) {
            record('claimed', "$entry/$consumer");
        }
        return $reply;
    }
}

function record(string $event, string $name): void
{
    file_put_contents($event, "$name\n", FILE_APPEND);
}

function connect(string $url): RedisTransport
{
    $options = [
        'consumer' => bin2hex(random_bytes(8)),
        'delete_after_ack' => true,
        // By default, an abandoned job waits for an hour.
        'redeliver_timeout' => 10,
        'claim_interval' => 1000,
    ];
    return new RedisTransport(Connection::fromDsn("$url/jobs", $options, new RecordingRedis()));
}

function produce(string $url): void
{
    while (($line = fgets(STDIN)) !== false) {
        for ($attempt = 0; $attempt < ATTEMPTS; $attempt++) {
            $name = trim($line) . ".$attempt";
            try {
                $transport ??= connect($url);
                $transport->send(new Envelope(new Job($name)));
                record('acknowledged', $name);
                break;
            } catch (Exception $error) {
                error_log($error->getMessage());
                record('failed', $name);
                // The next attempt opens a new connection, as the next web request would.
                $transport = null;
                usleep(200_000);
            }
        }
    }
}

function execute(Job $job): void
{
    // The first job of a test crashes its worker, so another consumer must claim it.
    if (@fopen('crashed', 'x')) {
        exit(1);
    }
    record('executed', $job->name);
}

function work(string $url): void
{
    $handlers = new HandlersLocator([Job::class => ['execute']]);
    $bus = new MessageBus([new HandleMessageMiddleware($handlers)]);
    $worker = new Worker(['jobs' => connect($url)], $bus);
    $worker->run(['sleep' => 100_000]);
}

[, $role, $url] = $argv;
record('started', $role);
if ($role === 'produce') {
    produce($url);
} else {
    work($url);
}
