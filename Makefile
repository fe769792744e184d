# `make help` lists the targets. CONTRIBUTING.md explains the test tiers.

CARGO ?= cargo
JOBS ?= $(shell nproc)

TARGET = $(or $(CARGO_TARGET_DIR),target)
FLAGS = --locked -j $(JOBS)
OPTIMIZE = --config .cargo/optimized.toml
# Tests always select the whole workspace: another selection enables other features of the
# dependencies, which then compile again.
TEST = $(CARGO) test --workspace --no-fail-fast $(FLAGS)
TEST_OPTIMIZED = $(TEST) $(OPTIMIZE)
SIMULATE = JOBS=$(JOBS) $(TEST_OPTIMIZED) --test integration -- --nocapture

LOG_SIM = crash::nothing_acked_is_lost
CLUSTER_SIM = cluster::acknowledged_writes_are_on_every_replica_exactly_once
NODE_SIM = simulated::client_observations_are_consistent_under_faults
DOCUMENT_SIM = simulated::documents::documents_are_linearizable
BANK_SIM = simulated::transactions::
REGION_SIM = simulated::regions::
STORE_SIM = store_matches_the_model
# Unit tests that take long without optimisation; `make ci` runs them.
SLOW = ::chaos:: under_contention idle_producers_are_evicted open_transactions_are_bounded \
	every_plan_reads $(STORE_SIM)
# The tests with real processes and real clients that `make test` runs.
SAMPLE = cli:: native:: readme:: docs:: dependencies:: import_cycles:: cluster::join:: \
	cluster::killing_nodes crash::kills_under_load kafka::error_codes:: kafka::kcat \
	kafka::librdkafka_groups kafka::produced_batches mongo::pymongo
# The tests that also run on glommio.
ON_GLOMMIO = cli::served:: native:: cluster::join:: cluster::killing_nodes \
	cluster::rolling_restart crash::kills_under_load kafka::kcat mongo::pymongo \
	kafka::clients_authenticate_with_certificates

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help setup build demo quick test test-sample test-all ci ci-rest lint kafka-compat sim \
	cluster-sim node-sim store-sim document-sim bank-sim region-sim mongo-compat mongo-functional \
	console-test cluster-mutants crash-test chaos-test bench bench-bulk bench-resources

help: ## List the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 17

setup: ## Install missing Debian packages (as root or with sudo)
	@.ci/setup

build: setup ## Build `millpond` and its benchmark harness, optimised
	$(CARGO) build --release $(FLAGS) -p millpond -p millpond-bench

demo: setup ## Write records and documents, kill the server, check them; then a cluster [ARGS=]
	@CARGO="$(CARGO)" JOBS="$(JOBS)" benches/scripts/demo $(ARGS)

quick: setup ## Format, lints of the libraries, unit tests and a few simulator seeds
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace $(FLAGS) -- -D warnings
	$(TEST) --lib -- $(addprefix --skip ,$(SLOW))
	SEEDS=2 $(TEST) --test integration -- $(LOG_SIM) $(CLUSTER_SIM) $(NODE_SIM) $(DOCUMENT_SIM)

test: $(if $(ALL),test-all,test-sample) ## `quick`, real processes, some real clients [ALL=1]

test-sample: quick
	$(TEST) --test mock --test process
	$(TEST) --test integration -- $(SAMPLE)

# Every test once, in one optimised build.
test-all: setup
	$(TEST_OPTIMIZED) --tests
	$(TEST_OPTIMIZED) --doc

ci: ## All checks and tests, optimised
	.ci/run

# The second runtime and the demo, on the build of `test-all`.
ci-rest:
	MILLPOND_RUNTIME=glommio $(TEST_OPTIMIZED) --tests -- $(ON_GLOMMIO)
	$(CARGO) build --workspace --bin millpond --bin millpond-bench --tests $(FLAGS) $(OPTIMIZE)
	for runtime in io-uring glommio; do for nodes in 1 3; do \
		MILLPOND_RUNTIME=$$runtime $(TARGET)/debug/millpond demo --nodes $$nodes \
			--flights benches/data/flights-sample.ndjson.zst || exit; \
	done; done

# With `--examples`, rustdoc uses the dependencies that clippy has checked.
lint: setup ## Format, lints of all targets, API documentation
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets $(FLAGS) -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps --lib --examples $(FLAGS)

kafka-compat: setup ## All scenarios of Kafka's clients and tools, and hostile requests
	KAFKA_COMPAT=all $(TEST_OPTIMIZED) --test integration -- --nocapture kafka::

mongo-compat: build ## MongoDB's unified tests, and its drivers and tools on one node and three
	server/scripts/mongo-unified $(TARGET)/release/millpond
	server/tests/mongo/drivers/run $(TARGET)/release/millpond

console-test: setup ## The console in Chromium, also with 10,000 partitions on three nodes [SCREENSHOTS=dir]
	CONSOLE_SCALE=full CLIENT_TIMEOUT_SECS=900 $(TEST_OPTIMIZED) --tests -- --test-threads 1 console::

mongo-functional: build ## Score a node with documentdb/functional-tests [CHECKOUT=path ARGS=]
	server/scripts/mongo-functional $(TARGET)/release/millpond $(CHECKOUT) $(ARGS)

sim: setup ## Simulate crashes of one log [SEEDS=2000 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),2000) $(SIMULATE) $(LOG_SIM)

cluster-sim: setup ## Simulate replication [SEEDS=500 FIRST=0 TABLE=path, or SEED= STEPS=1,4,7]
	SEEDS=$(or $(SEEDS),500) $(if $(TABLE),TABLE=$(abspath $(TABLE))) $(SIMULATE) $(CLUSTER_SIM)

node-sim: setup ## Simulate whole nodes and their clients [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE) $(NODE_SIM)

store-sim: setup ## Simulate crashes of one store [SEEDS=500]
	SEEDS=$(or $(SEEDS),500) $(TEST_OPTIMIZED) --lib -- $(STORE_SIM)

document-sim: setup ## Simulate collections on whole nodes [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE) $(DOCUMENT_SIM)

bank-sim: setup ## Simulate transactions on documents and events [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE) $(BANK_SIM)

region-sim: setup ## Simulate replication between regions [SEEDS=500 FIRST=0, or SEED=]
	SEEDS=$(or $(SEEDS),500) $(SIMULATE) $(REGION_SIM)

cluster-mutants: setup ## Check that the simulators find injected bugs [SEEDS=1000 ONLY= REPORT=]
	JOBS=$(JOBS) CARGO="$(CARGO)" raft/scripts/cluster-mutants

crash-test: build ## Kill a server under load repeatedly and check its records [N=50 SEED=]
	$(TARGET)/release/millpond bench crash --rounds $(or $(N),50) $(if $(SEED),--seed $(SEED)) $(ARGS)

chaos-test: build ## Kill, pause, isolate and fill three servers under load (root) [D=60s SEED=]
	$(TARGET)/release/millpond bench chaos --duration $(or $(D),60s) $(if $(SEED),--seed $(SEED)) $(ARGS)

bench: build ## Compare the server with the limits of its disk [ARGS=]
	$(TARGET)/release/millpond bench suite --report target/bench.html --results target/bench.json $(ARGS)

bench-bulk: build ## Measure 1 MB batches against the disk, and device bytes per byte [ARGS=]
	$(TARGET)/release/millpond bench bulk $(ARGS)

bench-resources: build ## Memory, CPU and system calls beside Kafka, NATS and PostgreSQL [ARGS=]
	$(TARGET)/release/millpond bench resources --markdown docs/results/resources.md $(ARGS)
