# Calls the page's Python code. runner_test.go describes input and output.
import importlib
import sys
from datetime import timedelta

import pika


class FakeChannel:
    def basic_publish(self, exchange, routing_key, body, properties=None, mandatory=False):
        sent.extend([exchange, routing_key, properties.delivery_mode, properties.message_id,
                     properties.headers["ladder-not-before"], body.decode()])
        if routing_key.endswith(".refused"):
            raise pika.exceptions.NackError([])


for line in sys.stdin:
    shape, microseconds, destination = line.rstrip("\n").split("\t")
    publish_delayed = importlib.import_module(f"shape{shape}").publish_delayed
    sent, outcome, connection, channel = [], "ok", None, FakeChannel()
    if len(sys.argv) > 1:
        connection = pika.BlockingConnection(pika.URLParameters(sys.argv[1]))
        channel = connection.channel()
        channel.confirm_delivery()
    try:
        publish_delayed(channel, destination, timedelta(microseconds=int(microseconds)), b"hello")
    except Exception as error:
        outcome = repr(error)
    print(outcome, *sent, sep="\t")
    if connection:
        connection.close()
