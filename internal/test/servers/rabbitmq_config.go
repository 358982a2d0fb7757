package main

import (
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/rabbitladder/ladder/internal/test/testserver"
)

// A profile is the configuration of a broker, apart from its addresses, names and paths.
type profile struct {
	config   string // rabbitmq.conf
	advanced string // advanced.config
	plugins  string // enabled_plugins
	flags    string // of Erlang
	durable  bool   // the data must be on disk
	preload  testserver.Preload
}

// noTerms is an Erlang configuration file that sets nothing.
const noTerms = "[].\n"

// profileOf returns the profile for tests, or the durable one for benchmarks. That keeps RabbitMQ's
// defaults where it can. Benchmarks connect as guest, create virtual hosts through the management
// API, and fail if a message seems early (see testFlags).
func profileOf(durable bool) profile {
	if durable {
		return profile{config: "loopback_users = none\n", advanced: noTerms, plugins: "[rabbitmq_management].\n", flags: "+c false", durable: true}
	}
	return profile{config: testConfig, advanced: testAdvanced, plugins: "[rabbitmq_management,rabbitmq_prometheus].\n", flags: testFlags}
}

// settings returns what the profile sets, by the place where it is set.
func (p profile) settings() map[string]string {
	all := map[string]string{"rabbitmq.conf": p.config, "advanced.config": p.advanced, "enabled_plugins": p.plugins, "Erlang flags": p.flags}
	maps.DeleteFunc(all, func(_, content string) bool { return content == noTerms })
	return all
}

// envConfig returns rabbitmq-env.conf for a node that finds the preload's library at a path. Only
// RabbitMQ's scripts read that file, so an image's entrypoint runs without the library.
func (p profile) envConfig(library string) string {
	var config strings.Builder
	if !p.durable {
		config.WriteString(batchScheduling)
	}
	if p.preload.Library != "" {
		for _, variable := range append([]string{"LD_PRELOAD=" + library}, p.preload.Env...) {
			fmt.Fprintf(&config, "export %q\n", variable)
		}
	}
	return config.String()
}

// batchScheduling does for a broker on Linux what .ci/run does for the tests: a thread that wakes
// up does not interrupt a running one. A container would not inherit that policy.
const batchScheduling = "chrt --batch --pid 0 $$ 2>/dev/null || true\n"

// testFlags stop idle schedulers of Erlang from spinning, which would take CPU time from the
// tests. They also make Erlang follow changes of the machine's clock at once. By default it lags
// for a minute or more, and messages seem to be early.
const testFlags = "+sbwt none +sbwtdcpu none +sbwtdio none +c false"

// testConfig is the part of rabbitmq.conf that the tests' brokers share:
//   - guest can connect from outside a container.
//   - A disk that is almost full does not block publishers.
//   - A cluster notices a silent node after eight seconds instead of sixty.
//   - Statistics are two seconds old instead of five.
//   - A cluster that keeps its metadata in Mnesia heals by itself.
//   - Connections and queues are not logged. That would cost a tenth of the broker's CPU time.
const testConfig = `loopback_users = none
disk_free_limit.absolute = 50MB
net_ticktime = 8
collect_statistics_interval = 2000
cluster_partition_handling = autoheal
log.default.level = warning
log.console.level = warning
`

// testAdvanced is the file advanced.config of the tests' brokers. It has settings that
// rabbitmq.conf does not support.
//
// quorum_tick_interval keeps its default of five seconds, although that delays the statistics of
// quorum queues. With one second, RabbitMQ 3.10.8 crashed queues whose declaration took longer on a
// busy machine, and then refused to declare others.
//
// A dead-letter worker retries a message if no queue has confirmed it within ten seconds, instead
// of three minutes. Shorter times risk duplicates, because a healthy node on a busy machine can
// take seconds to confirm. Tests that wait for a retry set their own time.
//
// Nothing is synced to the disk. Killed processes lose nothing by that.
const testAdvanced = `[
	{rabbit, [{dead_letter_worker_publisher_confirm_timeout, 10000}]},
	{ra, [{wal_sync_method, none}]}
].
`

// joinConfig is the part of rabbitmq.conf that makes a node join the cluster of another one at its
// first start.
func joinConfig(first string) string {
	return "cluster_formation.peer_discovery_backend = classic_config\n" +
		"cluster_formation.classic_config.nodes.1 = " + first + "\n"
}

// listenConfig is the part of rabbitmq.conf that makes a node listen on 127.0.0.1 alone. ports are
// those for AMQP, management and Prometheus.
func listenConfig(ports []int) string {
	return fmt.Sprintf(`listeners.tcp.1 = 127.0.0.1:%d
management.tcp.ip = 127.0.0.1
management.tcp.port = %d
prometheus.tcp.ip = 127.0.0.1
prometheus.tcp.port = %d
`, ports[0], ports[1], ports[2])
}

// loopbackEnvironment is the environment of a node that only this machine can reach. The first port
// is that of epmd, Erlang's port mapper, and the second one is for other nodes.
func (p profile) loopbackEnvironment(name string, epmd, port int) []string {
	const loopback = "-kernel inet_dist_use_interface {127,0,0,1}"
	return []string{
		"ERL_EPMD_PORT=" + strconv.Itoa(epmd),
		"ERL_EPMD_ADDRESS=127.0.0.1",
		"RABBITMQ_NODENAME=" + name,
		"RABBITMQ_DIST_PORT=" + strconv.Itoa(port),
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=" + p.flags + " " + loopback,
		"RABBITMQ_CTL_ERL_ARGS=" + loopback,
	}
}
