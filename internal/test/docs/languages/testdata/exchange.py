# Calls the page's publish_to_exchange for the exchange shop.events. It is a driver as in
# runner_test.go, but it needs a broker, and takes each destination as the routing key.
import importlib
import sys
from datetime import timedelta

import pika

with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    for number, line in enumerate(sys.stdin):
        shape, microseconds, key = line.rstrip("\n").split("\t")
        publish = importlib.import_module(f"shape{shape}").publish_to_exchange
        try:
            publish(channel, "shop.events", key, timedelta(microseconds=int(microseconds)), str(number))
            print("ok")
        except ValueError as error:
            print(error)
