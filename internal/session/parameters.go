package session

import (
	"errors"
	"fmt"
	neturl "net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/rabbitladder/ladder/internal/redact"
)

// This file handles the parameters of URLs that were written for other AMQP clients.

// A parameter is a part of a URL's query. Its name is in lower case.
type parameter struct {
	name, value string
	hasValue    bool // the name is followed by an equals sign
}

// parametersOf returns all parameters of a URL. Package net/url would skip those with a semicolon
// or an invalid escape, which other clients accept.
func parametersOf(url string) []parameter {
	_, query, _ := strings.Cut(url, "?")
	var all []parameter
	for text := range strings.FieldsFuncSeq(query, func(r rune) bool { return r == '&' || r == ';' }) {
		name, value, hasValue := strings.Cut(text, "=")
		all = append(all, parameter{name: strings.ToLower(unescape(name)), value: unescape(value), hasValue: hasValue})
	}
	return all
}

func unescape(text string) string {
	if plain, err := neturl.QueryUnescape(text); err == nil {
		return plain
	}
	return text
}

func (p parameter) isEmpty() bool { return p.hasValue && p.value == "" }

func (p parameter) isOff() bool {
	return slices.Contains([]string{"0", "disable", "disabled", "f", "false", "n", "no", "none", "off", "verify_none"}, strings.ToLower(p.value))
}

// isTLSSwitch reports whether p turns TLS on or off.
func (p parameter) isTLSSwitch() bool {
	return slices.Contains([]string{"secure", "ssl", "ssl_on", "sslmode", "tls", "use_ssl", "use_tls", "usessl", "usetls"}, p.name)
}

// isTLSSetting reports whether p configures TLS, so that the URL's author expects TLS.
func (p parameter) isTLSSetting() bool {
	switch p.name {
	case "cacertfile", "certfile", "keyfile", "server_name_indication": // amqp091-go and RabbitMQ
		return true
	case "verify", "fail_if_no_peer_cert", // RabbitMQ
		"cafile", "capath", "cadata", "no_verify_ssl", // aio-pika
		"ssl_options": // pika
		return !p.isOff()
	}
	return strings.HasPrefix(p.name, "ssl_") // in kombu, even ssl_cert_reqs=none turns TLS on
}

// tlsName matches the names of most TLS settings, since no list of all clients' names is complete.
// amqp091-go reads no such parameter, except those that isTLSSetting lists.
// The word "key" counts only alone or in the usual compounds, so that routing_key does not.
var tlsName = regexp.MustCompile(`ssl|tls|cert|^ca|^key\b|key.?(file|path|pass|pwd|pem|data)|(client|priv|private|pem|rsa|^p).?key|(key|trust).?store`)

// suggestsTLS reports whether p is likely to be a TLS setting of some client.
func (p parameter) suggestsTLS() bool { return tlsName.MatchString(p.name) && !p.isOff() }

var plainName = regexp.MustCompile(`^[\w.\[\]-]+$`)

// nameMayBeSecret reports whether p's name may include a value, as in key:secret, or may be the end
// of the value before it, as in password=a&key.
func (p parameter) nameMayBeSecret() bool {
	isLoneWord := !p.hasValue && !p.isTLSSwitch()
	return isLoneWord || !plainName.MatchString(p.name)
}

// tlsParameter returns a parameter that asks for TLS or suggests it. A switch such as ssl=0
// overrides the settings, because a URL from a template can include them even if TLS is off.
func tlsParameter(url string) (setting parameter, found bool) {
	var isSwitchedOff bool
	for _, p := range parametersOf(url) {
		switch {
		case p.isEmpty():
		case p.isTLSSwitch() && p.isOff():
			isSwitchedOff = true
		case p.isTLSSwitch():
			return p, true
		case p.isTLSSetting(), p.suggestsTLS():
			setting = p
			found = true
		}
	}
	return setting, found && !isSwitchedOff
}

// checkPlainText returns an error if a parameter of an amqp URL asks for TLS or suggests it.
// amqp091-go would ignore the parameter, and send the password in plain text.
func checkPlainText(url string) error {
	p, found := tlsParameter(url)
	if !found {
		return nil
	}
	subject := "its parameter " + p.name
	mayBeInPassword := redact.Ambiguous(url)
	if mayBeInPassword || p.nameMayBeSecret() {
		subject = "one of its parameters"
	}
	reason := "suggests TLS"
	if p.isTLSSwitch() || p.isTLSSetting() {
		reason = "asks for TLS"
	}
	return fmt.Errorf("begins with amqp, which is plain text, but %s %s: use amqps and the broker's TLS port, or remove the parameter", subject, reason)
}

// CheckVHostParameter returns an error if a URL's parameter vhost differs from the virtual host in
// its path, which is the one that amqp091-go opens.
func CheckVHostParameter(url, vhost string) error {
	for _, p := range parametersOf(url) {
		isSame := p.value == vhost || p.value == strings.ReplaceAll(vhost, "+", " ") // in a query, + is a space
		if p.name == "vhost" && p.value != "" && !isSame {
			return errors.New("has a parameter vhost that differs from its path: " +
				"name the virtual host in the path, as in amqp://host/vhost, and remove the parameter")
		}
	}
	return nil
}

// checkHeartbeats returns an error if a URL has a parameter heartbeat that amqp091-go cannot read.
func checkHeartbeats(url string) error {
	_, query, _ := strings.Cut(url, "?")
	values, _ := neturl.ParseQuery(query) // as amqp091-go does, which ignores malformed parameters
	for _, value := range values["heartbeat"] {
		if _, err := strconv.ParseUint(value, 10, 16); err != nil {
			return errors.New("has an invalid parameter heartbeat: it must be a whole number of seconds, from 0 to 65535")
		}
	}
	return nil
}

// WithoutZeroHeartbeat removes the parameter heartbeat=0 from a URL, so that Config.Heartbeat
// applies. Without heartbeats, a lost connection may never be noticed.
func WithoutZeroHeartbeat(url string) string {
	base, query, hasQuery := strings.Cut(url, "?")
	if !hasQuery {
		return url
	}
	kept := slices.DeleteFunc(strings.Split(query, "&"), func(text string) bool {
		name, value, _ := strings.Cut(text, "=")
		seconds, err := strconv.Atoi(unescape(value))
		return unescape(name) == "heartbeat" && err == nil && seconds == 0
	})
	return base + "?" + strings.Join(kept, "&")
}
