# A small RabbitMQ for production, on one node. docs/production.md says how much it holds.
#
#   test -e .env || (umask 077; echo "RABBITMQ_PASSWORD=$(openssl rand -hex 16)" > .env)
#   docker compose up -d
#
# The volume is named after this folder, so don't rename the folder later.
# "docker compose down" keeps the messages, but with --volumes it deletes them.
services:
  rabbitmq:
    image: rabbitmq:4.4-management
    hostname: rabbit-1 # RabbitMQ finds its data by this name, so never change it.
    restart: unless-stopped
    stop_grace_period: 1m
    mem_limit: 1g # Change it together with the watermark in rabbitmq.conf.
    environment:
      # Erlang returns freed memory at once. Otherwise a queue with many held messages causes memory alarms.
      RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: +MMmcs 0
      # RabbitMQ creates this administrator at its first start, and ignores later changes.
      RABBITMQ_DEFAULT_USER: admin
      RABBITMQ_DEFAULT_PASS: ${RABBITMQ_PASSWORD:?set it in the file .env}
    ports: # Set up TLS before you open these ports to other machines.
      - 127.0.0.1:5672:5672 # AMQP
      - 127.0.0.1:15672:15672 # the management API
      - 127.0.0.1:15692:15692 # metrics for Prometheus
    volumes:
      - data:/var/lib/rabbitmq
      - ./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro
      - ./advanced.config:/etc/rabbitmq/advanced.config:ro

volumes:
  data:
