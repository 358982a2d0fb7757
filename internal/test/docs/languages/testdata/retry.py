# Calls the page's retry for each delivery of the queue "billing". It is a driver as in
# runner_test.go, but it needs a broker, and takes each destination as the number of deliveries.
import importlib
import sys

import pika

with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    deliveries = channel.consume("billing")
    for line in sys.stdin:
        shape, _, count = line.rstrip("\n").split("\t")
        retry = importlib.import_module(f"shape{shape}").retry
        for _ in range(int(count)):
            retry(channel, *next(deliveries))
        print("ok")
