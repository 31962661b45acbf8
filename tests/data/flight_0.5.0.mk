# One flight, stage by stage: `make` does all that flight.toml names, and `make fuse` stops after that stage.
# OPTIONS='--jobs 2' go to each stage.
WORKFLOW = flight.toml
RUN = run

# Make would compare dates, but only contents and settings count. So the program says what is due.
DUE := $(shell { epitransfer status "$(RUN)" --workflow "$(WORKFLOW)" --check 2>/dev/null || echo all stale; } \
	| sed -nE 's/^([a-z]+) +(stale|missing|failed).*/\1/p')
STAGE = $(if $(filter $@,$(DUE)),epitransfer $@ "$(RUN)" $(OPTIONS))

.PHONY: all configure ingest pair match refine depth fuse dense surface terrain classes orthophoto mesh score sensitivity report

# Writes the files of [export], and prints the verdict.
all: report
	$(if $(DUE),epitransfer run "$(WORKFLOW)" --out "$(RUN)" --strict $(OPTIONS))

configure:
	$(if $(DUE),epitransfer configure "$(RUN)" --workflow "$(WORKFLOW)")

# Each stage uses all cores, so they follow each other also with -j.
ingest: configure ; $(STAGE)
pair: ingest ; $(STAGE)
match: pair ; $(STAGE)
refine: match ; $(STAGE)
depth: refine ; $(STAGE)
fuse: depth ; $(STAGE)
dense: fuse ; $(STAGE)
surface: dense ; $(STAGE)
terrain: surface ; $(STAGE)
classes: terrain ; $(STAGE)
orthophoto: classes ; $(STAGE)
mesh: orthophoto ; $(STAGE)
score: mesh ; $(STAGE)
sensitivity: score ; $(STAGE)
report: sensitivity ; $(STAGE)

# Let your own rules depend on this file. Its date changes only with the points.
$(RUN)/points.stac.json: fuse ;
