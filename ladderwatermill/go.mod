module github.com/rabbitladder/ladder/ladderwatermill

go 1.27.0

require (
	github.com/ThreeDotsLabs/watermill v1.5.3
	github.com/rabbitladder/ladder v0.0.0
	github.com/rabbitmq/amqp091-go v1.17.0
	github.com/stretchr/testify v1.12.1
	go.uber.org/goleak v1.3.0
)

require (
	github.com/cenkalti/backoff/v5 v5.0.3 // indirect
	github.com/google/uuid v1.6.0 // indirect
	github.com/lithammer/shortuuid/v3 v3.0.7 // indirect
	github.com/oklog/ulid v1.3.1 // indirect
	github.com/pkg/errors v0.9.1 // indirect
	github.com/sony/gobreaker v1.0.0 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
)

// scripts/release removes these lines.
replace github.com/rabbitladder/ladder => ..
