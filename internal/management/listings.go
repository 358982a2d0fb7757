package management

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
)

// Queues lists the queues of a virtual host whose names match a regular expression. The results
// only have the fields of queueColumns.
func (c *Client) Queues(ctx context.Context, vhost, pattern string) ([]Queue, error) {
	return listMatching[Queue](ctx, c, "/api/queues/"+url.PathEscape(vhost), pattern, "columns="+queueColumns)
}

const queueColumns = "name,type,durable,auto_delete,exclusive,arguments,effective_policy_definition,policy,operator_policy,leader,members,online,state,node,consumers," +
	"messages,messages_ready,messages_unacknowledged,messages_delayed,last_delayed_at,messages_dlx,message_bytes_ready,message_bytes_dlx"

// QuorumQueues returns the quorum queues whose names match a regular expression, keyed by name. The
// fields Leader, Members and Online are up to date. Other requests take these fields partly from
// statistics, which stay unchanged for a minute after a queue has stopped.
func (c *Client) QuorumQueues(ctx context.Context, vhost, pattern string) (map[string]Queue, error) {
	all, err := listMatching[Queue](ctx, c, "/api/queues/"+url.PathEscape(vhost), pattern, "disable_stats=true&columns=name,type,leader,members,online")
	queues := map[string]Queue{}
	for _, q := range all {
		if q.Type == "quorum" && len(q.Members) > 0 {
			queues[q.Name] = q
		}
	}
	return queues, err
}

// Names lists the names in a virtual host that match a pattern. kind is "queues" or "exchanges".
func (c *Client) Names(ctx context.Context, kind, vhost string, pattern *regexp.Regexp) (names []string, err error) {
	all, err := listMatching[Queue](ctx, c, "/api/"+kind+"/"+url.PathEscape(vhost), pattern.String(), "columns=name")
	for _, found := range all {
		names = append(names, found.Name)
	}
	return names, err
}

// Exchanges lists the exchanges of a virtual host whose names match a regular expression.
func (c *Client) Exchanges(ctx context.Context, vhost, names string) ([]Exchange, error) {
	const options = "disable_stats=true&columns=name,type,durable,auto_delete,internal,arguments,policy"
	return listMatching[Exchange](ctx, c, "/api/exchanges/"+url.PathEscape(vhost), names, options)
}

// exchangeListingPattern matches the path of a request for a virtual host's exchanges.
var exchangeListingPattern = regexp.MustCompile(`^/api/exchanges/[^/]+\?`)

// IsFailedExchangeListing reports whether the broker has failed with an internal error while it
// listed exchanges.
func IsFailedExchangeListing(err error) bool {
	failed, ok := errors.AsType[*StatusError](err)
	return ok && failed.Status == http.StatusInternalServerError && exchangeListingPattern.MatchString(failed.Path)
}

// Totals returns a virtual host's queues, keyed by name, with the counts Messages, Ready and
// Unacknowledged. It works even if statistics are off, because the broker asks each queue. Queues
// that answer slowly are left out. The counts are up to five seconds old.
func (c *Client) Totals(ctx context.Context, vhost string) (map[string]Queue, error) {
	const query = "?disable_stats=true&enable_queue_totals=true&columns=name,messages,messages_ready,messages_unacknowledged"
	all, err := get[[]Queue](ctx, c, "/api/queues/"+url.PathEscape(vhost)+query, needsManagement)
	totals := make(map[string]Queue, len(all))
	for _, q := range all {
		totals[q.Name] = q
	}
	return totals, err
}

const (
	// pageSize is the largest page that RabbitMQ allows.
	pageSize = 500
	// RabbitMQ filters by name only in paginated requests, and sorts all objects again for each
	// page. Beyond maxPages, it is faster to fetch all objects at once and filter them here.
	maxPages = 4
)

// listMatching lists objects whose names match a regular expression. options is a URL query string.
func listMatching[T interface{ name() string }](ctx context.Context, c *Client, path, names, options string) (all []T, err error) {
	pattern, err := regexp.Compile(names)
	if err != nil {
		return nil, err
	}
	type page struct {
		Items []T `json:"items"`
		Count int `json:"page_count"`
	}
	path += "?" + options
	query := url.Values{"name": {names}, "use_regex": {"true"}, "page_size": {strconv.Itoa(pageSize)}}
	pages := 1
	for n := 1; n <= pages && pages <= maxPages; n++ {
		query.Set("page", strconv.Itoa(n))
		p, err := get[page](ctx, c, path+"&"+query.Encode(), needsManagement)
		if err != nil {
			return nil, err
		}
		all = append(all, p.Items...)
		pages = p.Count
	}
	if pages > maxPages {
		all, err = get[[]T](ctx, c, path, needsManagement)
	}
	// The broker's filter ignores case, so even paginated results must be filtered here.
	return slices.DeleteFunc(all, func(found T) bool { return !pattern.MatchString(found.name()) }), err
}

func (q Queue) name() string    { return q.Name }
func (e Exchange) name() string { return e.Name }
