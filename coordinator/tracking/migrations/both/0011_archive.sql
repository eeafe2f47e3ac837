-- Ended runs that have left the replicated state. The body is the whole run; the other columns serve queries.
CREATE TABLE archived_run (
    run           BIGINT  PRIMARY KEY,
    tenant        TEXT    NOT NULL,
    user_name     TEXT    NOT NULL,
    outcome       TEXT    NOT NULL,
    ended_us      BIGINT  NOT NULL,
    is_pipeline   BOOLEAN NOT NULL,
    is_serving    BOOLEAN NOT NULL,
    shares_gpu    BOOLEAN NOT NULL,
    step_key      TEXT,
    source_sha256 TEXT,
    -- For the adoption report. Both times are null for runs that the platform created.
    submitted_us  BIGINT,
    started_us    BIGINT,
    held_gpu      BOOLEAN NOT NULL,
    is_logged     BOOLEAN NOT NULL,
    body          TEXT    NOT NULL -- JSON object
);
CREATE INDEX archived_run_by_tenant ON archived_run (tenant, run);
CREATE INDEX archived_run_by_user ON archived_run (user_name, run);
CREATE INDEX archived_run_by_submission ON archived_run (user_name, submitted_us);
CREATE INDEX archived_run_by_start ON archived_run (started_us, is_logged, held_gpu);
CREATE INDEX archived_run_by_end ON archived_run (ended_us, run);
CREATE INDEX archived_run_by_source ON archived_run (source_sha256, tenant, run);
CREATE INDEX archived_run_by_step ON archived_run (step_key, tenant, run) WHERE step_key IS NOT NULL;
CREATE INDEX archived_pipeline ON archived_run (run) WHERE is_pipeline;

-- Archived experiments by the quarter of an hour in which they started. Days begin at one in every time zone.
CREATE TABLE archived_experiments (
    slot_us  BIGINT PRIMARY KEY,
    logged   BIGINT NOT NULL,
    unlogged BIGINT NOT NULL
);

-- 17 for run-17 and its nested runs, and null for a run outside the platform. Queries repeat it as RUN_NUMBER.
CREATE INDEX tracked_run_by_number ON tracked_run ((
    CASE WHEN substr(run, 1, 4) = 'run-' THEN CAST(substr(run, 5,
    length(substr(run, 5, 18)) - length(ltrim(substr(run, 5, 18), '0123456789'))) AS BIGINT) END
), started_us);

CREATE INDEX audit_milestones ON audit (sequence) WHERE action IN ('user.login', 'deployment.deploy', 'release.step');
