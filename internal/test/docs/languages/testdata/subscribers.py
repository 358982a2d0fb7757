# Ordinary pika consumers, which know nothing of the ladder. The arguments are a URL and binding
# keys. The program prints "ready", and then the binding, routing key and body of each delivery. It
# exits when each queue has received the body "end".
import sys

import pika

with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    channel = connection.channel()
    channel.exchange_declare("events", "topic", durable=True)

    def handle(channel, method, properties, body):
        channel.basic_ack(method.delivery_tag)
        if body == b"end":
            channel.basic_cancel(method.consumer_tag)
        else:
            print(method.consumer_tag, method.routing_key, body.decode(), flush=True)

    for number, binding in enumerate(sys.argv[2:]):
        channel.queue_declare(f"team-{number}", durable=True)
        channel.queue_bind(f"team-{number}", "events", binding)
        channel.basic_consume(f"team-{number}", handle, consumer_tag=binding)
    print("ready", flush=True)
    channel.start_consuming()
