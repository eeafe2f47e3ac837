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
    #[error("{given} bytes in one call, at most {limit}; send fewer lines at a time")]
    TooLarge {
        /// What came.
        given: usize,
        /// What is allowed.
        limit: usize,
    },
    /// The disk under the store is full. Nothing was stored; send again once there is room.
    #[error("the disk of the tracking store is full; free some space, nothing was lost")]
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
         older than the cluster, or is another cluster's; nothing is written to it until somebody has \
         looked: see \"Restore\" in docs/maintain.md"
    )]
    Behind {
        /// The last record that the database has.
        stored: u64,
        /// The first that can still be sent.
        first: u64,
    },
    /// The database has another record under the same number: it is newer than the cluster's state.
    #[error(
        "the books have another record {sequence} than this cluster made: it was restored from a \
         snapshot that is older than they are, or they are another cluster's; nothing is lost, and \
         nothing more is written to them until they are cut back: see \"Restore\" in docs/maintain.md"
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
                "a record in the database of the tracking store cannot be read ({error}): its disk, or somebody, has \
                 changed it. What else it holds can be used; restore it from a backup to have this one"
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
                "its file is damaged ({error}); restore the folder from a backup, or move it away to go on \
                 without what it holds"
            )),
            // PostgreSQL's data_corrupted and index_corrupted.
            Some("XX001" | "XX002") => Self::Damaged(format!(
                "the database of the tracking store says that its disk damaged a part of it ({error}); what else it \
                 holds can be used. Restore it from a backup: see \"Restore\" in docs/maintain.md"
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
                "its schema has version {version}, which this program does not know, for a newer one \
                 made it; run that one here too"
            )),
            other => Self::Unusable(format!("its schema cannot be brought up to date: {other}")),
        }
    }
}
