# A season of flights. `epitransfer init` writes this file into a folder with cards/NAME/ for each flight.
# `make` maps them side by side, by season.toml, and writes runs/, deliveries/, flights.csv and the dataset.
# `make status` lists what is due. `make clean` frees disk space; all runs and deliveries stay usable.
#
#   FLIGHT=NAME          takes only one flight
#   DATASET=PLACE        another folder for the dataset, or s3://BUCKET/FOLDER
#   SITES=no             writes no web maps
#   OPTIONS='--jobs 2'   go to `epitransfer season`

# Names go to the shell through the environment. So they may contain spaces, quotes and $.
override FLIGHT := $(value FLIGHT)
override DATASET := $(or $(value DATASET),dataset)
export FLIGHT DATASET

.PHONY: all status clean
all:
	@epitransfer season . --brief --flight "$$FLIGHT" --dataset "$$DATASET" $(if $(filter no,$(SITES)),--no-sites) $(OPTIONS)

# The exit code 9 says only that something is due.
status:
	@epitransfer status . --check || test $$? = 9

clean:
	epitransfer clean . --intermediate
