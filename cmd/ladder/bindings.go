package main

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/rabbitladder/ladder"
)

// bindingFlag adds --binding to the commands that prepare a deployment.
type bindingFlag struct {
	Binding []string `help:"A binding of a consumer's queue to an exchange of yours. Can be repeated." placeholder:"QUEUE=JSON" sep:"none"`
}

const bindingHelp = `A --binding has the name of a queue, and a JSON object with the fields "exchange", "kind", "key" and "arguments". Only
"exchange" is required. The kind is direct, fanout, topic or headers. Omit it for a plugin's type, and for RabbitMQ's own exchanges,
such as amq.topic. The arguments are strings, numbers or booleans, which keep their type: "7" does not match a header with the
number 7. On a topic exchange, the key "#" matches all messages, but a missing key does not.`

// bindings returns the values of --binding by queue. Each queue must be among the given ones, which
// come from queueFlag, so that a misspelled name is noticed.
func (f bindingFlag) bindings(queues []string, queueFlag string) (map[string][]ladder.ExchangeBinding, error) {
	byQueue := map[string][]ladder.ExchangeBinding{}
	for _, value := range f.Binding {
		queue, binding, err := parseBinding(value)
		if err == nil && !slices.Contains(queues, queue) {
			err = fmt.Errorf("queue %.100q must also be named in %s", queue, queueFlag)
		}
		if err != nil {
			return nil, fmt.Errorf("%w: --binding %#.200q: %w", errUsage, value, err)
		}
		byQueue[queue] = append(byQueue[queue], binding)
	}
	return byQueue, nil
}

var errBindingForm = errors.New(`must have the form 'QUEUE={"exchange":"NAME","kind":"KIND","key":"KEY","arguments":{...}}'`)

// bindingPattern matches a queue's name and a JSON object. Both can contain "=".
var bindingPattern = regexp.MustCompile(`(?s)^(.*?)=\s*(\{.*)$`)

func parseBinding(value string) (queue string, binding ladder.ExchangeBinding, err error) {
	parts := bindingPattern.FindStringSubmatch(value)
	if parts == nil {
		return "", binding, errBindingForm
	}
	queue, object := parts[1], parts[2]
	var fields struct {
		Exchange  string                    `json:"exchange"`
		Kind      string                    `json:"kind"`
		Key       string                    `json:"key"`
		Arguments map[string]jsontext.Value `json:"arguments"`
	}
	if err := json.Unmarshal([]byte(object), &fields, json.RejectUnknownMembers(true)); err != nil {
		return "", binding, fmt.Errorf("%w: %w", errBindingForm, describeJSONError(err))
	}
	binding = ladder.ExchangeBinding{
		Exchange:  fields.Exchange,
		Kind:      fields.Kind,
		Key:       fields.Key,
		Arguments: map[string]any{},
	}
	for _, name := range sortedKeys(fields.Arguments) {
		if binding.Arguments[name], err = parseBindingArgument(fields.Arguments[name]); err != nil {
			return "", binding, fmt.Errorf("argument %.100q: %w", name, err)
		}
	}
	return queue, binding, nil
}

// describeJSONError rewords an error, which would otherwise name Go's types and packages.
func describeJSONError(err error) error {
	wrong, ok := errors.AsType[*json.SemanticError](err)
	switch {
	case !ok:
		return fmt.Errorf("the JSON is invalid: %s", strings.TrimPrefix(err.Error(), "jsontext: "))
	case errors.Is(err, json.ErrUnknownName):
		return fmt.Errorf("the field %.100q is unknown", wrong.JSONPointer.LastToken())
	}
	return fmt.Errorf("the field %.100q has the wrong type", wrong.JSONPointer.LastToken())
}

// parseBindingArgument gives a value the type that RabbitMQ gives it in an import: a number is an
// integer unless it has a fraction or an exponent.
func parseBindingArgument(text jsontext.Value) (value any, err error) {
	switch text.Kind() {
	case jsontext.KindString, jsontext.KindTrue, jsontext.KindFalse:
		err = json.Unmarshal(text, &value)
		return value, err
	case jsontext.KindNumber:
		if strings.ContainsAny(string(text), ".eE") {
			value, err = strconv.ParseFloat(string(text), 64)
		} else {
			value, err = strconv.ParseInt(string(text), 10, 64)
		}
		if err != nil {
			return nil, fmt.Errorf("%.100s must fit into 64 bits", text)
		}
		return value, nil
	default:
		return nil, fmt.Errorf("must be a string, a number or a boolean, not %.100s", text)
	}
}
