package docs

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Without a virtual host, RabbitMQ's commands act on "/". The documents have a placeholder, so that
// a command fails if it is pasted unchanged.
func TestCommandsNameTheirVirtualHost(t *testing.T) {
	t.Parallel()
	forWholeBroker := []string{
		"enable_feature_flag", "export_definitions", "import_definitions", "forget_cluster_node",
		"stop_app", "start_app", "list_channels",
	}
	command := regexp.MustCompile(`rabbitmq(?:ctl|-queues|-streams)\s+(\w+_\w+)\b([^:].{0,20})`)
	texts, checked := files(t, ".go"), 0
	maps.Copy(texts, files(t, ".md"))
	for name, text := range texts {
		if strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "internal/test/") {
			continue
		}
		text = regexp.MustCompile(`(?m)^\s*//.*`).ReplaceAllString(text, "")
		for _, found := range command.FindAllStringSubmatch(text, -1) {
			if !slices.Contains(forWholeBroker, found[1]) {
				assert.Regexp(t, `^ ((-p|--vhost) '?VHOST|%(\[1\])?s)`, found[2], "%s: %s", name, found[0])
				checked++
			}
		}
	}
	assert.NotZero(t, checked)
}

// The trial servers have well-known passwords.
func TestContainersListenOnlyOnLoopback(t *testing.T) {
	t.Parallel()
	for name, document := range files(t, ".md") {
		assert.Empty(t, regexp.MustCompile(`docker run .*-p \d+:`).FindAllString(document, -1), name)
	}
}

// The documents use only options that curl 7.81, of Ubuntu 22.04, has. It lacks --json, for example.
func TestCurlCommandsWorkOnUbuntu2204(t *testing.T) {
	t.Parallel()
	known := []string{"-d", "-LO", "--data-binary", "--fail", "--header", "--request", "--user"}
	for name, document := range files(t, ".md") {
		for _, command := range regexp.MustCompile("\\bcurl (?:\\\\\n|[^`|\n])*").FindAllString(document, -1) {
			for word := range strings.FieldsSeq(command) {
				if strings.HasPrefix(word, "-") {
					assert.Contains(t, known, word, "%s: add the option to the list only if curl 7.81 has it", name)
				}
			}
			if strings.Contains(command, "/api/") && strings.Contains(command, " @") {
				assert.Contains(t, command, "Content-Type: application/json", "%s: RabbitMQ demands this header", name)
			}
		}
	}
}
