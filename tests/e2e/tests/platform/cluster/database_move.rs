//! An installation keeps its history when it changes from SQLite to PostgreSQL.

use platform_e2e::preconditions::has_program;
use platform_e2e::{Minio, Postgres, binary, finish, skip};
use std::path::Path;
use std::process::Command;

#[test]
fn data_of_each_release_reads_the_same_after_moving_to_pgbouncer_and_minio() {
    if !has_program("pgbouncer") {
        return skip("no PgBouncer");
    }
    let (Some(postgres), Some(minio)) = (Postgres::start(), Minio::start()) else {
        return;
    };
    let _pooler = postgres.start_pgbouncer();
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../released");
    for data in std::fs::read_dir(released.join("data")).unwrap() {
        let database = format!("{}&port=6432", postgres.database());
        let mut check = Command::new(released.join("check-data"));
        check.arg(binary()).arg(data.unwrap().path());
        check.args(["--migrate", &database, &minio.url()]);
        finish(check.envs(minio.env())).expect(0);
    }
}
