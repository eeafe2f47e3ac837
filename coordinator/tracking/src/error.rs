//! Errors of the tracking store, with the messages that users see.

use sqlx::migrate::MigrateError;

/// Why a call to the tracking store failed. A failed call has stored nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrackingError {
    /// The lines do not continue what is stored; send again from `watermark + 1`.
    #[error(
        "sequence {given} of writer {writer} does not follow {watermark}; send again from {}",
        watermark + 1
    )]
    Gap {
        /// Who wrote the lines.
        writer: String,
        /// First sequence that does not follow.
        given: u64,
        /// Highest sequence stored.
        watermark: u64,
    },
    /// The call itself is malformed: a run id, a writer, or a line that carries no sequence.
    #[error("{0}")]
    Invalid(String),
    /// There is nothing of that name.
    #[error("{0}")]
    NotFound(String),
    /// There is something of that name already.
    #[error("{0}")]
    Exists(String),
    /// More bytes than one call may carry.
    #[error("request of {given} bytes exceeds the limit of {limit}; send fewer lines at a time")]
    TooLarge {
        /// What came.
        given: usize,
        /// What is allowed.
        limit: usize,
    },
    /// The disk under the store is full. Nothing was stored; send again once there is room.
    #[error("the disk of the tracking store is full; free some space (no data was lost)")]
    DiskFull,
    /// The store could not answer. Nothing is known to be stored.
    #[error("the tracking store is unavailable: {0}")]
    Unavailable(String),
    /// The database cannot be used as it stands, and waiting does not change that.
    #[error("the tracking store cannot be used: {0}")]
    Unusable(String),
    /// The disk has damaged a part of the database. The rest can be used.
    #[error("{0}")]
    Damaged(String),
    /// The database lacks records that the cluster has deleted since: it is older than the cluster's state.
    #[error(
        "outbox record {first} does not follow {stored}: the database was restored from a backup that is \
         older than the cluster, or belongs to another cluster; export is paused: see \"Restore\" in \
         docs/maintain.md"
    )]
    Behind {
        /// The last record that the database has.
        stored: u64,
        /// The first that can still be sent.
        first: u64,
    },
    /// The database has another record under the same number: it is newer than the cluster's state.
    #[error(
        "accounting record {sequence} in the database differs from this cluster's: the cluster was restored \
         from an older snapshot, or the database belongs to another cluster; no data is lost, but export is \
         paused until the conflicting records are removed: see \"Restore\" in docs/maintain.md"
    )]
    Diverged {
        /// The first record that is not the same.
        sequence: u64,
    },
}

impl TrackingError {
    /// Adds the name of the database to the message.
    pub(crate) fn with_database(self, database: impl std::fmt::Display) -> Self {
        match self {
            Self::Unavailable(reason) => Self::Unavailable(format!("{database}: {reason}")),
            Self::Unusable(reason) => Self::Unusable(format!("{database}: {reason}")),
            other => other,
        }
    }
}

impl From<sqlx::Error> for TrackingError {
    fn from(error: sqlx::Error) -> Self {
        if matches!(
            error,
            sqlx::Error::Decode(_) | sqlx::Error::ColumnDecode { .. }
        ) {
            return Self::Damaged(format!(
                "a record in the tracking database is corrupt and cannot be read ({error}); other records \
                 are unaffected; restore the database from a backup to recover it"
            ));
        }
        let code = error
            .as_database_error()
            .and_then(|database| database.code());
        match code.as_deref() {
            // SQLITE_FULL, and PostgreSQL's disk_full.
            Some("13" | "53100") => Self::DiskFull,
            // SQLITE_CORRUPT, with its kinds, and SQLITE_NOTADB.
            Some("11" | "267" | "523" | "779" | "26") => Self::Unusable(format!(
                "the database file is damaged ({error}); restore the folder from a backup, or move it away \
                 to start with an empty database"
            )),
            // PostgreSQL's data_corrupted and index_corrupted.
            Some("XX001" | "XX002") => Self::Damaged(format!(
                "part of the tracking database is damaged ({error}); other data is unaffected. Restore it \
                 from a backup: see \"Restore\" in docs/maintain.md"
            )),
            // Wrong user or password, no such database, not allowed.
            Some("28000" | "28P01" | "3D000" | "42501") => Self::Unusable(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<MigrateError> for TrackingError {
    fn from(error: MigrateError) -> Self {
        match error {
            MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => error.into(),
            MigrateError::VersionMissing(version) => Self::Unusable(format!(
                "unsupported schema version {version}: a newer release migrated the database; upgrade this \
                 coordinator"
            )),
            other => Self::Unusable(format!("schema migration failed: {other}")),
        }
    }
}
