module github.com/rabbitladder/ladder/internal/test/docs/ownloop

go 1.27.0

require (
	github.com/rabbitladder/ladder v0.0.0
	github.com/rabbitmq/amqp091-go v1.17.0
	github.com/stretchr/testify v1.12.1
	github.com/wagslane/go-rabbitmq v0.15.0
)

require (
	go.uber.org/goleak v1.3.0 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
)

replace github.com/rabbitladder/ladder => ../../../..
