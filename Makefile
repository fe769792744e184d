# `make help` lists the targets. CONTRIBUTING.md explains the test tiers.

export CARGO ?= cargo
export JOBS ?= $(shell nproc)

TARGET = "$(or $(CARGO_TARGET_DIR),target)"
FLAGS = --locked -j $(JOBS)
# Tests always select the whole workspace: another selection enables other features of the
# dependencies, which then compile again.
TEST = $(CARGO) test --workspace $(FLAGS)
NEXTEST = $(TARGET)/tools/bin/cargo-nextest nextest run --workspace --locked \
	--build-jobs $(JOBS) --test-threads $$((2 * $(JOBS)))
TOOLS = --release --manifest-path tools/Cargo.toml --target-dir $(TARGET)/tools-build $(FLAGS)
OPERATOR = --release --manifest-path operator/Cargo.toml --target-dir $(TARGET)/operator-build $(FLAGS)
# Long runs use cargo's own runner, which has no time limit and shows the output.
SIMULATE_LOG = $(TEST) --test integration -- --nocapture
SIMULATE_NODES = $(TEST) --test simulated -- --nocapture

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: $(shell sed -nE 's/^([a-z-]+):.*/\1/p' $(MAKEFILE_LIST))

help: ## List the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 18

setup: ## Install all that `test-all` needs; Debian's packages as root or with sudo
	@.ci/setup all

# Each other target installs only what it needs.
setup-build:
	@.ci/setup build

setup-test:
	@.ci/setup test

build: setup-build build-tools ## Build `millpond`, its benchmark harness and its tools, optimised
	$(CARGO) build --release $(FLAGS)

# The copies are where the programs of each profile and the tests look for it.
build-tools: setup-build ## Only `millpond-tools`, which runs migrations
	$(CARGO) build $(TOOLS)
	for to in release dist tools/bin; do \
		install -D $(TARGET)/tools-build/release/millpond-tools $(TARGET)/$$to/millpond-tools; done

# The dependencies keep their settings, so they are not compiled again.
rebuild: setup-build ## The same for the loop of edit and measure: incremental, and a little slower to run
	CARGO_INCREMENTAL=1 $(CARGO) build --release $(FLAGS) --config profile.release.codegen-units=256 \
		--config 'profile.release.package."*".codegen-units=1'

build-dist: setup-build build-tools ## The same with link-time optimisation, for shipping; takes longer
	$(CARGO) build --profile dist $(FLAGS)

demo: ## Write records and documents, kill the server, check them; then a cluster [ARGS=]
	@benches/scripts/demo $(ARGS)

quick: setup-test ## Format and the fast unit tests
	$(CARGO) fmt --all --check
	$(NEXTEST) --lib --profile quick

test: setup-test ## What CI runs: lints, unit tests, simulators, real processes and clients
	@.ci/test default

test-all: setup test-tools ## `test`, and Java, Chromium, a real MongoDB, glommio and the long suites [WITHOUT_MONGOD=1]
	@.ci/test all glommio

test-tools: setup-test build-tools ## Lints and unit tests of `millpond-tools`; `test-all` has its migrations
	$(CARGO) clippy --all-targets $(TOOLS) -- -D warnings
	$(CARGO) test $(TOOLS)

test-operator: setup-test ## Lints, unit tests and the model test of the Kubernetes operator [SEEDS=2000]
	$(CARGO) fmt --check --manifest-path operator/Cargo.toml
	$(CARGO) clippy --all-targets $(OPERATOR) -- -D warnings
	$(CARGO) test $(OPERATOR)

kube-test: ## The operator, its chart and its guide on a real Kubernetes (root) [ONLY=scenarios MILLPOND=program]
	@.ci/setup kube
	$(if $(MILLPOND),,$(CARGO) build --release $(FLAGS))
	$(CARGO) build $(OPERATOR)
	operator/tests/run $(or $(MILLPOND),$(TARGET)/release/millpond) \
		$(TARGET)/operator-build/release/millpond-operator $(ONLY)

run-tests: setup-test ## Only the tests of a tier, or those that match [PROFILE=all ONLY=name]
	$(if $(filter glommio,$(PROFILE)),MILLPOND_RUNTIME=glommio) $(NEXTEST) \
		--profile $(or $(PROFILE),$(if $(ONLY),all,default)) \
		$(if $(WITHOUT_MONGOD),-E 'not test(/^(oracle|migration)::/)') $(ONLY)

build-tests: setup-test
	$(TEST) --tests --no-run

doc-tests: setup-test
	$(TEST) --doc --quiet

# With `--examples`, rustdoc uses the dependencies that clippy has checked.
lint: setup-test ## Format, lints of all targets, API documentation
	$(CARGO) fmt --all --check
	$(CARGO) fmt --check --manifest-path tools/Cargo.toml
	$(CARGO) clippy --workspace --all-targets $(FLAGS) -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps --lib --examples $(FLAGS)

kafka-compat: setup ## All scenarios of Kafka's clients and tools, and hostile requests
	KAFKA_COMPAT=all $(TEST) --test integration -- --nocapture kafka::

mongo-compat: build setup-test ## MongoDB's unified tests, drivers and tools; fetches them, needs Node and Go
	server/scripts/mongo-unified $(TARGET)/release/millpond
	server/tests/mongo/drivers/run $(TARGET)/release/millpond

console-test: setup ## The console in Chromium, also with 10,000 partitions on three nodes [SCREENSHOTS=dir]
	CONSOLE_SCALE=full CLIENT_TIMEOUT_SECS=900 $(TEST) --test integration -- --test-threads 1 console::

mongo-functional: build ## Score a node with documentdb/functional-tests [CHECKOUT=path ARGS=]
	server/scripts/mongo-functional $(TARGET)/release/millpond $(CHECKOUT) $(ARGS)

sim: setup-build ## Simulate crashes of one log [SEEDS=2000 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),2000) $(SIMULATE_LOG) crash::nothing_acked_is_lost

cluster-sim: setup-build ## Simulate replication [SEEDS=500 FIRST=0 TABLE=path, or SEED= STEPS=1,4,7]
	SEEDS=$(or $(SEEDS),500) $(if $(TABLE),TABLE=$(abspath $(TABLE))) $(SIMULATE_LOG) \
		cluster::acknowledged_writes_are_on_every_replica_exactly_once

store-sim: setup-build ## Simulate crashes of one store [SEEDS=500]
	SEEDS=$(or $(SEEDS),500) $(TEST) --lib -- store_matches_the_model

node-sim: setup-build ## Simulate whole nodes and their clients [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE_NODES) client_observations_are_consistent_under_faults

document-sim: setup-build ## Simulate collections on whole nodes [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE_NODES) documents::documents_are_linearizable

bank-sim: setup-build ## Simulate transactions on documents and events [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE_NODES) transactions:: --skip regions:: --skip backups::

backup-sim: setup-build ## Simulate backups, and restores to random times [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) PARTITIONS=10000 $(SIMULATE_NODES) backups::

elastic-sim: setup-build ## Simulate splits, merges and the balancer [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) QUIET_MINUTES=60 $(SIMULATE_NODES) elastic::

scale-sim: setup-build ## Count the messages of 50 and 200 nodes, and balance 1,000 [PARTITIONS=2 NODES=1000]
	$(SIMULATE_NODES) scale::idle_node
	NODES=$(or $(NODES),1000) $(CARGO) test --release $(FLAGS) -p millpond-elastic --lib -- --nocapture large_cluster

region-sim: setup-build ## Simulate replication between regions [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE_NODES) regions::

cluster-mutants: setup-test ## Check that the simulators find injected bugs [SEEDS=1000 ONLY= REPORT=]
	raft/scripts/cluster-mutants

crash-test: build ## Kill a server under load repeatedly and check its records [N=50 SEED=]
	$(TARGET)/release/millpond bench crash --rounds $(or $(N),50) $(if $(SEED),--seed $(SEED)) $(ARGS)

chaos-test: build ## Kill, pause, isolate and fill three servers under load (root) [D=60s SEED=]
	$(TARGET)/release/millpond bench chaos --duration $(or $(D),60s) $(if $(SEED),--seed $(SEED)) $(ARGS)

soak-test: setup build ## Run mixed work with quiet periods on three small nodes (root) [MINUTES=60]
	unshare -m $(TARGET)/tools/python/bin/python server/tests/soak.py $(TARGET)/release/millpond $(TARGET) $(or $(MINUTES),60)

backup-test: setup-test build ## Back up and restore far more than the memory holds, and report the costs [GIB=5]
	PYTHONPATH=server/tests/harness/python $(TARGET)/tools/python/bin/python -B \
		server/tests/backup/clients/large.py $(TARGET)/release/millpond $(TARGET) $(or $(GIB),5)

release-data: setup build ## Write the data directory that later releases must read [NAME=version-N]
	PYTHONPATH=server/tests/harness/python:server/tests/mongo/clients $(TARGET)/tools/python/bin/python -B \
		server/tests/cluster/clients/data_directory.py write $(TARGET)/release/millpond \
		server/tests/cluster/releases/$(or $(NAME),$(error set NAME)).tar.xz 17400

bench: build-dist ## Compare the server with the limits of its disk [ARGS=]
	$(TARGET)/dist/millpond bench suite --report target/bench.html --results target/bench.json $(ARGS)

bench-bulk: build-dist ## Measure 1 MB batches against the disk, and device bytes per byte [ARGS=]
	$(TARGET)/dist/millpond bench bulk $(ARGS)

bench-resources: build-dist ## Memory, CPU and system calls beside Kafka, NATS and PostgreSQL [ARGS=]
	$(TARGET)/dist/millpond bench resources --markdown docs/results/resources.md $(ARGS)

bench-mongodb: build-dist ## CPU time and rates beside MongoDB; needs `mongod`, and 40 GB of disk [ARGS=]
	PATH="$$PATH":$(TARGET)/tools/bin $(TARGET)/dist/millpond bench compare mongodb \
		--markdown docs/results/mongodb.md $(or $(ARGS),--nodes 1 --nodes 3 --data small --data large)
