# shellcheck shell=bash disable=SC2034 # scripts/test reads these
# Which tier each Rust test belongs to. An entry matches every test whose full name contains it. Each tier skips exactly
# what the others select, so a test cannot fall between them.

# End-to-end tests (tests/e2e) run in the system tier, except these.
DEFAULT_E2E=(
  main_job::
  roles::
  sdk::python_and_rust_send_the_same_records
  checkpoints::retry_and_resume_from_continue_metric_series
  outputs::every_output_is_stored_or_reported
  replication::runs_execute_and_are_charged_once_across_leader_kills
  deployments::registered_model_is_validated_staged_and_served
)

# The system tier runs these with the client-only program against a full server. Those that are also above run twice.
CLIENT_E2E=(
  client_only::
  main_job::
  exec::exec_is_audited_and_denied_to_other_members
  exec::exec_allocates_tty_and_ends_on_token_revocation
  reruns::
  imports::invalid_import_is_rejected_before_upload
  imports::diff_and_compare_show_differences_between_versions
  sdk::sync_uploads_runs_logged_offline
)

# Tests of all other crates run in the default tier, except these: they need Docker, PostgreSQL, MinIO or root.
SYSTEM=(
  on_postgres
  on_docker
  on_minio
  network::firewall::tests::
  crashes::container_ignoring_sigterm_is_killed_after_agent_crash
  only_killed_but_stuck_process_counts_as_hung
)

# The long tier. These are also marked `#[ignore]`, so that a plain `cargo test` leaves them out.
LONG_SEEDS=invariants_hold_for_1000_seeds
LONG_TENSORFLOW=frameworks::serves_tensorflow_model
LONG_UPGRADE=upgrade::rolling_upgrade_preserves_active_runs_and_audit_log
LONG_CLUSTERS=(thirty_runs slurm::long_tier:: kubernetes::waits_are_explained)
LONG_HELM=provisioning::helm::
# Not ignored: without CRASH_SEED=all it tries only one fifth of the crash points.
CRASH_MATRIX=agent_crashes::runs_complete_exactly_once_at_every_agent_crash_point
# Not ignored either: tests of several minutes, of which the system tier runs a quicker variant.
LONG_VARIANTS=(
  database_move::data_of_later_releases
  distributed::ddp_ends_with_equal_weights
  distributed::lightning_checkpoints_on_preemption_and_resumes
  frameworks::serves_models_in_platform_built_containers
  frameworks::serves_pytorch_and_transformers_models
  pipelines::cache::results_are_equal_with_cache_without_cache_and_locally_after_random_edits
)
# The commits from which the long tier upgrades a cluster.
RELEASES=(aa1ee43 a4bea99 c991630)

# Not tests: another test starts and kills them.
CHILD_PROCESSES=(durability::crash::ingest_until_killed)
