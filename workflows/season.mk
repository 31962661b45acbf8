# A season of flights, each from its card to a folder of deliverables. `epitransfer init` writes this file into a folder with:
#
#   cards/NAME/       the photos of one flight, as they came from the card
#   season.toml       the workflow of all flights; the first `make` writes one for you to change
#   cards/NAME.toml   optional: a whole workflow for this flight instead, with its own photos, logs or control points
#
# `make` writes runs/NAME, deliveries/NAME, and the verdicts of all flights in flights.csv.
# It ends with the points of all flights as one dataset. DATASET=s3://BUCKET/FOLDER is another place for it.
# Each delivery gets a web map with the PDF, in site/; deliveries/index.html lists them. SITES=no leaves these out.
# If you wrote or changed flights.csv or that page, it stays, and the new one gets a number: flights-2.csv.
# FLIGHT=NAME takes only one flight; several such calls can run at the same time.
# OPTIONS='--jobs 2' go to `epitransfer run`.

override FLIGHT := $(value FLIGHT)
DATASET ?= dataset
export FLIGHT DATASET
SITE_OPTIONS = $(filter --jobs=%,$(subst --jobs ,--jobs=,$(strip $(OPTIONS))))

define FIRST_WORKFLOW
# The workflow of every flight. The Makefile sets `ingest.photos` and `export.folder`.
[ingest]
[pair]
[match]
[refine]
[depth]
[fuse]
[dense]
[report]

# A map that fails these limits gets no deliverables, and stays out of the dataset.
# [accept]
# verdict = "good"
# within_m = 0.1

[export]
# area = "site.geojson"
files = [
    { to = "orthophoto.tif", product = "orthophoto" },
    { to = "surface.tif", product = "surface" },
    { to = "points.laz", product = "dense" },
    # { to = "volumes.csv", product = "volumes", area = "piles.geojson" },
]
endef
export FIRST_WORKFLOW

# Every flight is asked each time: `epitransfer` knows by checksums what changed, where Make would only see dates.
# The loop is the shell's, because Make cannot have spaces in the names of targets.
# A flight that has no unit or shows no ground gives no site, with exit code 4 or 5.
# Each call has its own scratch folder, and writes the table last, from what all runs say then.
.PHONY: all
all: | season.toml
	@cell() { printf '"%s"' "$$(printf %s "$$1" | sed -e 's/"/""/g' -e "s/^[=+@-]/'&/")"; }; \
	site() { epitransfer sites "runs/$$name" --to deliveries $(SITE_OPTIONS); code=$$?; \
	    case $$code in 4|5) state='up to date without a site';; *) return $$code;; esac; }; \
	count=0; failed=0; mkdir -p runs; \
	own=$$(mktemp -d runs/.call.XXXXXX) || exit 2; trap 'rm -rf "$$own"' EXIT; : > $$own/mapped; \
	for card in cards/*; do \
	    name=$${card#cards/}; \
	    if test -d "$$card"; then test ! -f "$$card.toml" || continue; set -- season.toml --set "ingest.photos=./$$card"; \
	    elif test "$${card%.toml}" != "$$card"; then name=$${name%.toml}; set -- "$$card"; \
	    else continue; fi; \
	    state='not checked'; \
	    if test "$${FLIGHT:-$$name}" = "$$name"; then \
	        printf '\n== %s\n' "$$name"; count=$$((count + 1)); state='up to date'; \
	        epitransfer run "$$@" --out "runs/$$name" --set "export.folder=./deliveries/$$name" --strict $(OPTIONS) && \
	        printf 'runs/%s\n' "$$name" >> $$own/mapped && { test "$(SITES)" = no || site; } && \
	        { test -d "deliveries/$$name" || state='not asked for'; } || { \
	            code=$$?; test $$code -lt 128 || exit $$code; state="failed with exit code $$code"; failed=$$((failed + 1)); }; \
	    fi; \
	    printf '%s\n' "$$name" "$$state" >> $$own/states; \
	done; \
	test $$count -gt 0 || { echo "no flight: copy its photos into cards/$${FLIGHT:-NAME}/" >&2; exit 2; }; \
	exec 9> runs/.flights.lock; ! command -v flock > /dev/null || flock 9; \
	echo 'flight,deliverables,verdict,report,summary,problem' > $$own/flights; \
	while IFS= read -r name && read -r state; do \
	    status=$$(epitransfer status "runs/$$name" --verbose 2>/dev/null); \
	    summary=$$(printf '%s\n' "$$status" | sed -n '/^Verdict: /p; s/^  *//p; /^The .*points are in /q; /^$$/q' | \
	        sed '/   [^ ].*   /s/$$/./; s/   */: /; s/   */, /' | paste -s -d ' ' -); \
	    problem=$$(printf '%s\n' "$$status" | sed -n 's/^\([a-z]*\)  *failed  */\1: /p; /^The map fails/p' | head -1); \
	    verdict=$$(printf %s "$$summary" | sed 's/^Verdict: \([a-z]*\).*/\1/'); \
	    report="runs/$$name/report/index.html"; test -f "$$report" || report=; \
	    printf '%s,%s,%s,%s,%s,%s\n' "$$(cell "$$name")" "$$state" "$${verdict:-no map}" "$$(cell "$$report")" \
	        "$$(cell "$${summary#*. }")" "$$(cell "$$problem")" >> $$own/flights; \
	done < $$own/states; \
	table=flights.csv; number=1; \
	while test -L $$table || { test -e $$table && ! cmp -s $$table runs/.flights.csv; }; do \
	    echo "warning: $$table stays as it is, because the last make did not write it so" >&2; \
	    number=$$((number + 1)); table=flights-$$number.csv; \
	done; \
	cp $$own/flights $$table && mv $$own/flights runs/.flights.csv || exit 2; \
	printf '\n== %s\n' $$table; sed -n 's/^"\(.*\)",\([a-z 0-9]*\),\([a-z ]*\),".*/\1: \3; deliverables \2/p' $$table; \
	set --; while IFS= read -r run; do set -- "$$@" "$$run"; done < $$own/mapped; \
	test $$# -eq 0 || { printf '\n== %s\n' "$$DATASET"; epitransfer collect "$$@" --to "$$DATASET"; } || exit 1; \
	test $$failed -eq 0

# `make -B` runs this rule although the file exists.
season.toml:
	@test -e $@ || { printf '%s\n' "$$FIRST_WORKFLOW" > .$@.$$$$ && mv .$@.$$$$ $@ && echo "wrote $@; change it to choose the deliverables"; }
