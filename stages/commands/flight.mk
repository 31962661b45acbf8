# One flight: `make` does all that flight.toml names, and `make fuse` stops after that stage.
# `make status` lists what is due, and `make clean` deletes what the run has written.
# `make` fails as long as the map is unusable, or fails [accept]. OPTIONS='--jobs 2' go to `epitransfer run`.
WORKFLOW = flight.toml
RUN = run
# Names go to the shell through the environment. So they may contain spaces, quotes and $.
override WORKFLOW := $(value WORKFLOW)
override RUN := $(value RUN)
export WORKFLOW RUN

STAGES = ingest pair match refine depth fuse dense surface terrain classes orthophoto mesh score sensitivity report
# Make would compare dates, but only contents and settings count. So the program is always asked, and skips what is done.
PROCESS = epitransfer run "$$WORKFLOW" --out "$$RUN" --brief $(OPTIONS)

.PHONY: all configure status clean $(STAGES)
# Each stage uses all cores.
.NOTPARALLEL:

all:
	$(PROCESS)

$(STAGES):
	$(PROCESS) --to $@

configure:
	epitransfer configure "$$RUN" --workflow "$$WORKFLOW"

# The exit code 9 says only that something is due.
status:
	@epitransfer status "$$RUN" --workflow "$$WORKFLOW" --check || test $$? = 9

clean:
	epitransfer clean "$$RUN"

# Let your own rules depend on $(RUN)/points.stac.json. Its date changes only with the points,
# and only a fit map gets past `all`.
%/points.stac.json: all ;
.PRECIOUS: %/points.stac.json
