//! Random secrets, and the files that keep the local ones.

use crate::driver::DriverHandle;
use crate::{CoordinatorError, now_us};
use coordinator_admission::policy::Role;
use coordinator_core::access::Token;
use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::state::{Event, State};
use platform_spec::{LEADER, TenantName, UserName};
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// No randomness could be had from the kernel.
#[derive(Debug, thiserror::Error)]
#[error("the kernel gave no random bytes: {0}")]
pub struct NoRandomness(String);

impl From<NoRandomness> for std::io::Error {
    fn from(error: NoRandomness) -> Self {
        Self::other(error)
    }
}

/// The hash under which a secret is kept. A random token of 256 bits needs no salt and no slow hash.
pub fn hash_secret(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_hex().to_string()
}

/// So many bytes that nobody can guess.
pub fn random<const BYTES: usize>() -> Result<[u8; BYTES], NoRandomness> {
    let mut random = [0; BYTES];
    getrandom::fill(&mut random).map_err(|error| NoRandomness(error.to_string()))?;
    Ok(random)
}

/// The same as hexadecimal digits, two for each.
pub fn random_hex<const BYTES: usize>() -> Result<String, NoRandomness> {
    let random = random::<BYTES>()?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// A fresh bearer token: 256 random bits, with a prefix that secret scanners can know.
pub fn token_secret() -> Result<String, NoRandomness> {
    Ok(format!("plt_{}", random_hex::<32>()?))
}

/// A fresh id of a token.
pub fn token_id() -> Result<String, NoRandomness> {
    Ok(format!("token-{}", random_hex::<6>()?))
}

/// A fresh id of a credential.
pub fn credential_id() -> Result<String, NoRandomness> {
    random_hex::<8>()
}

/// A number that nobody can guess.
pub fn number() -> Result<u64, NoRandomness> {
    getrandom::u64().map_err(|error| NoRandomness(error.to_string()))
}

/// The secret of a fresh join token: 256 random bits.
pub fn join_secret() -> Result<String, NoRandomness> {
    random_hex::<32>()
}

/// The secret kept in `path`, made and registered when there is none, or when the state does not
/// know it (a folder whose log was lost). One that was revoked is replaced: without it nobody could ask for another.
pub async fn ensure_local_token(
    driver: &DriverHandle,
    path: &Path,
    user: &str,
    role: Role,
) -> Result<String, CoordinatorError> {
    let file_error = |source| CoordinatorError::File {
        path: path.to_owned(),
        source,
    };
    let mut secret = match std::fs::read_to_string(path) {
        Ok(text) if text.trim().len() >= 32 => text.trim().to_owned(),
        Ok(_) => write_secret(path)?,
        Err(error) if error.kind() == ErrorKind::NotFound => write_secret(path)?,
        Err(error) => return Err(file_error(error)),
    };
    let holds = |state: &State| {
        let token = state.tokens().get(&hash_secret(&secret));
        token.map(|token| token.holds(now_us()))
    };
    match driver.read(holds) {
        Some(true) => return Ok(secret),
        Some(false) => secret = write_secret(path)?,
        None => {}
    }
    let hash = hash_secret(&secret);
    let token = Token {
        id: token_id().map_err(|error| file_error(std::io::Error::other(error)))?,
        user: UserName::new(user).map_err(|error| file_error(std::io::Error::other(error)))?,
        tenant: TenantName::default_tenant(),
        role,
        created_us: now_us(),
        expires_us: None,
        revoked: false,
        created_by: None,
        grantor: None,
    };
    let applied = driver
        .propose(
            LEADER,
            None,
            Command::CreateToken(commands::CreateToken { hash, token }),
        )
        .await
        .map_err(|error| CoordinatorError::Start(error.to_string()))?;
    match applied.events.first() {
        Some(Event::Rejected { refusal }) => Err(CoordinatorError::Start(refusal.message.clone())),
        _ => Ok(secret),
    }
}

fn write_secret(path: &Path) -> Result<String, CoordinatorError> {
    let file_error = |source| CoordinatorError::File {
        path: path.to_owned(),
        source,
    };
    let secret = token_secret().map_err(|error| file_error(std::io::Error::other(error)))?;
    write_private(path, secret.as_bytes()).map_err(file_error)?;
    Ok(secret)
}

/// Writes a file for its owner alone, whole or not at all.
pub fn write_private(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file: File = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)
}
