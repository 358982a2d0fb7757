package ladderui_test

import (
	"context"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// ask sends a request as a browser does, and returns the status and the text.
func (s *site) ask(method, path string, form url.Values, headers ...string) (int, string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), stepLimit)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, s.server.URL+"/admin/ladder/"+path, strings.NewReader(form.Encode()))
	require.NoError(s, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(s, err)
	defer response.Body.Close() //nolint:errcheck // the body was read
	text, err := io.ReadAll(response.Body)
	require.NoError(s, err)
	require.Contains(s, response.Header.Get("Content-Security-Policy"), "default-src 'none'; script-src 'self'; style-src 'self'")
	return response.StatusCode, string(text)
}

func (s *site) get(path string) string {
	s.Helper()
	_, text := s.ask(http.MethodGet, path, nil)
	return text
}

// await repeats a GET request until its answer has a text.
func (s *site) await(path, text string) (page string) {
	s.Helper()
	testwait.Poll(stepLimit, func() bool {
		_, page = s.ask(http.MethodGet, path, nil)
		return strings.Contains(page, text)
	})
	require.Contains(s, page, text)
	return page
}

// A visitor keeps cookies as a browser does, but follows no redirect.
type visitor struct {
	*site
	client   *http.Client
	referrer string
}

func (s *site) newVisitor() visitor {
	s.Helper()
	jar, err := cookiejar.New(nil)
	require.NoError(s, err)
	stop := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return visitor{site: s, client: &http.Client{Jar: jar, CheckRedirect: stop, Timeout: stepLimit}}
}

type answer struct {
	status int
	header http.Header
	text   string
}

func (v visitor) send(method, path string, form url.Values) answer {
	v.Helper()
	request, err := http.NewRequestWithContext(v.Context(), method, v.server.URL+"/admin/ladder/"+path, strings.NewReader(form.Encode()))
	require.NoError(v, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.Header.Set("Referer", v.referrer)
	response, err := v.client.Do(request)
	require.NoError(v, err)
	defer response.Body.Close() //nolint:errcheck // the body was read
	page, err := io.ReadAll(response.Body)
	require.NoError(v, err)
	require.NotContains(v, string(page), "<script>")
	return answer{response.StatusCode, response.Header, plainly(string(page))}
}

func (v visitor) load(path string) string {
	v.Helper()
	return v.send(http.MethodGet, path, nil).text
}

// submit posts a form with the hidden field that allows a redirect.
func (v visitor) submit(path string, form url.Values) answer {
	v.Helper()
	form.Set("redirect", "")
	return v.send(http.MethodPost, path, form)
}

func doing(what string) url.Values { return url.Values{"do": {what}} }

// seenIn returns the form of a confirmation.
func seenIn(page string) url.Values {
	return url.Values{"seen": found(page, `name="seen" value="([^"]*)"`)}
}

func prefixPath(prefix, action, by string) string {
	return "prefix?" + url.Values{"destination": {destination}, "prefix": {prefix}, "action": {action}, "by": {by}}.Encode()
}

// found returns the first group of each match of a pattern in a page.
func found(page, pattern string) (all []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(page, -1) {
		all = append(all, html.UnescapeString(match[1]))
	}
	return all
}

var reasonsTable = regexp.MustCompile(`(?s)<table class="rows reasons">.*?</table>`)

// plainly returns the text of some HTML, with single spaces.
func plainly(markup string) string {
	return strings.Join(strings.Fields(html.UnescapeString(tags.ReplaceAllString(markup, " "))), " ")
}

// reasons waits until the overview's table of reasons has a text, and returns all of it.
func (s *site) reasons(want string) (table string) {
	s.Helper()
	testwait.Poll(stepLimit, func() bool {
		_, page := s.ask(http.MethodGet, "", nil)
		table = plainly(reasonsTable.FindString(page))
		return strings.Contains(table, want)
	})
	require.Contains(s, table, want)
	return table
}

// messageLinks returns the paths of the pages of a queue's messages, oldest first.
func (s *site) messageLinks(queue string) []string {
	s.Helper()
	links := found(s.get("messages?queue="+queue), `href="(message\?[^"]+)"`)
	require.NotEmpty(s, links)
	return slices.Compact(links) // a row links to its message twice
}
