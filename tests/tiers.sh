# shellcheck shell=bash disable=SC2034 # scripts/test reads these
# Which tier each Rust test belongs to. An entry matches every test whose full name contains it. Each tier skips exactly
# what the others select, so a test cannot fall between them.

# End-to-end tests (tests/e2e) run in the system tier, except these.
DEFAULT_E2E=(
  main_job::
  roles::
  sdk::python_and_rust_send_the_same_records
  checkpoints::a_retry_and_a_new_run_resume
  outputs::every_written_file
  replication::every_acknowledged_run_survives_the_kill_of_each_leader
  deployments::a_registered_model_is_tried_staged_and_served
)

# Tests of all other crates run in the default tier, except these: they need Docker, PostgreSQL or root.
SYSTEM=(
  on_postgres
  on_docker
  network::firewall::tests::
  crashes::a_container_that_does_not_listen
  only_what_was_killed_and_cannot_end_hangs
)

# The long tier. These are also marked `#[ignore]`, so that a plain `cargo test` leaves them out.
LONG_SEEDS=a_thousand_seeds_keep_every_invariant
LONG_TENSORFLOW=frameworks::a_network_of_tensorflow
LONG_UPGRADE=upgrade::a_cluster_is_upgraded
# Not ignored: without CRASH_SEED=all it tries only one fifth of the crash points.
CRASH_MATRIX=agent_crashes::an_agent_that_dies_anywhere
# The commits from which the long tier upgrades a cluster.
RELEASES=(aa1ee43 a4bea99)
