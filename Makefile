# make help lists the targets that have a ## comment, under the headings that begin with ##@.

SHELL := /bin/sh
.DEFAULT_GOAL := help

VERSION ?= $(shell cat cmd/leat/VERSION)
COMMIT  := $(shell git describe --always --dirty --abbrev=12 --exclude='*' 2>/dev/null)

# The program that make build writes.
BINARY ?= bin/leat

# Arguments of leat serve, for example: make run ARGS='--listen 127.0.0.1:9000'
ARGS ?=

# Where make install puts bin/leat. Not every shell expands the ~ in PREFIX=~/.local.
PREFIX ?= $(if $(filter 0,$(shell id -u)),/usr/local,$(HOME)/.local)
BINDIR := $(DESTDIR)$(patsubst ~/%,$(HOME)/%,$(PREFIX))/bin

# Flags and packages of go test, for example: make test TESTFLAGS=-v PKG=./commands. ONLY names tests of any tier, as in
# make test PKG=./commands ONLY='TestA|TestB_Cost'.
TESTFLAGS ?=
PKG       ?=
ONLY      ?=

# make test LONG=1 adds the tests whose name ends in _Long, as CI does.
LONG ?=

# PREBUILT=1 says that the program has just been built, so that tests need not link their own.
ifdef PREBUILT
export LEAT_TEST_PROGRAM := $(abspath $(BINARY))
endif

# TEST_SEED=7 repeats the random choices of tests. .ci/run derives it from the commit.
ifdef TEST_SEED
export RAPID_SEED := $(TEST_SEED)
endif

# Another major version of PostgreSQL, for example: make test POSTGRES=18
ifdef POSTGRES
export LEAT_POSTGRES_BIN := $(or $(shell .ci/postgres $(POSTGRES)),$(error there is no PostgreSQL $(POSTGRES)))
endif

# How long make torture begins new rounds, and the seed of the first one; 0 draws it.
torture: TIME ?= 10m
SEED ?= 0

# What make torture runs on: a single PostgreSQL, patroni, or hosts, which needs root.
STACK ?=

# How many partitions the logs of make test-hostile begin with.
PARTITIONS ?= 4

# How long make soak runs, and how many messages it publishes each second.
soak: TIME ?= 1h
soak: RATE ?= 200

# How many events the log of make history has. VERIFY=false leaves out verify and rebuild, which take longest.
EVENTS ?= 10000000
VERIFY ?= true

# How many messages wait in the databases that make upgrade upgrades.
MESSAGES ?= 100000,2000000

# How many random calls make amqp compares, and the rounds of the seed that it replays instead, as in ROUNDS=10,19.
CALLS  ?= 3000
ROUNDS ?=

# The rows that make compare measures (a regular expression), in how many turns of what length. Unclear rows get up to MAX_TURNS,
# as far as BUDGET lasts, which does not include building. UPDATE=1 writes the performance page.
ROWS      ?=
TURNS     ?= 5
MAX_TURNS ?= 20
TURN      ?= 300ms
BUDGET    ?= 30m
UPDATE    ?=

export GOFLAGS := $(shell .ci/goflags)
export CGO_ENABLED ?= 0

# Without root, .ci/postgres unpacks the PostgreSQL server there. .ci/prometheus does the same with Prometheus.
export PATH := $(CURDIR)/bin/postgresql/bin:$(CURDIR)/bin/prometheus/usr/bin:$(PATH)
export LD_LIBRARY_PATH := $(CURDIR)/bin/postgresql/lib$(addprefix :,$(LD_LIBRARY_PATH))

# go keeps the linter that it has built in its cache, for other clones too. It has go vet.
LINTER := go run -race=false github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0

# The other Go modules, whose dependencies stay out of Leat's.
MODULES = $(patsubst ./%/go.mod,%,$(shell find . -mindepth 2 -name go.mod -not -path './bin/*' -not -path '*/testdata/*' -not -path '*/node_modules/*' -not -path './_try/*'))

# make test RACE=-race uses the race detector. The long runs always use it, if there is a C compiler.
RACE ?=
test-race test-full torture: RACE = $(shell command -v $${CC:-cc} >/dev/null 2>&1 && echo -race)

# go test runs one package for each processor. Tests also wait, so several of a package run at once.
GO_TEST   = .ci/go test -vet=off -parallel=4
RACE_TEST = $(if $(RACE),CGO_ENABLED=1) $(GO_TEST) $(RACE)

# The end of a test's name gives its tier: _Long, _Cost, _System, or none of these. All tests of this package are system
# tests too. Of the package's tests, only the concurrent ones use RACE.
SYSTEM     := ./cmd/leat/internal/system
CONCURRENT := ^Test(Torture|VersionsAreLinearizable)$$
UPGRADES   := ^Test(Upgrade|ArchiveOfOldAndNewPrograms|RestoreOfAnEarlierReleasesDump)

# The packages that compute most come first. Those that test timeouts then run with little beside them.
IN_PROCESS = ./commands ./api/http ./cmd/leat/internal/cli ./api/amqp ./replication ./queries ./eventstore ./projections ./api/server \
	$(filter-out %/internal/system $(if $(LONG),,%/internal/compare),$(patsubst $(shell go list -m)/%,./%,$(shell go list -find ./...)))

# These test SQL, file formats and one command after another, so make test-race leaves them out.
SEQUENTIAL := ./projections ./queries ./migrations ./eventstore/archive% ./cmd/%

# Only go test -v names the tests that have passed. SUMMARY counts them, and hides their output unless TESTFLAGS asks for it.
RAW_OUTPUT = $(filter -json -list% -bench% -fuzz%,$(TESTFLAGS))
SUMMARY    = $(if $(RAW_OUTPUT),cat,go run ./cmd/leat/internal/testsummary $(filter -v -v=true,$(TESTFLAGS)))

# $(call in_process,GO_TEST,PACKAGES) runs the tier of make test.
in_process = $(if $2,$1 $(if $(RAW_OUTPUT),,-v) -timeout=20m $(if $(ONLY),-run '^($(ONLY))$$',-skip '_(System|Cost$(if $(LONG),,|Long))$$') $(TESTFLAGS) $2,true)

# $(call having,PATTERN) lists the packages with a test of such a name, which spares linking the others.
having = $(sort $(dir $(shell grep -rlE --include='*_test.go' --exclude-dir=node_modules '^func $1' ./*/)))

# Otherwise each process with the race detector sleeps for a second before it exits.
export GORACE := atexit_sleep_ms=0 $(GORACE)

##@ Everyday

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", groups++ ? "\n" : "", substr($$0, 5) } \
		/^[a-z][a-z\/-]*:.*## / { printf "  %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: run
run: postgres build ## start a broker on ./data with an embedded PostgreSQL
	@exec $(BINARY) serve $(ARGS)

.PHONY: build
build: ## build bin/leat
	$(if $(wildcard $(BINARY)),,@echo 'Compiling Leat, which takes a few minutes the first time.' >&2)
	@.ci/go build -ldflags '-w $(if $(filter-out $(shell cat cmd/leat/VERSION),$(VERSION)),-X main.version=$(VERSION)) -X main.commit=$(COMMIT)' -o $(BINARY) ./cmd/leat

.PHONY: check
check: wal2json build ## lint and test what has changed since the upstream branch, or since BASE
	@python3 -B .ci/check.py

.PHONY: test
test: SHELL := bash
test: wal2json ## run the in-process tests against a real PostgreSQL, and two walks with the real binary
	$(if $(PKG),,@echo 'On two cores, the tests take about 8 minutes, or 13 if they have to be compiled first.')
	@set -o pipefail; $(call in_process,$(RACE_TEST),$(or $(PKG),$(IN_PROCESS))) | $(SUMMARY)

.PHONY: lint
lint: ## check the code and its format without running it
	$(LINTER) run $(PKG)
	$(if $(PKG),,$(foreach module,$(MODULES),(cd $(module) && $(LINTER) run) &&) true)

.PHONY: fmt
fmt: ## format the code
	$(LINTER) fmt

.PHONY: clean
clean: ## remove what was built; data stays
	rm -rf bin
	go clean -testcache

##@ Setup and packaging

.PHONY: install
install: build ## install leat into PREFIX/bin: make install PREFIX=~/.local
	install -d '$(BINDIR)'
	install -m 755 $(BINARY) '$(BINDIR)/leat'

.PHONY: postgres
postgres: ## install the PostgreSQL server programs if there are none
	@.ci/postgres

.PHONY: wal2json
wal2json: postgres
	@.ci/wal2json

.PHONY: tools
tools: ## install the programs that some tests skip without; with CI=true they fail
	@.ci/tools

.PHONY: rename
rename: ## name the module, as in: make rename MODULE=github.com/owner/leat
	@test -n '$(MODULE)' || { echo 'make rename needs MODULE=github.com/owner/leat' >&2; exit 1; }
	@bash .ci/rename '$(MODULE)' $(MODULES)

.PHONY: release
release: ## build the archives and client packages in bin/release; CLIENTS=no omits the packages
	@COMMIT=$(COMMIT) .ci/release $(VERSION) $(PLATFORMS)

.PHONY: image
image: postgres ## build the Dockerfile with buildah on stand-ins for its base images, and send a message through it; needs root
	@.ci/image

##@ Before a merge or a release

.PHONY: ci
ci: ## run what CI runs for every change; .ci/run all adds the other parts of the release check
	.ci/run

.PHONY: test-race
test-race: SHELL := bash
test-race: wal2json ## run the in-process tests of concurrent code with the race detector
	@set -o pipefail; $(call in_process,$(RACE_TEST),$(filter-out $(SEQUENTIAL),$(IN_PROCESS))) | $(SUMMARY)

.PHONY: test-cost
test-cost: postgres ## run the tests that count blocks and locks in a grown database
	@$(GO_TEST) -timeout=20m -run '_Cost$$' $(TESTFLAGS) $(call having,Test\w+_Cost)

.PHONY: test-system test-servers test-program test-concurrent
test-system: test-servers test-program test-concurrent test-upgrade ## run the tests that start, kill or upgrade processes
test-servers: wal2json
	@$(RACE_TEST) -timeout=20m -run '_System$$' $(TESTFLAGS) $(call having,Test\w+_System)
test-program: postgres
	@$(GO_TEST) -timeout=1h -skip '$(CONCURRENT)|$(UPGRADES)' $(TESTFLAGS) $(SYSTEM)
test-concurrent: postgres
	@$(RACE_TEST) -timeout=20m -run '$(CONCURRENT)' $(TESTFLAGS) $(SYSTEM)

# These upgrade tests do not follow RELEASES, so each selection leaves out those that belong to the other.
NOT_FOR_last    := ^TestUpgrade(ContinuesAnOpenCircuit|KeepsMirrorsOfARestoredDatabase)$$
NOT_FOR_earlier := ^TestUpgrade(KeepsAnOutbox|LetsAnOldProgramWriteFilteredArchives|Pause|StopsRunningBrokers)$$

# The timeout only ends a run that hangs. The first run on a machine also builds the releases.
.PHONY: test-upgrade
test-upgrade: postgres ## run the system tests that upgrade from earlier releases; RELEASES=last takes only the last
	@$(GO_TEST) -timeout=2h -run '$(UPGRADES)' -skip '$(NOT_FOR_$(RELEASES))' $(TESTFLAGS) $(SYSTEM)

##@ Console, clients and examples

.PHONY: console
console: build ## rebuild and test the web console (needs Node.js)
	@.ci/console
	@$(MAKE) -s build

.PHONY: pictures
pictures: console ## retake the screenshots of docs/guides/console.md
	@cd api/console && npm run --silent pictures

.PHONY: test-network
test-network: ## test the clients behind a proxy that delays, goes silent and cuts: make test-network SEED=7
	LEAT_FAULTS=$(SEED) .ci/clients

.PHONY: shops
shops: ## test the example applications, also under faults: make shops SHOPS='django gorm'
	@.ci/shops $(SHOPS)

.PHONY: amqp
amqp: postgres ## make random calls to a RabbitMQ and to Leat, and compare the responses: make amqp CALLS=5000 SEED=7
	.ci/rabbitmq sh -c 'go test -vet=off -count=1 -timeout=0 -parallel=6 -v -run "^TestRandomCallsLikeRabbitMQ$$" ./api/amqp \
		-rabbitmq="$$AMQP_URL" -rabbitmq.http="$$RABBITMQ_HTTP" -rabbitmq.calls=$(CALLS) -rabbitmq.seed=$(SEED) -rabbitmq.rounds=$(ROUNDS)'

.PHONY: shovel
shovel: build postgres ## move a queue from a RabbitMQ to Leat with the commands of the manual; needs pika
	.ci/rabbitmq sh -c '.ci/restartable /usr/bin/python3 api/amqp/testdata/clients/shovel_move.py "$$AMQP_URL"'

##@ Stress and fault injection

.PHONY: stress
stress: wal2json ## repeat the changed tests under CPU load: make stress BASE=HEAD~3 TIMES=10, or COMMAND='make test'
	@.ci/stress

.PHONY: test-full
test-full: wal2json ## run all tiers with long random runs and the race detector, which takes most of an hour
	$(RACE_TEST) -short=false -count=1 -p=1 -timeout=1h $(TESTFLAGS) $(or $(PKG),./...)

.PHONY: test-hostile
test-hostile: wal2json ## run the guarantee tests without superuser, on aged databases with unusual settings, and with a limit and a TTL on every queue
	@LEAT_TEST_HOSTILE=1 LEAT_TEST_AGED=$(PARTITIONS) $(RACE_TEST) -run 'G[1-9]' $(TESTFLAGS) $(or $(PKG),$(call having,Test\w*G[1-9]))

.PHONY: torture
torture: postgres ## load brokers, break everything at random, check every response: make torture TIME=1h SEED=7 STACK=patroni
	$(if $(filter patroni,$(STACK)),@.ci/patroni)
	$(if $(filter hosts,$(STACK)),@.ci/apt iproute2 nftables)
	$(RACE_TEST) $(if $(filter hosts,$(STACK)),-exec $(CURDIR)/.ci/isolated) -count=1 -timeout=0 -v -run '^TestTorture$$' $(SYSTEM) \
		-torture.time=$(TIME) -torture.seed=$(SEED) -torture.stack=$(STACK)

.PHONY: soak
soak: postgres ## run a broker under steady load, and compare the end of the run with its start: make soak TIME=6h RATE=1000
	$(GO_TEST) -count=1 -timeout=0 -v -run '^TestSoak$$' $(SYSTEM) -soak.time=$(TIME) -soak.rate=$(RATE)

.PHONY: faults
faults: wal2json ## plant faults, one at a time, and show that make test finds each
	.ci/faults $(FAULTS)
	$(if $(FAULTS),,.ci/shops --faults)

##@ Measurements

.PHONY: bench
bench: postgres ## run the benchmarks
	go test -run '^$$' -bench . -benchmem $(or $(PKG),./...)

.PHONY: compare
compare: postgres build ## measure Leat against RabbitMQ, JetStream, Message DB and the last release: make compare ROWS=drain TURN=2s
	@go test -vet=off -c -o bin/compare/run ./cmd/leat/internal/compare
	@release=$$(.ci/released $$(.ci/released | tail -n 1)) && bin/compare/run -test.run='^$$' -test.bench='^BenchmarkCompare$$' -test.benchtime=1x \
		-compare.leat='$(abspath $(BINARY))' -compare.release="$$release/leat" -compare.rows='$(ROWS)' -compare.turns=$(TURNS) -compare.turn=$(TURN) \
		-compare.most=$(MAX_TURNS) -compare.budget=$(BUDGET) -compare.out=bin/compare $(if $(UPDATE),-compare.page=docs/operations/performance.md)

.PHONY: sustained
sustained: TIME ?= 20m
sustained: postgres build ## measure the throughput that a broker sustains with archive and retention: make sustained TIME=1h WORKERS=8 BATCH=100
	@go test -vet=off -c -o bin/compare/run ./cmd/leat/internal/compare
	@bin/compare/run -test.run='^$$' -test.bench='^BenchmarkSustained$$' -test.benchtime=1x -compare.leat='$(abspath $(BINARY))' \
		-sustained.time=$(TIME) $(WORKERS:%=-sustained.workers=%) $(BATCH:%=-sustained.batch=%) $(PAYLOAD:%=-sustained.payload=%) \
		$(RETENTION:%=-sustained.retention=%) $(BASELINE:%=-sustained.baseline=%) $(RATE:%=-sustained.rate=%) $(ERASE:%=-sustained.erase=%) \
		-compare.out=bin/compare $(if $(UPDATE),-compare.page=docs/operations/performance.md)

.PHONY: peak
peak: postgres build ## measure an overloaded broker, and with RELEASE=1 the last release too: make peak ROWS=flood TIME=1m SCALE=4
	@go test -vet=off -c -o bin/compare/run ./cmd/leat/internal/compare
	@$(if $(RELEASE),release=$$(.ci/released $$(.ci/released | tail -n 1)) &&) bin/compare/run -test.run='^$$' -test.bench='^BenchmarkPeak$$' \
		-test.benchtime=1x -compare.leat='$(abspath $(BINARY))' $(if $(RELEASE),-compare.release="$$release/leat") -compare.rows='$(ROWS)' \
		$(TIME:%=-peak.time=%) $(SCALE:%=-peak.scale=%) -compare.out=bin/compare

.PHONY: history
history: postgres ## measure questions about the past in a long log: make history EVENTS=1000000 VERIFY=false
	$(GO_TEST) -count=1 -timeout=0 -v -run '^TestHistory$$' $(SYSTEM) -history.events=$(EVENTS) -history.verify=$(VERIFY)

.PHONY: upgrade
upgrade: postgres ## measure the pause of an upgrade from the last release under traffic: make upgrade MESSAGES=100000
	$(GO_TEST) -count=1 -timeout=0 -v -run '^TestUpgradePause$$' $(SYSTEM) -upgrade.messages=$(MESSAGES)
