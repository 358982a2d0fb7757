package management

import (
	"context"
	"net/url"
	"regexp"
)

// Names lists the "queues" or "exchanges" of a virtual host whose names match a pattern.
func (c *Client) Names(ctx context.Context, kind, vhost string, pattern *regexp.Regexp) (names []string, err error) {
	type named struct {
		Name string `json:"name"`
	}
	all, err := pages[named](ctx, c, "/api/"+kind+"/"+url.PathEscape(vhost), needsManagement, url.Values{
		"name": {pattern.String()}, "use_regex": {"true"}, "columns": {"name"},
	})
	for _, found := range all {
		if pattern.MatchString(found.Name) { // the broker ignores case
			names = append(names, found.Name)
		}
	}
	return names, err
}
