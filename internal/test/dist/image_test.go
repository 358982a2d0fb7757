package dist

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/test/testserver"
	"github.com/rabbitladder/ladder/internal/test/testwait"
)

var builtImage struct {
	sync.Once
	name string
}

// image returns the name of an image that is built as docs/reference/command.md says. That needs no
// registry.
func image(t *testing.T) string {
	t.Helper()
	archive := filepath.Join(archives(t), linuxArchive)
	if err := exec.CommandContext(t.Context(), "docker", "info").Run(); err != nil {
		testserver.GiveUp(t, fmt.Errorf("a Docker engine is %w: %w", testserver.ErrUnavailable, err))
	}
	builtImage.Do(func() {
		name := "ladder-test:" + rand.Text()
		run(t, "sh", "-c", `docker build -t "$0" - <"$1"`, name, archive)
		brokertest.AfterTests(t, exec.Command("docker", "rmi", "--force", name).Run)
		builtImage.name = name
	})
	require.NotEmpty(t, builtImage.name, "the build has failed in another test")
	return builtImage.name
}

// inContainer returns a command line that starts ladder with variables, and with more flags of Docker.
// The container uses this machine's network, because the broker only listens on 127.0.0.1.
func inContainer(t *testing.T, variables []string, flags ...string) []string {
	t.Helper()
	line := []string{"docker", "run", "--rm", "--network", "host", "--read-only", "--cap-drop", "ALL"}
	for _, variable := range variables {
		line = append(line, "--env", variable)
	}
	return slices.Clip(slices.Concat(line, flags, []string{image(t)}))
}

func TestImagePassesTheCanary(t *testing.T) {
	t.Parallel()
	declareAndTest(t, inContainer(t, settings(t)))
}

func TestImageHasAnOrdinaryUser(t *testing.T) {
	t.Parallel()
	config := run(t, "docker", "image", "inspect", "--format", "{{.Config.User}} {{.Config.Env}}", image(t))
	assert.Regexp(t, `^65532:65532 .*TMPDIR=/home/ladder\b`, config)
	container := run(t, "docker", "create", image(t))
	defer run(t, "docker", "rm", container)
	listed := run(t, "sh", "-c", `docker export "$0" | tar --list --verbose --numeric-owner`, container)
	assert.Regexp(t, `(?m)^drwx\S+ 65532/65532 .* home/ladder/$`, listed, "the user can write temporary files")
}

func TestImageKnowsTimeZones(t *testing.T) {
	t.Parallel()
	ladder := inContainer(t, append(settings(t), "TZ=Asia/Kolkata"))
	before := time.Now().Truncate(time.Second)
	out := run(t, append(ladder, "publish", "email", "0s", "--declare", "--body", "now")...)
	_, printed, _ := strings.Cut(out, " at ")
	due, err := time.ParseInLocation(time.DateTime, printed, time.FixedZone("IST", int((5*time.Hour+30*time.Minute).Seconds())))
	require.NoError(t, err, out)
	assert.WithinRange(t, due, before, time.Now())
}

func TestImageTrustsAPrivateCA(t *testing.T) {
	t.Parallel()
	address, certificate := brokertest.OverTLS(t, brokertest.VHost(t))
	file := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw}), 0o644))
	ladder := inContainer(t, []string{"LADDER_URL=" + address, "LADDER_LEVELS=2"}, "--volume", file+":/ca.pem:ro")
	assert.Contains(t, fail(t, append(ladder, "declare")...), "certificate signed by unknown authority")
	assert.Contains(t, run(t, append(ladder, "declare", "--ca", "/ca.pem")...), "is declared")
}

// No public CA signs a certificate for a test. So the server's certificate only has the name of one as
// its issuer. The command refuses it, and its error shows that it has tried that CA's real key.
func TestImageKnowsPublicCAs(t *testing.T) {
	t.Parallel()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	issuer := pkix.Name{Country: []string{"US"}, Organization: []string{"Internet Security Research Group"}, CommonName: "ISRG Root X2"}
	template := &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: issuer}, key.Public(), key)
	require.NoError(t, err)
	server := httptest.NewUnstartedServer(nil)
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: key}}}
	server.StartTLS()
	defer server.Close()

	ladder := inContainer(t, []string{"LADDER_URL=amqps://guest:guest@" + server.Listener.Addr().String() + "/"})
	assert.Contains(t, fail(t, append(ladder, "declare")...), `candidate authority certificate "ISRG Root X2"`)
}

// The container has its own network, with a published port. The page also answers without a broker.
func TestImageServesThePage(t *testing.T) {
	t.Parallel()
	container := run(t, "docker", "create", "--publish", "127.0.0.1::8090", image(t), "ui", "--listen", "0.0.0.0", "--port", "8090")
	defer run(t, "docker", "rm", "--force", container)
	attached := exec.CommandContext(testwait.Context(t), "docker", "start", "--attach", container)
	stdout, err := attached.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, attached.Start())
	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	address, err := url.Parse(strings.TrimSpace(strings.TrimPrefix(line, "The page is at ")))
	require.NoError(t, err)
	require.Equal(t, "127.0.0.1:8090", address.Host)

	address.Host = run(t, "docker", "port", container, "8090")
	request, err := http.NewRequestWithContext(testwait.Context(t), http.MethodGet, address.String(), http.NoBody)
	require.NoError(t, err)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	page, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	assert.Contains(t, string(page), "<title>")

	run(t, "docker", "stop", container)
	assert.NoError(t, attached.Wait(), "the command ends at SIGTERM")
}
