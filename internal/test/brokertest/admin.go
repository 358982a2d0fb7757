package brokertest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// httpClient uses no keep-alive, so that no idle connection and its goroutine outlive a test. The
// timeout is long, because a new cluster of RabbitMQ 3.10 can take half a minute to create a
// virtual host on all nodes.
var httpClient = &http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}

// stillness is how long messages between two queues can take to arrive.
const stillness = 250 * time.Millisecond

// manage sends a request to the management API and decodes the response into answer, unless that is
// nil. path must be escaped.
func (b *Broker) manage(ctx context.Context, method, path string, body, answer any) error {
	content, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("brokertest: %s %s: %w", method, path, err)
	}
	base := *b.management
	base.User = nil // sent as a header, so that errors do not show the password
	target := strings.TrimSuffix(base.String(), "/") + path
	req, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(content))
	if err != nil {
		return fmt.Errorf("brokertest: %s %s: %w", method, target, err)
	}
	password, _ := b.management.User.Password()
	req.SetBasicAuth(b.management.User.Username(), password)
	req.Header.Set("Content-Type", "application/json")
	resp, err := httpClient.Do(req)
	for repeats := 0; err != nil && repeats < 2 && ctx.Err() == nil; repeats++ {
		// A busy broker can close a connection without an answer. Each of these requests can be
		// repeated.
		req.Body = io.NopCloser(bytes.NewReader(content))
		resp, err = httpClient.Do(req)
	}
	if err != nil {
		return fmt.Errorf("brokertest: the management API does not answer (set LADDER_MANAGEMENT_URL if it is elsewhere): %w", err)
	}
	defer resp.Body.Close() //nolint:errcheck // nothing was written
	received, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Errorf("brokertest: %s %s: %w", method, target, err)
	}
	if resp.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("brokertest: %s %s: %s: %s", method, target, resp.Status, bytes.TrimSpace(received))
	}
	if answer != nil {
		if err := json.Unmarshal(received, answer); err != nil {
			return fmt.Errorf("brokertest: %s %s: %w", method, target, err)
		}
	}
	return nil
}

// CreateVHost creates a virtual host and gives the broker's own user all permissions in it.
func (b *Broker) CreateVHost(ctx context.Context, vhost string) error {
	if err := b.manage(ctx, http.MethodPut, "/api/vhosts/"+url.PathEscape(vhost), struct{}{}, nil); err != nil {
		return err
	}
	b.addSite(vhost)
	return b.permit(ctx, b.amqp.User.Username(), vhost, ".*", ".*", ".*")
}

// DeleteVHost deletes a virtual host and everything in it. It deletes the exchanges first: RabbitMQ
// 4.3 can stop at-least-once dead-lettering on the whole node if quorum queues are deleted while
// messages move between them.
func (b *Broker) DeleteVHost(ctx context.Context, vhost string) error {
	removeSite(vhost)
	exchanges, err := b.Exchanges(ctx, vhost)
	if err != nil {
		return err
	}
	if err := b.deleteExchanges(vhost, exchanges); err != nil {
		return fmt.Errorf("brokertest: delete the exchanges of virtual host %s: %w", vhost, err)
	}
	select {
	case <-time.After(stillness):
	case <-ctx.Done():
		return ctx.Err()
	}
	return b.manage(ctx, http.MethodDelete, "/api/vhosts/"+url.PathEscape(vhost), nil, nil)
}

// deleteExchanges uses AMQP, because a request to the management API for each exchange would take
// twice as long.
func (b *Broker) deleteExchanges(vhost string, names []string) error {
	conn, err := amqp.Dial(b.URL(vhost))
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // the channel is closed
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	for _, name := range names {
		if name == "" || strings.HasPrefix(name, "amq.") {
			continue
		}
		if err := ch.ExchangeDelete(name, false, true); err != nil {
			return err
		}
	}
	return ch.Close() // answered after all deletions
}

// Exchanges returns the names of all exchanges of a virtual host.
func (b *Broker) Exchanges(ctx context.Context, vhost string) ([]string, error) {
	return b.names(ctx, "exchanges", vhost)
}

// Queues returns the names of a virtual host's queues.
func (b *Broker) Queues(ctx context.Context, vhost string) ([]string, error) {
	return b.names(ctx, "queues", vhost)
}

func (b *Broker) names(ctx context.Context, kind, vhost string) ([]string, error) {
	var all []struct{ Name string }
	err := b.manage(ctx, http.MethodGet, "/api/"+kind+"/"+url.PathEscape(vhost)+"?columns=name", nil, &all)
	names := make([]string, len(all))
	for i, e := range all {
		names[i] = e.Name
	}
	return names, err
}

// AddUser creates a user who can only use AMQP in one virtual host. configure, write and read are
// regular expressions for names of objects; "" permits none.
func (b *Broker) AddUser(ctx context.Context, user, password, vhost, configure, write, read string) error {
	return b.AddTaggedUser(ctx, user, password, "", vhost, configure, write, read)
}

// AddTaggedUser is [Broker.AddUser] with tags, which also permit the management API. Commas
// separate tags.
func (b *Broker) AddTaggedUser(ctx context.Context, user, password, tags, vhost, configure, write, read string) error {
	err := b.manage(ctx, http.MethodPut, "/api/users/"+url.PathEscape(user), map[string]string{"password": password, "tags": tags}, nil)
	if err != nil {
		return err
	}
	return b.permit(ctx, user, vhost, configure, write, read)
}

// DeleteUser deletes a user.
func (b *Broker) DeleteUser(ctx context.Context, user string) error {
	return b.manage(ctx, http.MethodDelete, "/api/users/"+url.PathEscape(user), nil, nil)
}

func (b *Broker) permit(ctx context.Context, user, vhost, configure, write, read string) error {
	return b.manage(ctx, http.MethodPut, "/api/permissions/"+url.PathEscape(vhost)+"/"+url.PathEscape(user),
		map[string]string{"configure": configure, "write": write, "read": read}, nil)
}

// PermitTopics limits the routing keys that a user can use with a topic exchange. write is a
// regular expression for publishing, and read one for bindings.
func (b *Broker) PermitTopics(ctx context.Context, user, vhost, exchange, write, read string) error {
	return b.manage(ctx, http.MethodPut, "/api/topic-permissions/"+url.PathEscape(vhost)+"/"+url.PathEscape(user),
		map[string]string{"exchange": exchange, "write": write, "read": read}, nil)
}

// ImportDefinitions imports a definitions file in JSON.
func (b *Broker) ImportDefinitions(ctx context.Context, definitions []byte) error {
	return b.manage(ctx, http.MethodPost, "/api/definitions", json.RawMessage(definitions), nil)
}
