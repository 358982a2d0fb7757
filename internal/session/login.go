package session

import (
	"context"
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

// authFailureCapability is the capability with which a client asks the broker to say why it refuses
// a login. Without it, the broker just closes the connection, which looks like a network failure.
// RabbitMQ and LavinMQ support the capability, but amqp091-go does not ask for it.
const authFailureCapability = "authentication_failure_close"

// An authWithReason is a SASL mechanism that asks the broker to explain a refused login.
type authWithReason struct {
	amqp.Authentication
	properties amqp.Table // the client properties, which amqp091-go sends with the response
}

// Response adds authFailureCapability to the client properties. amqp091-go calls Response after it
// has set its own capabilities, and before it sends them.
func (l authWithReason) Response() string {
	if capabilities, ok := l.properties["capabilities"].(amqp.Table); ok {
		capabilities[authFailureCapability] = true
	}
	return l.Authentication.Response()
}

func authMechanisms(ctx context.Context, config Config, url string, properties amqp.Table) ([]amqp.Authentication, error) {
	var given []amqp.Authentication
	var err error
	if config.SASL != nil {
		given, err = config.SASL(ctx)
	}
	if given == nil && err == nil {
		given, err = urlAuthMechanisms(url)
	}
	all := make([]amqp.Authentication, len(given))
	for i, mechanism := range given {
		all[i] = authWithReason{mechanism, properties}
	}
	return all, err
}

// urlAuthMechanisms returns the login mechanisms that a URL's auth_mechanism parameters name, or PLAIN.
func urlAuthMechanisms(url string) ([]amqp.Authentication, error) {
	uri, err := amqp.ParseURI(url)
	if err != nil {
		return nil, err
	}
	if uri.AuthMechanism == nil {
		return []amqp.Authentication{uri.PlainAuth()}, nil
	}
	var all []amqp.Authentication
	for _, name := range uri.AuthMechanism {
		switch strings.ToUpper(name) {
		case "PLAIN":
			all = append(all, uri.PlainAuth())
		case "AMQPLAIN":
			all = append(all, uri.AMQPlainAuth())
		case "EXTERNAL":
			all = append(all, &amqp.ExternalAuth{})
		default:
			return nil, fmt.Errorf("auth_mechanism %q: must be PLAIN, AMQPLAIN or EXTERNAL", name)
		}
	}
	return all, nil
}

// loggedInUser returns the user's name, or "" if the SASL mechanism does not reveal it.
func loggedInUser(conn *amqp.Connection) string {
	for _, mechanism := range conn.Config.SASL {
		if l, ok := mechanism.(authWithReason); ok {
			mechanism = l.Authentication
		}
		switch auth := mechanism.(type) {
		case *amqp.PlainAuth:
			return auth.Username
		case *amqp.AMQPlainAuth:
			return auth.Username
		}
	}
	return ""
}

// errClosedDuringLogin means that a broker without authFailureCapability closed the connection
// during the login. The cause can be the credentials or the network. After maxLoginAttempts such
// failures in a row, the credentials count as refused.
var errClosedDuringLogin = errors.New("connection closed during login without a reason")

const maxLoginAttempts = 4

// loginError returns the real reason why amqp091-go could not open a connection. amqp091-go blames
// the credentials or the virtual host even if the connection was merely lost during the handshake.
// conn is nil if the broker was not reached.
func loginError(conn *amqp.Connection, err error) error {
	refused, ok := errors.AsType[*amqp.Error](err)
	switch {
	case ok && refused.Server && refused.Code == amqp.AccessRefused:
		return fmt.Errorf("%w: %w", amqp.ErrCredentials, err)
	case errors.Is(err, amqp.ErrCredentials):
		capabilities, _ := conn.Properties["capabilities"].(amqp.Table)
		if explains, _ := capabilities[authFailureCapability].(bool); !explains {
			return errClosedDuringLogin
		}
		return errors.New("connection lost during login")
	case errors.Is(err, amqp.ErrVhost):
		// A broker that refuses a virtual host sends its own error, so this is not a refusal.
		return errors.New("connection lost while opening the virtual host")
	}
	return err
}
