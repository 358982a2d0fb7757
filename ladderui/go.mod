module github.com/rabbitladder/ladder/ladderui

go 1.27.0

require (
	github.com/chromedp/cdproto v0.162.11
	github.com/chromedp/chromedp v0.25.3
	github.com/jackc/pgx/v5 v5.14.1
	github.com/rabbitladder/ladder v0.0.0
	github.com/rabbitladder/ladder/timer v0.0.0
	github.com/rabbitmq/amqp091-go v1.17.0
	github.com/stretchr/testify v1.12.1
)

require (
	github.com/go-json-experiment/json v1.27.2 // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/puddle/v2 v2.2.4 // indirect
	go.uber.org/goleak v1.3.0 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/sync v0.25.0 // indirect
	golang.org/x/text v0.41.0 // indirect
)

// scripts/release removes these lines.
replace (
	github.com/rabbitladder/ladder => ..
	github.com/rabbitladder/ladder/timer => ../timer
)
