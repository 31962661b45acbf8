# Tries several values of one setting, and ends with one table of their scores:
#
#   make -f trials.mk WORKFLOW=flight.toml SETTING=pair.baseline_m VALUES='[3,6] [8,16] [18,30]'
#
# The runs are trials/1, trials/2 and so on, up to 12. Each begins as a copy of the first, so the stages before the
# setting run only once. A value has no spaces and no single quotes. OPTIONS='--jobs 2' go to `epitransfer run`.

WORKFLOW = flight.toml
SETTING = pair.baseline_m
VALUES = [3,6] [8,16] [18,30]
RUNS := $(addprefix trials/,$(wordlist 1,$(words $(VALUES)),1 2 3 4 5 6 7 8 9 10 11 12))
$(if $(word 13,$(VALUES)),$(error VALUES has more than 12 values))

# EpiTransfer knows what is up to date, so each run is always asked.
.PHONY: table $(RUNS)
table: $(RUNS)
	@epitransfer status $(RUNS)

$(filter-out trials/1,$(RUNS)): trials/1

# A value that gives no map (5) or an unfit one (8) is a result too.
$(RUNS): trials/%:
	@test $* = 1 || test -d $@ || { rm -rf $@.part && cp -Rp trials/1 $@.part && mv $@.part $@; }
	epitransfer run '$(WORKFLOW)' --out $@ --brief $(OPTIONS) --set '$(SETTING)=$(word $*,$(VALUES))' || test $$? = 5 -o $$? = 8
