# Pinned, so that everyone and CI see the same findings.
GOLANGCI_LINT_VERSION := v2.15.0
GOTESTSUM_VERSION     := v1.13.0

GO       ?= go
FUZZTIME ?= 1m
SOAKTIME ?= 5m
# More flags for go test, for example: make test TESTFLAGS='-run TestPublish -v'
TESTFLAGS ?=
# What make bench measures and where it writes: see bench/main.go. BENCHFLAGS=-quick takes two minutes and writes nothing.
BENCHFLAGS ?= -out docs/performance

GOLANGCI_LINT := $(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI_LINT_VERSION)
WITHBROKER    := $(GO) run ./internal/test/withbroker --

# The race detector needs cgo and a C compiler.
RACE := $(shell test "$$($(GO) env CGO_ENABLED)" = 1 && command -v "$$($(GO) env CC)" >/dev/null && echo -race)

# WITHBROKER for tests. It is built with the race detector too, so it shares their build cache.
WITHRACE = $(GO) run $(RACE) ./internal/test/withbroker --

INTEGRATION := $(addprefix ./internal/test/integration/,operating publishing consuming)

# The packages that wait longest begin.
PACKAGES := $(INTEGRATION) ./cmd/ladder/... ./... ./examples/observability/... ./examples/watermill/... ./internal/test/servers/... ./ladderotel/... ./ladderwatermill/...

# The modules that need PostgreSQL or a browser. A few tests of cmd/ladder do, too; without one, make test skips them.
MODULES := ./bench/... ./timer/... ./examples/timers/... ./ladderui/...

# Tests wait for brokers most of the time, so more of them run at once than there may be cores. make lint vets.
TESTARGS = $(RACE) -vet=off -ldflags='-s -w' -p 4 -timeout 20m
ifdef EVENTS
# For CI: a failed test runs once more on its own, and all that happens goes to the file EVENTS.
GOTEST = $(GO) run gotest.tools/gotestsum@$(GOTESTSUM_VERSION) --jsonfile='$(EVENTS)' --rerun-fails=1 --rerun-fails-abort-on-data-race \
	--packages='$(PACKAGES)' -- $(TESTARGS)
else
GOTEST = $(GO) test $(PACKAGES) $(TESTARGS)
endif

# The race detector would keep each package for a second at its end, for goroutines that none leaves behind.
export GORACE = atexit_sleep_ms=0

.DEFAULT_GOAL := help

.PHONY: help
help: ## print this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: demo
demo: ## watch messages with all kinds of delays arrive, on a broker that it finds or installs
	@scripts/ensure-broker
	@$(WITHBROKER) sh -c '$(GO) run ./examples/quickstart && if [ -t 1 ]; then $(GO) run ./ladderui/example; fi'

# Tests whose names begin with TestFault kill brokers or take long. go list compiles everything first, so that no test competes with
# the compiler. GOGC saves the compiler a sixth of its time.
.PHONY: test
test: ## run the tests on a real broker that it finds or installs, in four to six minutes
	@scripts/ensure-broker
	@scripts/ensure-promtool
	@$(if $(RACE),,echo 'make test: without the race detector, since no C compiler was found' >&2)
	@GOGC=400 $(GO) list $(RACE) -export -test $(PACKAGES) >/dev/null
	@$(WITHRACE) $(GOTEST) -skip '^TestFault' -parallel 10 $(TESTFLAGS)

# Before RabbitMQ 4.4 a stand-in holds the messages. -parallel counts for each of the three packages.
.PHONY: test-holding
test-holding: PACKAGES = $(INTEGRATION) ./internal/test/integration/rig
test-holding: ## run the integration tests with holding queues, on any version of RabbitMQ
	@scripts/ensure-broker
	@LADDER_HOLDING=on $(WITHRACE) $(GOTEST) -skip '^TestFault' -parallel 6 $(TESTFLAGS)

.PHONY: test-modules
test-modules: PACKAGES = $(MODULES)
test-modules: ## run the tests of the modules that need PostgreSQL or a browser, which it finds or installs
	@scripts/ensure-broker
	@scripts/ensure-postgres
	@scripts/ensure-chromium
	@$(WITHRACE) $(GOTEST) -parallel 12 $(TESTFLAGS)

# Each package starts up to four private brokers or clusters. With more than two packages at a time, a restart takes over a minute.
.PHONY: test-faults
test-faults: PACKAGES = $(INTEGRATION) $(filter-out $(MODULES:...=%) ./ladderwatermill/,$(sort $(dir $(shell grep -rl --include='*_test.go' '^func TestFault' .))))
test-faults: ## kill brokers, split clusters and cut networks, for ten minutes
	@scripts/ensure-broker
	@scripts/ensure-promtool
	@$(WITHRACE) $(GOTEST) -tags grafana -run '^TestFault' -p 2 -parallel 4 $(TESTFLAGS)

# Watermill's tests have a data race of their own. With the tag stress they wait longer.
.PHONY: test-watermill
test-watermill: PACKAGES = ./ladderwatermill
test-watermill: RACE =
test-watermill: ## run the tests that Watermill has for each Pub/Sub, in two minutes
	@scripts/ensure-broker
	@$(GOTEST) -tags stress -run '^TestFault' $(TESTFLAGS)

# The cache of go test does not see the code that these tests build.
.PHONY: compat
compat: PACKAGES = ./internal/test/compat
compat: RACE =
compat: ## check that the programs and the data of each release still work
	@scripts/ensure-broker
	@scripts/ensure-postgres
	@$(GOTEST) -count=1 -parallel 4 $(TESTFLAGS)

.PHONY: lint
lint: ## vet, lint and check the format
	$(GO) vet $(PACKAGES) $(MODULES) ./internal/test/compat
	$(GOLANGCI_LINT) run $(PACKAGES) $(MODULES) ./internal/test/compat
	$(GOLANGCI_LINT) fmt --diff

.PHONY: bench
bench: ## measure beside other ladders, bare amqp091-go and River for an hour; writes docs/performance
	@scripts/ensure-broker
	@scripts/ensure-postgres
	@$(WITHBROKER) $(GO) run ./bench $(BENCHFLAGS)

.PHONY: fuzz
fuzz: ## fuzz each target for FUZZTIME (default 1m)
	@set -e; for package in . ./internal/entry ./internal/journal ./internal/session ./internal/text/cause ./internal/text/commandline ./internal/text/textfile ./internal/text/timerlines ./internal/version ./cmd/ladder ./timer/internal/cron; do for target in $$($(GO) test -list '^Fuzz' $$package | grep '^Fuzz'); do \
		echo "$$target"; \
		$(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 100x $$package; \
	done; done

.PHONY: soak
soak: ## publish and consume through cut connections for SOAKTIME (default 5m), and look for what grows
	@scripts/ensure-broker
	@$(WITHBROKER) $(GO) test -run '^TestFaultSoak$$' -v -timeout 1h ./internal/test/integration/publishing -soak $(SOAKTIME)

.PHONY: golden
golden: ## write missing golden files, and docs/explain.html anew
	$(GO) test . ./ops ./ladderui -run TestGolden -update

.PHONY: fmt
fmt: ## format the code
	$(GOLANGCI_LINT) fmt
