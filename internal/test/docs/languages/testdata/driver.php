<?php
// Calls the page's PHP code. runner_test.go describes input and output.
require '/usr/share/php/PhpAmqpLib/autoload.php';

// Like the real channel, it ignores a nack that has no handler.
class FakeChannel
{
    public array $sent = [];
    private $onNack = null;

    public function set_nack_handler(callable $handler)
    {
        $this->onNack = $handler;
    }

    public function basic_publish($message, $exchange, $key)
    {
        $this->sent = [$exchange, $key, $message->get('delivery_mode'), $message->get('message_id'),
            $message->get('application_headers')->getNativeData()['ladder-not-before'], $message->getBody()];
    }

    public function wait_for_pending_acks($timeout)
    {
        if ($this->onNack && str_ends_with($this->sent[1], '.refused')) ($this->onNack)();
    }
}

while ($line = fgets(STDIN)) {
    [$shape, $milliseconds, $destination] = explode("\t", rtrim($line, "\n"));
    require_once "shape$shape.php";
    [$outcome, $connection, $channel] = ['ok', null, new FakeChannel()];
    if ($argc > 1) {
        $url = array_map('rawurldecode', parse_url($argv[1]));
        $connection = new PhpAmqpLib\Connection\AMQPStreamConnection(
            $url['host'], $url['port'] ?? 5672, $url['user'], $url['pass'], substr($url['path'], 1));
        $channel = $connection->channel();
        $channel->confirm_select();
    }
    $delay = ['NaN' => NAN, 'Infinity' => INF, '-Infinity' => -INF, 'null' => null];
    $delay = array_key_exists($milliseconds, $delay) ? $delay[$milliseconds] : (float) $milliseconds;
    try {
        "Shape$shape\\publishDelayed"($channel, $destination, $delay, 'hello');
    } catch (Throwable $error) {
        $outcome = get_class($error) . ': ' . $error->getMessage();
    }
    echo implode("\t", [$outcome, ...($channel->sent ?? [])]), "\n";
    $connection?->close();
}
