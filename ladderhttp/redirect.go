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
	if err != nil || client.CheckRedirect != nil {
		return response, target, err
	}
	if redirect := redirectThatChangedMethod(request, response); redirect != nil {
		_ = response.Body.Close()
		redirect.Body = http.NoBody // the transport has closed it
		return redirect, redirect.Request.URL, nil
	}
	return response, target, nil
}

// redirectThatChangedMethod returns the redirect after which the method was another one, or nil.
// A transport with a client of its own follows redirects without asking our CheckRedirect.
func redirectThatChangedMethod(request *http.Request, response *http.Response) *http.Response {
	for next := response.Request; next != nil && next.Response != nil; next = next.Response.Request {
		redirect := next.Response
		if redirect == request.Response { // request is a clone, and this redirect belongs to its original
			return nil
		}
		if redirect.Request != nil && methodOf(redirect.Request) != methodOf(next) {
			return redirect
		}
	}
	return nil
}

func methodOf(request *http.Request) string { return cmp.Or(request.Method, http.MethodGet) }

func followOnlyGetAndHead(_ *http.Request, via []*http.Request) error {
	method := methodOf(via[0])
	onlyReads := method == http.MethodGet || method == http.MethodHead
	if onlyReads && len(via) < maxRedirects {
		return nil
	}
	return http.ErrUseLastResponse
}
