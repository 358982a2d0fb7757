package ladderui_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

// A webKit is a window of WebKit, the engine of Safari. The protocol that drives it is described at
// https://www.w3.org/TR/webdriver2/.
type webKit struct {
	testing.TB
	session string // the URL that the paths of all commands extend
}

// enterKey is WebDriver's code for the key Enter.
const enterKey = "\uE007"

// newWebKit starts a browser, which ends with the test.
func newWebKit(tb testing.TB) *webKit {
	tb.Helper()
	testserver.Slow(tb)
	driver := startWebDriver(tb)
	// With any other strategy, commands would wait for the end of a page that is still arriving.
	parameters := json.RawMessage(`{"capabilities": {"alwaysMatch": {"pageLoadStrategy": "none"}}}`)
	var session struct {
		ID string `json:"sessionId"`
	}
	require.NoError(tb, callWebDriver(driver+"/session", parameters, &session))
	return &webKit{TB: tb, session: driver + "/session/" + session.ID}
}

// driverScript runs the driver on a virtual screen, and ends its own process group when its input
// ends. The browser therefore also ends if the tests panic or are killed.
const driverScript = `
xvfb-run --auto-servernum --error-file=/dev/stderr WebKitWebDriver --host=127.0.0.1 --port="$1" &
read -r _
trap "" TERM
kill 0`

// startWebDriver starts WebKit's driver, and returns its URL.
func startWebDriver(tb testing.TB) string {
	tb.Helper()
	for _, program := range []string{"WebKitWebDriver", "xvfb-run", "xauth"} {
		_, err := exec.LookPath(program)
		if err != nil && os.Getenv("CI") == "" {
			tb.Skipf("there is no %s: run scripts/ensure-webkit", program)
		}
		require.NoError(tb, err)
	}
	port := freePort(tb)
	home := tb.TempDir()
	var output bytes.Buffer
	driver := exec.Command("sh", "-c", driverScript, "sh", port)
	driver.Env = []string{
		"PATH=" + os.Getenv("PATH"),
		"HOME=" + home,
		"TMPDIR=" + home,
		"WEBKIT_DISABLE_COMPOSITING_MODE=1", // the virtual screen has no GPU
	}
	driver.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	driver.Stderr = &output // all processes inherit this pipe, so Wait waits for all of them
	driver.WaitDelay = testwait.Limit
	input, err := driver.StdinPipe()
	require.NoError(tb, err)
	require.NoError(tb, driver.Start())
	tb.Cleanup(func() {
		assert.NoError(tb, input.Close())
		assert.NoError(tb, driver.Wait())
		if tb.Failed() {
			tb.Logf("the output of WebKit:\n%s", &output)
		}
	})

	address := net.JoinHostPort("127.0.0.1", port)
	isListening := func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	}
	require.True(tb, testwait.Poll(testwait.Limit, isListening), "WebKit's driver has not started")
	return "http://" + address
}

func freePort(tb testing.TB) string {
	tb.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(tb, err)
	require.NoError(tb, listener.Close())
	return fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
}

// callWebDriver sends a command, and decodes its value into result, unless result is nil.
func callWebDriver(url string, parameters, result any) error {
	body, err := json.Marshal(parameters)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), stepLimit)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Close = true // an idle connection would keep two goroutines
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()

	var answer struct{ Value json.RawMessage }
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, answer.Value)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(answer.Value, result)
}

func (w *webKit) do(command string, parameters map[string]string) {
	w.Helper()
	require.NoError(w, callWebDriver(w.session+command, parameters, nil))
}

func (w *webKit) resize(width, height int) {
	w.Helper()
	require.NoError(w, callWebDriver(w.session+"/window/rect", map[string]int{"width": width, "height": height}, nil))
}

// eval decodes the value of an expression into result. It can fail between two pages.
func (w *webKit) eval(expression string, result any) error {
	parameters := map[string]any{"script": "return " + expression, "args": []any{}}
	return callWebDriver(w.session+"/execute/sync", parameters, result)
}

// text returns the visible text of the page, or of the part that has arrived.
func (w *webKit) text() (text string) {
	w.Helper()
	require.NoError(w, w.eval(`document.body.innerText`, &text))
	return text
}

func (w *webKit) isTrue(condition string) (isTrue bool) {
	w.Helper()
	require.NoError(w, w.eval(condition, &isTrue))
	return isTrue
}

// waitFor waits until an expression is true.
func (w *webKit) waitFor(condition string) {
	w.Helper()
	var err error
	holds := func() (isTrue bool) {
		err = w.eval(condition, &isTrue)
		return err == nil && isTrue
	}
	if !testwait.Poll(testwait.Limit, holds) {
		require.Failf(w, "waited in vain", "%s: %v\n%s", condition, err, w.text())
	}
}

// sees waits until the page shows a text. The page need not be complete.
func (w *webKit) sees(text string) {
	w.Helper()
	w.waitFor(fmt.Sprintf(`document.body.innerText.includes(%q)`, text))
}

// leave calls navigate, and waits until the next page begins to arrive.
func (w *webKit) leave(navigate func()) {
	w.Helper()
	require.NoError(w, w.eval(`document.leaving = true`, nil))
	navigate()
	w.waitFor(`!document.leaving`)
}

// waitUntilLoaded waits for the end of the page.
func (w *webKit) waitUntilLoaded() {
	w.Helper()
	w.waitFor(`document.readyState === "complete"`)
}

// startOpening waits only for the beginning of a page.
func (w *webKit) startOpening(url string) {
	w.Helper()
	w.leave(func() { w.do("/url", map[string]string{"url": url}) })
}

func (w *webKit) open(url string) {
	w.Helper()
	w.startOpening(url)
	w.waitUntilLoaded()
}

// reload does what the browser's button does. Unlike Safari, this browser does not ask before it
// sends a form again.
func (w *webKit) reload() {
	w.Helper()
	w.leave(func() { w.do("/refresh", map[string]string{}) })
	w.waitUntilLoaded()
}

// click clicks on what an XPath expression finds. It does not wait for a page.
func (w *webKit) click(path string) {
	w.Helper()
	w.do(w.find(path)+"/click", map[string]string{})
}

// submit clicks on a button, and waits for the page that this loads.
func (w *webKit) submit(path string) {
	w.Helper()
	w.leave(func() { w.click(path) })
	w.waitUntilLoaded()
}

// press focuses what an XPath expression finds, and presses a key.
func (w *webKit) press(path, key string) {
	w.Helper()
	w.do(w.find(path)+"/value", map[string]string{"text": key})
}

// find returns the path that the commands for an element begin with.
func (w *webKit) find(path string) string {
	w.Helper()
	var element struct {
		ID string `json:"element-6066-11e4-a52e-4f735466cecf"` // the protocol prescribes this key
	}
	parameters := map[string]string{"using": "xpath", "value": path}
	require.NoError(w, callWebDriver(w.session+"/element", parameters, &element))
	return "/element/" + element.ID
}
