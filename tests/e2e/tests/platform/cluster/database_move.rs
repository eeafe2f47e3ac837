//! An installation keeps its history when it changes from SQLite to PostgreSQL.

use platform_e2e::preconditions::has_program;
use platform_e2e::{Minio, Postgres, binary, finish, skip};
use std::path::Path;
use std::process::Command;

const FIRST_RELEASE: &str = "0.1.0-aa1ee43";

#[test]
fn data_of_the_first_release_reads_the_same_after_moving_to_pgbouncer_and_minio() {
    move_and_check(|data| data.ends_with(FIRST_RELEASE));
}

#[test]
fn data_of_later_releases_reads_the_same_after_moving_to_pgbouncer_and_minio() {
    move_and_check(|data| !data.ends_with(FIRST_RELEASE));
}

fn move_and_check(is_selected: fn(&Path) -> bool) {
    if !has_program("pgbouncer") {
        return skip("no PgBouncer");
    }
    let (Some(postgres), Some(minio)) = (Postgres::start(), Minio::start()) else {
        return;
    };
    let _pooler = postgres.start_pgbouncer();

    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../released");
    let entries = std::fs::read_dir(released.join("data")).unwrap();
    let mut data_sets = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    data_sets.retain(|data| is_selected(data));
    assert!(!data_sets.is_empty());

    for data in data_sets {
        let database = format!("{}&port=6432", postgres.database());
        let mut check = Command::new(released.join("check-data"));
        check.arg(binary()).arg(data);
        check.args(["--migrate", &database, &minio.url()]);
        finish(check.envs(minio.env())).expect(0);
    }
}
