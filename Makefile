# Every target installs what it needs into .venv first.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
JOBS ?= $(shell $(BIN)/python -c 'from epitransfer.pipeline.core.workers.machine import default_jobs; print(default_jobs())' 2>/dev/null || echo 1)
CORE := $(VENV)/.core
WEBMAP := $(VENV)/.webmap
QUICK := $(VENV)/.quick
READY := $(VENV)/.ready
LINKED := $(VENV)/linked
PINS := --constraint constraints.txt
CHECKS = $(BIN)/python -m tests.support.ci --jobs $(JOBS)
PYTEST = -m pytest -n $(JOBS) --dist worksteal
REPLAYED := weedon h20t chia lewis sheffield seneca swindale kitti brighton river deer caliterra copr orbit substation \
	solar tower lund halt monstree kitchen berlin campus fields climb
SLOW := slow or real
HEAVY := costly or large
COMPILE = $(BIN)/python -c 'from epitransfer.stages.commands import workers; workers.compile_all()'
# File names go to the shell through the environment. So they may contain spaces, quotes and $.
override WORKFLOW := $(value WORKFLOW)
override OUT := $(value OUT)
override CLONES := $(value CLONES)
override SEASON := $(value SEASON)
export WORKFLOW OUT CLONES SEASON
# With it, each command would compile Python's bytecode again.
unexport PYTHONDONTWRITEBYTECODE
# Benchmarks replace what is in their folder, OUT or else $(1). So it must be new, empty, or marked as theirs.
claim = @out="$${OUT:-$(1)}"; mkdir -p -- "$$out" && { test -e "$$out/.benchmark" || test -z "$$(ls -A -- "$$out")"; } \
	&& touch -- "$$out/.benchmark" || { echo "$$out is not empty; choose a new folder with OUT=folder" >&2; exit 2; }

.PHONY: help example run season data check next-turn test test-slow test-products cases test-all test-newest test-extras test-times test-narrow test-data test-windows coverage fuzz lint lint-style lint-format lint-types lint-imports bench bench-speed bench-wide bench-jobs bench-tiles bench-terrain bench-references bench-poses bench-lasers bench-logs bench-cards bench-careless bench-limits bench-flights bench-chain bench-bare bench-samples bench-damaged bench-truth bench-blind bench-replay bench-rules bench-accuracy bench-autopilots docs wheels paper pictures results clean
help:
	@echo "make example                 write the example flight, process it, compare it with the truth"
	@echo "make run WORKFLOW=file.toml  process your own flight into runs/NAME (or OUT=folder)"
	@echo "make paper                   run the paper's protocol on the example (or WORKFLOW=file.toml): its table and figures"
	@echo "make season SEASON=folder    map each card in folder/cards, write its deliverables and web map, and list them"
	@echo "make data                    download the public flights into flights/ (or copy them from CLONES=folder)"
	@echo "make test                    run the quick tests"
	@echo "make test-slow               run the costly and slow tests, and those with real data or large packages (TESTS=folder for some)"
	@echo "make cases                   run the checks in ../shared/cases, if it exists (CASES='files flights/px4' for some)"
	@echo "make check                   run what CI will run for this landing, and list all failures"
	@echo "make next-turn               begin the next landing: another part of the slow tests, and the changes from here on"
	@echo "make test-all                run all checks of a release; continues after an interruption (STEPS='lint part-3' for some)"
	@echo "make test-newest             try the newest libraries: the quick tests, and one use of each extra"
	@echo "make test-times              store the times of the slow tests from the last checks"
	@echo "make test-narrow             run all tests without the AVX instructions of numba, NumPy and OpenCV"
	@echo "make test-data               download the real photos, logs and tiles that some tests read"
	@echo "make test-windows            map and export a flight with Windows' Python, under Wine"
	@echo "make coverage                list the share of lines that the quick and costly tests reach (ALL=1 for all tests)"
	@echo "make lint                    check style, types and imports"
	@echo "make fuzz                    test every reader with 10,000 damaged files, and every property with new cases"
	@echo "make bench                   compare the depth kernel with OpenCV, and the matchers with the truth"
	@echo "make bench-speed             time the sparse path on four flights beside release 0.9.0 (OPTIONS=--colmap adds COLMAP)"
	@echo "make bench-wide              time each command on a small and a large input, beside its floor"
	@echo "make bench-jobs              run the everyday jobs as their users type them: share scored, errors, verdict, time"
	@echo "make bench-tiles             score rendered flights over real LiDAR tiles: each figure beside its truth"
	@echo "make bench-terrain           the same flights against terrain models, also with planted errors"
	@echo "make bench-references        score 500 drawn maps against drawn references: is a right one blamed?"
	@echo "make bench-poses             refine a simulated flight of thousands of photos: time, memory and errors"
	@echo "make bench-lasers            score sparse points, their sigmas and qualities against four lasers, beside COLMAP"
	@echo "make bench-logs              compare all log formats"
	@echo "make bench-cards             georeference 1,000 untidy cards: each photo needs its true exposure or a warning"
	@echo "make bench-careless          test 13 careless inputs: each needs the right depths or an error"
	@echo "make bench-limits            try large inputs, below and beyond each limit"
	@echo "make bench-flights           map the public flights, with COLMAP beside them (FLIGHTS='weedon kitti' for some)"
	@echo "make bench-chain             time the way from photos to all deliverables, beside the last release"
	@echo "make bench-bare              map the public flights without their positions and attitudes"
	@echo "make bench-samples           map the samples of other programs, and score depths against the laser of ddad"
	@echo "make bench-damaged           damage the tags of two public flights and compare the maps"
	@echo "make bench-truth             compare stated errors with truth that the runs do not see, on 108 real cases"
	@echo "make bench-blind             map stretches of real flights with planted falsehoods: how many are wrong, or stop?"
	@echo "make bench-replay            map 71 real and rendered cases again, beside the last commit; and 62 stretches of free flights"
	@echo "make bench-rules             turn each rule off in turn, and print what it earns"
	@echo "make bench-accuracy          after bench-flights: checkpoints, lenses, and sigmas under wrong priors"
	@echo "make bench-autopilots        compare stated errors with the truth on 108 rendered flights with an autopilot"
	@echo "make results                 write the paper's tables into docs/results/ and benchmarks/"
	@echo "make docs                    write the documentation as web pages into docs/site"
	@echo "make wheels                  check that Windows and macOS have all packages"
	@echo "make pictures                write the picture of the README"
	@echo "make clean                   delete .venv; examples and runs stay"

# Installs dependencies again only when these files change. The other sources are used in place.
# The core is enough to process photos, and the quick tests need no large package; everything else needs all.
INSTALLED := pyproject.toml constraints.txt
$(CORE): $(INSTALLED)
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet $(PINS) --editable .
	$(BIN)/python -m compileall -q src pipeline schemas stages
	touch $@

$(WEBMAP): $(CORE)
	$(BIN)/python -m pip install --quiet $(PINS) --editable '.[webmap]'
	touch $@

# The tests import a small part of these packages, and Python compiles that part then.
$(QUICK): EXTRA := test
$(READY): EXTRA := dev
$(QUICK) $(READY): $(CORE)
	$(BIN)/python -m pip install --quiet --no-compile $(PINS) --editable '.[$(EXTRA)]'
	touch $(QUICK) $@

example/workflow.toml: | $(CORE)
	$(BIN)/epitransfer example example

# The second command prints the summary of the first, with the true errors in it.
example: example/workflow.toml
	$(BIN)/epitransfer run example/workflow.toml --out runs/example --brief --jobs $(JOBS) >/dev/null
	@$(BIN)/python -m benchmarks.simulated.example_truth example runs/example --verdict

run: $(CORE)
	@test -n "$$WORKFLOW" || { echo "usage: make run WORKFLOW=workflows/NAME.toml [OUT=folder]" >&2; exit 2; }
	@name=$$(basename -- "$$WORKFLOW" .toml) && public="$$(dirname -- "$$WORKFLOW")/public/$$name.toml" && \
	if test ! -e "$$WORKFLOW" && test -f "$$public"; then WORKFLOW=$$public; fi && \
	$(BIN)/epitransfer run --brief --jobs $(JOBS) --out "$${OUT:-runs/$$name}" -- "$$WORKFLOW"

paper: $(READY) $(if $(WORKFLOW),,example/workflow.toml)
	$(BIN)/python -m docs.paper "$${WORKFLOW:-workflows/paper.toml}" "$${OUT:-runs/paper}" --jobs $(JOBS) $(if $(WORKFLOW),,--example)

season: $(if $(filter no,$(SITES)),$(CORE),$(WEBMAP))
	@test -n "$$SEASON" || { echo "usage: make season SEASON=folder" >&2; exit 2; }
	@PATH="$$PWD/$(BIN):$$PATH" $(MAKE) --no-print-directory -C "$$SEASON" -f "$$PWD/workflows/season.mk"

data: $(CORE)
	$(BIN)/python -m benchmarks.flights.flight_data $(FLIGHTS) $${CLONES:+"--clones=$$CLONES"}

# COVERAGE=1 also measures the share of lines that the tests reach, and fails below that in pyproject.toml.
# It includes the costly tests, and the quick ones that need large packages, such as PyTorch.
test: $(if $(COVERAGE),$(READY),$(QUICK))
	$(COMPILE)
ifdef COVERAGE
	$(BIN)/coverage erase
	$(BIN)/coverage run $(PYTEST) $(if $(ALL),,-m 'not ($(SLOW))')
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage report --skip-covered
else
	$(BIN)/python $(PYTEST) -m 'not ($(SLOW) or $(HEAVY))'
endif

test-slow: $(READY)
	$(COMPILE)
	$(BIN)/python $(PYTEST) -m '($(SLOW) or $(HEAVY)) and not case' $(TESTS)

test-products: test-slow

cases: $(READY)
	$(COMPILE)
	$(BIN)/python $(PYTEST) tests/project/test_cases.py -k '$(subst $() ,$() or ,$(strip $(CASES)))'

check: $(READY)
	$(CHECKS) landing

next-turn: $(READY)
	$(CHECKS) next-turn

test-all: $(READY)
	$(COMPILE)
	$(CHECKS) release $(STEPS)

test-times: $(READY)
	$(CHECKS) times

# An environment of its own, without the pins.
test-newest:
	rm -rf $(VENV)/newest
	$(MAKE) test-extras VENV=$(VENV)/newest PINS=

test-extras: $(READY)
	$(COMPILE)
	$(CHECKS) extras

# Other vector instructions give other last digits. No test may depend on them.
test-narrow: $(READY)
	NUMBA_CPU_NAME=generic NPY_DISABLE_CPU_FEATURES='X86_V3 X86_V4 AVX512_ICL AVX512_SPR' OPENBLAS_CORETYPE=Nehalem \
	OPENCV_CPU_DISABLE=AVX,FP16,AVX2,AVX512-SKX OPENCV_IPP=sse42 $(BIN)/python $(PYTEST) $(OPTIONS)

test-data: $(CORE)
	$(BIN)/python -m tests.support.real_data

test-windows: $(CORE)
	$(call claim,runs/windows)
	tests/windows/wine.sh $(BIN)/python "$${OUT:-runs/windows}"

coverage:
	$(MAKE) test COVERAGE=1

fuzz: $(READY)
	EPITRANSFER_FUZZ=10000 $(BIN)/python $(PYTEST) -m 'fuzz or hypothesis' -o faulthandler_timeout=0

# `make --keep-going lint` shows the faults of all four.
lint: lint-style lint-format lint-types lint-imports
lint-style: $(READY)
	$(BIN)/ruff check .
lint-format: $(READY)
	$(BIN)/ruff format --check .
lint-types: $(READY) $(LINKED)
	$(BIN)/mypy
lint-imports: $(READY) $(LINKED)
	PYTHONPATH=$(LINKED) $(BIN)/lint-imports

# Both tools read the package as a wheel has it.
$(LINKED): | $(CORE)
	mkdir -p $@/epitransfer
	cd $@/epitransfer && ln -s ../../../src/epitransfer/*.* ../../../pipeline ../../../stages ../../../schemas .

# Takes some minutes. Networks need weights (`epitransfer models fetch`).
bench: $(READY) example/workflow.toml
	$(BIN)/python -m benchmarks.speed.kernels
	$(BIN)/python -m benchmarks.simulated.match_errors example

# Takes about 40 CPU minutes.
bench-speed: $(READY)
	$(call claim,runs/speed)
	$(MAKE) data FLIGHTS='$(or $(FLIGHTS),weedon chia river campus)'
	$(BIN)/python -m benchmarks.speed.sparse_path $(FLIGHTS) --out "$${OUT:-runs/speed}" $(OPTIONS)

# Takes about three CPU hours. OPTIONS='score copc --scales 1' runs some.
bench-wide: $(READY)
	$(call claim,runs/wide)
	$(MAKE) data FLIGHTS='weedon chia'
	$(BIN)/python -m benchmarks.speed.wide "$${OUT:-runs/wide}" $(OPTIONS)

# OPTIONS='--sites town --tie' runs some, tied to their tiles.
bench-tiles: $(QUICK)
	$(call claim,runs/tiles)
	$(MAKE) data FLIGHTS=sites
	$(BIN)/python -m benchmarks.flights.tiles_table "$${OUT:-runs/tiles}" --jobs $(JOBS) $(OPTIONS)

# Uses the maps of bench-tiles, if they are there.
bench-terrain: $(QUICK)
	$(call claim,runs/tiles)
	$(MAKE) data FLIGHTS=sites
	$(BIN)/python -m benchmarks.flights.terrain_table "$${OUT:-runs/tiles}" --jobs $(JOBS) $(OPTIONS)

# Takes about half an hour on one core. OPTIONS='--first 1000 --count 100' runs the seeds that set no rule.
bench-references: $(READY)
	$(BIN)/python -m benchmarks.simulated.drawn_references --jobs $(JOBS) $(OPTIONS)

# Takes about ten CPU minutes, and half an hour the first time. OPTIONS='--only dji room' runs some.
bench-jobs: $(READY)
	$(call claim,runs/jobs)
	$(MAKE) data FLIGHTS='chia seneca euroc kitti campus_video'
	$(BIN)/python -m benchmarks.jobs.jobs_table "$${OUT:-runs/jobs}" --jobs $(JOBS) $(OPTIONS)

bench-poses: $(READY)
	$(BIN)/python -m benchmarks.speed.big_flight

# COLMAP runs only the first time, for about ten minutes.
bench-lasers: $(READY)
	$(call claim,runs/lasers)
	$(MAKE) data FLIGHTS='kitti panda_front panda_oblique euroc'
	$(BIN)/python -m benchmarks.flights.laser_table --jobs $(JOBS) --out "$${OUT:-runs/lasers}" $(OPTIONS)

# The example flight from every kind of log, compared with the one from tagged photos. Takes some minutes.
bench-logs: $(READY) example
	$(BIN)/python -m benchmarks.simulated.logs_truth example runs/example runs/logs

# Wrong lens, mount, datum or clock, mixed or changed photos. Takes some minutes.
bench-careless: $(READY)
	$(BIN)/python -m benchmarks.simulated.careless_inputs runs/careless

bench-limits: $(READY)
	$(BIN)/python -m benchmarks.speed.input_limits

# COLMAP runs only the first time. OPTIONS=--help lists the options of these two.
bench-flights: $(READY) data
	$(call claim,runs/flights)
	$(BIN)/python -m benchmarks.flights.flights_table $(FLIGHTS) --jobs $(JOBS) --out "$${OUT:-runs/flights}" $(OPTIONS)

# Reads the runs of bench-flights.
bench-accuracy: $(READY)
	$(call claim,runs/flights)
	$(BIN)/python -m benchmarks.flights.flight_accuracy "$${OUT:-runs/flights}"
	! test -d "$${OUT:-runs/flights}/swindale" || $(BIN)/python -m benchmarks.flights.uncontrolled_targets "$${OUT:-runs/flights}/swindale" flights/swindale/colmap/models/0
	$(BIN)/python -m benchmarks.simulated.wrong_priors
	$(BIN)/python -m benchmarks.simulated.gnss_draws "$${OUT:-runs/flights}/draws"

# Takes about a quarter of an hour on one core.
bench-autopilots: $(READY)
	$(call claim,runs/autopilots)
	$(BIN)/python -m benchmarks.simulated.autopilot_sigmas "$${OUT:-runs/autopilots}" --jobs $(JOBS) $(OPTIONS)

# Takes about a quarter of an hour on one core.
bench-cards: $(READY)
	$(BIN)/python -m benchmarks.simulated.untidy_cards --jobs $(JOBS) $(OPTIONS)

# Takes about an hour and a half.
bench-chain: $(READY)
	$(call claim,runs/chain)
	$(MAKE) data FLIGHTS='$(or $(FLIGHTS),chia sheffield seneca)'
	$(BIN)/python -m benchmarks.speed.chain $(FLIGHTS) --out "$${OUT:-runs/chain}" $(OPTIONS)

# Takes the runs with a log from bench-flights, and makes those that are missing.
bench-bare: $(READY)
	$(call claim,runs/bare)
	$(MAKE) data FLIGHTS='$(or $(FLIGHTS),weedon h20t chia lewis sheffield seneca swindale kitti euroc)'
	$(BIN)/python -m benchmarks.flights.without_positions $(FLIGHTS) --jobs $(JOBS) --out "$${OUT:-runs/bare}" $(OPTIONS)

bench-samples: $(READY)
	$(call claim,runs/samples)
	$(MAKE) data FLIGHTS='berlin monstree lund kitchen tower halt deer chia ddad ddad_side'
	$(BIN)/python -m benchmarks.flights.small_sets --jobs $(JOBS) --out "$${OUT:-runs/samples}" $(OPTIONS)
	$(BIN)/python -m benchmarks.flights.ddad_sigmas "$${OUT:-runs/samples}"

bench-damaged: $(READY)
	$(call claim,runs/damaged)
	$(MAKE) data FLIGHTS='$(or $(FLIGHTS),weedon h20t)'
	$(BIN)/python -m benchmarks.flights.damaged_tags $(FLIGHTS) --jobs $(JOBS) --out "$${OUT:-runs/damaged}" $(OPTIONS)

# Also maps mirafiori_rtk_strips, if `make test-data` has fetched it.
bench-truth: $(READY)
	$(call claim,runs/truth)
	$(MAKE) data FLIGHTS='$(filter-out mirafiori,$(or $(FLIGHTS),swindale h20t sheffield seneca chia lewis weedon))'
	$(BIN)/python -m benchmarks.flights.hidden_truth $(FLIGHTS) --jobs $(JOBS) --out "$${OUT:-runs/truth}" $(OPTIONS)

# Takes about 20 CPU minutes. OPTIONS='--half unseen' maps the other half of the flights.
bench-blind: $(READY)
	$(call claim,runs/blind)
	$(MAKE) data FLIGHTS='campus lewis h20t seneca weedon fields chia sheffield swindale deer'
	$(BIN)/python -m benchmarks.flights.blind_table --jobs $(JOBS) --out "$${OUT:-runs/blind}" $(OPTIONS)

# Takes about 45 CPU minutes, and twice that the first time. OPTIONS='--beside COMMIT' compares with another one.
bench-replay: $(READY)
	$(call claim,runs/replay)
	$(MAKE) data FLIGHTS='$(REPLAYED)'
	$(BIN)/python -m benchmarks.replay.replay_table --jobs $(JOBS) --out "$${OUT:-runs/replay}" $(OPTIONS)
	$(BIN)/python -m benchmarks.replay.gimbal_windows --jobs $(JOBS) --out "$${OUT:-runs/replay}"

# Takes one to two hours. OPTIONS='dense --rule NAME' tries one rule.
bench-rules: $(READY)
	$(call claim,runs/rules)
	$(MAKE) data FLIGHTS='weedon h20t chia lewis sheffield seneca swindale kitti brighton river deer aos wheat pairs tiles berlin kitchen lund monstree tower orbit campus fields euroc ddad ddad_side'
	$(BIN)/python -m benchmarks.rules.rules_table --jobs $(JOBS) --out "$${OUT:-runs/rules}" $(OPTIONS)

docs: $(READY)
	$(BIN)/sphinx-build -q -W -b html docs docs/site
	@echo "open docs/site/index.html"

wheels: $(CORE)
	$(BIN)/python -m benchmarks.support.wheels

pictures: $(QUICK) example
	$(BIN)/python -m docs.pictures example runs/example docs/method.jpg

room/workflow.toml: | $(READY)
	$(BIN)/epitransfer example room --indoor

# Also opens the report in Chromium, if it is installed.
results: $(READY) example room/workflow.toml
	$(call claim,runs/results)
	$(BIN)/epitransfer run room/workflow.toml --out runs/room --brief --jobs $(JOBS)
	$(MAKE) data FLIGHTS='kitti euroc'
	$(BIN)/python -m benchmarks.flights.real_depths "$${OUT:-runs/results}" $(OPTIONS)
	$(BIN)/python -m benchmarks.flights.euroc_table "$${OUT:-runs/results}" --page docs/results/paper.md
	$(BIN)/python docs/results.py benchmarks/paper_tables.md "Example flight=runs/example" "Room with motion capture=runs/room" --real "$${OUT:-runs/results}"
	! command -v chromium >/dev/null || $(BIN)/python -m benchmarks.simulated.report_browser runs/example --pictures runs/example-report

# Examples and runs stay: Make cannot tell which of their files are yours.
clean:
	rm -rf $(VENV)
