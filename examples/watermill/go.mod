module github.com/rabbitladder/ladder/examples/watermill

go 1.27.0

require (
	github.com/ThreeDotsLabs/watermill v1.5.3
	github.com/rabbitladder/ladder v0.0.0
	github.com/rabbitladder/ladder/ladderwatermill v0.0.0
)

require (
	github.com/google/uuid v1.6.0 // indirect
	github.com/lithammer/shortuuid/v3 v3.0.7 // indirect
	github.com/oklog/ulid v1.3.1 // indirect
	github.com/pkg/errors v0.9.1 // indirect
	github.com/rabbitmq/amqp091-go v1.17.0 // indirect
	go.uber.org/goleak v1.3.0 // indirect
)

// The example is built with the library beside it.
replace (
	github.com/rabbitladder/ladder => ../..
	github.com/rabbitladder/ladder/ladderwatermill => ../../ladderwatermill
)
