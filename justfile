# Recipes call cargo's aliases, which need neither just nor anything else. `just` lists them.

_list:
    @just --list --unsorted

# A tour of Mill on this machine; leaves it running
demo:
    cargo demo

# The tests, a short simulation and the quick scenarios
test:
    cargo prove

# Everything that must pass, on the last commit
ci:
    .ci/run

# Format, lints, licences, documentation, the rules of the house
check:
    cargo xtask check

# The simulation: just sim SEEDS=100000 CLUSTERS=10000, or just sim SEED=17 or CLUSTER=17 to see one again
sim *ARGS="SEEDS=2000":
    #!/usr/bin/env bash
    set -euo pipefail
    options=()
    for argument in {{ ARGS }}; do
        case "$argument" in
            SEEDS=*) options+=(--seeds "${argument#*=}") ;;
            SEED=*) options+=(--seed "${argument#*=}") ;;
            CLUSTERS=*) options+=(--clusters "${argument#*=}") ;;
            CLUSTER=*) options+=(--cluster "${argument#*=}") ;;
            MIRRORS=*) options+=(--mirrors "${argument#*=}") ;;
            MIRROR=*) options+=(--mirror "${argument#*=}") ;;
            *) options+=("$argument") ;;
        esac
    done
    cargo xtask sim "${options[@]}"

# Three nodes with PostgreSQL on DRBD, through operations and faults
soak MINUTES="120":
    cargo xtask soak {{ MINUTES }}

# The state machine's tests under AddressSanitizer
asan:
    cargo xtask asan

# End-to-end scenarios: just e2e for the core set, just e2e all, just e2e deploy_hello
e2e *NAMES:
    cargo xtask e2e {{ NAMES }}

# What `just ci` leaves out: all scenarios, Debian's kernel, measurements: two hours
prove-long:
    cargo xtask prove-long

# Measurements of a release build beside the peers: all, or just bench ingress
bench *NAMES:
    cargo xtask bench {{ NAMES }}
