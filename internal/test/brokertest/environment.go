package brokertest

import (
	"os"
	"regexp"
	"strings"
)

// testVariable matches the names of the variables that choose the tests and their servers.
var testVariable = regexp.MustCompile(`^LADDER_(AMQP_URL|MANAGEMENT_URL|BROKER|RABBITMQ|POSTGRES|TEST|HOLDING|LANGUAGES)`)

// unsetCommandSettings removes the variables that a user has exported for the command ladder, such
// as LADDER_DATABASE. Tests that run the command would otherwise work on that user's servers.
func unsetCommandSettings() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if strings.HasPrefix(name, "LADDER_") && !testVariable.MatchString(name) {
			_ = os.Unsetenv(name) // fails only for an invalid name
		}
	}
	// The command reads this variable too. It is meant for the tests only beside LADDER_AMQP_URL.
	if os.Getenv("LADDER_AMQP_URL") == "" {
		_ = os.Unsetenv("LADDER_MANAGEMENT_URL")
	}
}
