# `make demo` and `make test` do everything on a fresh machine with Python 3.11; the rest is for those who work on meshd.

VENV ?= .venv
BIN := $(VENV)/bin
# pytest-xdist: as many workers as there are processors.
JOBS ?= auto
# Slow tests wait for programs and clocks as often as they work.
SLOW_JOBS ?= $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) * 3)))
# The durations of the slices are for two workers on each CPU.
SLICE_JOBS ?= $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) * 2)))
# Each commit has the cases after those of its parent.
SLICE ?= $(shell git rev-list --count HEAD)
# Further dependency groups of pyproject.toml for the tests.
GROUPS ?=
# The branch or commit with which `make test-changed` compares. The default is origin/main, or else main.
BASE ?=
SHIV_ROOT ?=
# The directory with the files for `make test-node`.
RELEASE ?= dist/$(shell sed -n 's/^__version__ = "\(.*\)"/\1/p' meshd/__init__.py)
# The wheel for `make test-compiled`.
WHEEL ?= dist/*linux_*.whl
# The tests of these folders send almost no requests, so `make test-compiled` omits them.
WITHOUT_REQUESTS := tests/config tests/analysis/analyzers tests/cli tests/project $(wildcard tests/features/*/cli)
# The tests that install a release on a real engine or node.
ON_MACHINES := tests/docker tests/applications tests/kubernetes

.PHONY: help install uninstall demo test fast test-changed test-slow test-essential test-slice test-long test-schedules test-node test-nodes test-docker test-server test-tutorials test-applications test-arm test-compiled test-libraries test-no-internals lint types types-darwin format coverage mutants bench binary wheel-compiled release version docs docs-serve docs-reference lock clean

help: ## what can be made
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "%-17s %s\n", $$1, $$2}'

$(VENV)/.run: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh
	@touch $@

$(VENV)/.dev: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh dev $(GROUPS)
	@touch $@ $(VENV)/.run $(VENV)/.binary

$(VENV)/.interop: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh dev interop $(GROUPS)
	@touch $@ $(VENV)/.dev $(VENV)/.run $(VENV)/.binary $(VENV)/.docs

install: ## the command meshd in ~/.local/bin or PREFIX/bin; with compiled modules if there is a C compiler
	@python=$$(tools/venv.sh --python) && exec "$$python" -m tools.install $(ARGS)

uninstall: ## remove what `make install` has installed
	@python=$$(tools/venv.sh --python) && exec "$$python" -m tools.install --uninstall

demo: $(VENV)/.run ## Bookinfo on a mesh, on this machine: make demo ARGS=--check
	@$(BIN)/meshd demo $(ARGS)

# The output of the checks comes last, so that it is not lost among that of the tests.
test: $(VENV)/.dev ## lint, types and the fast tests, side by side
	@$(MAKE) --no-print-directory --keep-going lint types >$(VENV)/checks.log 2>&1 & checks=$$!; \
	trap 'kill $$checks' INT TERM; \
	$(MAKE) --no-print-directory fast; status=$$?; \
	wait $$checks || status=1; cat $(VENV)/checks.log; exit $$status

fast: $(VENV)/.dev ## the fast tests
	@$(BIN)/python -m compileall -q meshd
	$(BIN)/pytest -q -n $(JOBS) --dist worksteal -m "not slow" $(ARGS)

# pytest exits with 5 if these files have only slow tests.
test-changed: $(VENV)/.dev ## the fast tests that are nearest to your changes since BASE
	@files=$$($(BIN)/python -m tools.changes $(BASE)) && if [ -n "$$files" ]; then \
		$(BIN)/pytest -q -n $(JOBS) --dist worksteal -m "not slow" $(ARGS) $$files || [ $$? = 5 ]; fi

test-slow: $(VENV)/.interop ## the tests that take longer or need other programs
	$(BIN)/pytest -n $(SLOW_JOBS) --dist loadgroup -m "slow and not long" $(ON_MACHINES:%=--ignore=%) $(ARGS)

test-essential: $(VENV)/.interop ## the slow tests that CI runs every time: see docs/develop/ci.md
	$(BIN)/pytest -n $(SLICE_JOBS) --dist loadgroup --essential $(ON_MACHINES:%=--ignore=%) $(ARGS)

test-slice: $(VENV)/.interop ## a case of each other slow module, which the commit or SLICE=NUMBER chooses
	MESHD_RELEASE=$(wildcard $(RELEASE)) $(BIN)/pytest -n $(SLICE_JOBS) --dist loadgroup --no-loadscope-reorder --slice $(SLICE) $(ARGS)

test-long: $(VENV)/.interop ## many more cases, for hours; MESHD_SEEDS=FIRST-LAST adds seeds to each random test
	$(BIN)/pytest -n $(JOBS) --dist worksteal -m "long or hypothesis" --hypothesis-profile=thorough \
		$(ON_MACHINES:%=--ignore=%) --ignore=tests/server $(ARGS)

SEEDS ?= 1 2 3 4 5
test-schedules: $(VENV)/.dev ## the fast tests of the proxy, with another random order of tasks for each of SEEDS
	for seed in $(SEEDS); do \
		echo "--trio-seed $$seed"; \
		$(BIN)/pytest -q -n $(JOBS) --dist worksteal -m "not slow" --trio-seed $$seed tests/proxy tests/agent tests/net $(ARGS) || exit; \
	done

test-libraries: $(VENV)/.dev ## the fast tests with the newest libraries and Python, and with the oldest: before `make lock`
	$(BIN)/python -m tools.libraries tests newest -n $(JOBS) --dist worksteal $(ARGS)
	$(BIN)/python -m tools.libraries tests oldest -n $(JOBS) --dist worksteal $(ARGS)

# The oldest Python lacks the most public interfaces.
test-no-internals: $(VENV)/.dev ## the fast tests of the proxy and the demo, without private parts of Python and of libraries
	MESHD_NO_INTERNALS=1 $(BIN)/pytest -q -n $(JOBS) --dist worksteal -m "not slow" tests/proxy tests/agent tests/net tests/certs tests/security $(ARGS)
	MESHD_NO_INTERNALS=1 $(BIN)/python -m tools.libraries demo oldest

test-node: $(VENV)/.interop ## the image and the chart of `make release` on a real Kubernetes node (needs root)
	MESHD_RELEASE=$(RELEASE) $(BIN)/pytest --exitfirst --verbose --durations=0 -m "not long" tests/kubernetes --ignore tests/kubernetes/test_failures.py $(ARGS)

test-docker: $(VENV)/.interop ## the image and compose.yaml of `make release` on a real Docker engine (needs root)
	MESHD_RELEASE=$(RELEASE) $(BIN)/pytest --exitfirst --verbose --durations=0 -m "not long" tests/docker $(ARGS)

test-server: $(VENV)/.interop ## the package and the Compose example in a virtual machine with Debian 13, outside CI (needs root)
	MESHD_RELEASE=$(RELEASE) $(BIN)/pytest --verbose --durations=0 tests/server $(ARGS)

test-tutorials: $(VENV)/.interop ## Istio's task pages on a real Kubernetes node, outside CI (needs root and MESHD_CORPUS)
	MESHD_RELEASE=$(RELEASE) $(BIN)/pytest --verbose -rsfE tests/tutorials $(ARGS)

test-applications: $(VENV)/.interop ## real applications on a real Docker engine, without and with the mesh (needs root)
	MESHD_RELEASE=$(RELEASE) $(BIN)/pytest --verbose --durations=0 tests/applications $(ARGS)

test-arm: $(VENV)/.interop ## the arm64 files of `make release` under qemu, outside CI (needs root)
	tests/arm/run.sh $(RELEASE) $(ARGS)

test-nodes: $(VENV)/.interop ## upgrade, drain and failures on two nodes, before a release (needs root)
	MESHD_RELEASE=$(RELEASE) $(BIN)/pytest --exitfirst --verbose --durations=0 tests/kubernetes/test_failures.py $(ARGS)

# Python finds the modules of the wheel only outside of the checkout. `*.pyc.*` are temporary files of other test runs.
test-compiled: $(VENV)/.dev ## the fast tests that send requests, with the modules of `make wheel-compiled`
	@rm -rf build/compiled
	$(BIN)/python -m zipfile -e $(WHEEL) build/compiled
	@tar --create --exclude='*.pyc.*' $(filter-out meshd build dist,$(wildcard *)) .ci .github | tar --extract --directory build/compiled
	cd build/compiled && export PYTHONPATH=$$PWD MESHD_CORPUS="$(abspath $(MESHD_CORPUS))" && $(abspath $(BIN))/python -m meshd version | grep "compiled to C" && \
		$(abspath $(BIN))/python -m pytest -q -n $(JOBS) --dist worksteal -m "not slow" $(WITHOUT_REQUESTS:%=--ignore=%) $(ARGS)

# All modules would take ten seconds, so later runs check only those that have changed since the start of the last run.
$(VENV)/.async-rules: $(VENV)/.dev tools/async_rules.py $(shell find meshd -name '*.py')
	@touch $@.started
	@$(BIN)/python -m tools.async_rules $(if $(filter-out meshd/%,$?),meshd,$?)
	@mv $@.started $@

lint: $(VENV)/.async-rules ## ruff, and flake8-async's rules
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: $(VENV)/.dev ## mypy
	$(BIN)/mypy

types-darwin: $(VENV)/.dev ## mypy, with the names that Python has on macOS
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin

format: $(VENV)/.dev ## let ruff mend what it can
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

coverage: $(VENV)/.dev ## branch coverage of the fast tests; fails below the floor in pyproject.toml
	@$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -q -n $(JOBS) --dist worksteal -m "not slow" $(ARGS)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report

$(VENV)/.mutants: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh dev mutants
	@touch $@ $(VENV)/.dev $(VENV)/.run $(VENV)/.binary

mutants: $(VENV)/.mutants ## faults in the code that decides who gets in or can lose data, which the fast tests must notice: see docs/develop/tests.md
	$(BIN)/python -m tools.mutants --base=$(BASE) $(ARGS)

bench: $(VENV)/.interop ## meshd beside Envoy, nginx and aiohttp: see benchmarks/README.md
	@tools/venv.sh dev bench
	$(BIN)/python -m benchmarks $(ARGS)

$(VENV)/.binary: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh binary
	@touch $@ $(VENV)/.run

binary: $(VENV)/.binary ## dist/meshd, one file that needs only Python; with compiled modules if there is a C compiler
	@mkdir -p dist
	MESHD_WHEEL_COMPILED=1 $(BIN)/python -m tools.artefacts.single_file --quiet --compile-pyc --compressed --reproducible --extend-pythonpath -c meshd -p '/usr/bin/env python3' -o dist/meshd .
	@ls -lh dist/meshd

$(VENV)/.wheel: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh dev wheel
	@touch $@ $(VENV)/.dev $(VENV)/.run $(VENV)/.binary

wheel-compiled: $(VENV)/.wheel ## dist/*.whl for this platform, with the request path compiled to C for this Python (needs a C compiler)
	@rm -rf dist/compiled dist/*linux_*.whl
	MESHD_WHEEL_COMPILED=1 $(BIN)/python -m hatchling build -t wheel -d dist/compiled
	@$(BIN)/python -m auditwheel repair --patcher=none --wheel-dir dist dist/compiled/*.whl
	@ls -lh dist/*.whl

release: $(VENV)/.wheel ## all files of a release, from the current commit: see docs/develop/release.md
	@$(BIN)/python -m tools.release $(ARGS)

version: $(VENV)/.run ## copy the version of meshd/__init__.py to the chart and the manifests
	$(BIN)/python -m tools.versions

$(VENV)/.docs: pyproject.toml constraints.txt tools/venv.sh
	@tools/venv.sh docs
	@touch $@ $(VENV)/.run

docs: $(VENV)/.docs ## the manual as a site with search, in build/manual
	$(BIN)/python -m tools.manual build/manual

docs-serve: docs ## show the site at http://127.0.0.1:8000
	$(BIN)/python -m http.server --bind 127.0.0.1 --directory build/manual $(or $(PORT),8000)

docs-reference: $(VENV)/.dev ## write the generated pages of docs/reference, and the chart's resource definitions
	$(BIN)/python -m tools.crds
	$(BIN)/python -m tools.reference

lock: ## bring uv.lock and constraints.txt up to date (needs uv); ARGS=--upgrade takes the newest versions
	uv lock $(ARGS)
	uv export --frozen --no-hashes --no-emit-project --no-annotate --no-header --all-groups --all-extras --quiet > constraints.txt

clean: ## remove what was made
	rm -rf $(VENV) build dist .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage .coverage.*
