package ladderhttp

import (
	"cmp"
	"net/http"
	"net/url"
)

const maxRedirects = 10 // as in net/http

// send is client.Do with our rule for redirects. It also returns the URL that it has tried last.
func send(client *http.Client, request *http.Request) (*http.Response, *url.URL, error) {
	check := client.CheckRedirect
	if check == nil {
		check = followOnlyGetAndHead
	}
	target := request.URL
	copied := *client // other goroutines use the caller's client
	copied.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		if err := check(next, via); err != nil {
			return err
		}
		target = next.URL
		return nil
	}
	response, err := copied.Do(request) //nolint:gosec // the caller chooses the URL
	return response, target, err
}

func followOnlyGetAndHead(_ *http.Request, via []*http.Request) error {
	method := cmp.Or(via[0].Method, http.MethodGet)
	onlyReads := method == http.MethodGet || method == http.MethodHead
	if onlyReads && len(via) < maxRedirects {
		return nil
	}
	return http.ErrUseLastResponse
}
