//! Random secrets and ids, and the hash under which a secret is stored.

#[derive(Debug, thiserror::Error)]
#[error("failed to get random bytes from the OS: {0}")]
pub struct RandomError(String);

impl From<RandomError> for std::io::Error {
    fn from(error: RandomError) -> Self {
        Self::other(error)
    }
}

/// Hashes a secret for storage. A random 256-bit token needs neither a salt nor a slow hash.
pub fn hash_secret(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_hex().to_string()
}

/// Returns cryptographically secure random bytes.
pub fn random<const BYTES: usize>() -> Result<[u8; BYTES], RandomError> {
    let mut random = [0; BYTES];
    getrandom::fill(&mut random).map_err(|error| RandomError(error.to_string()))?;
    Ok(random)
}

/// Returns `BYTES` random bytes, hex-encoded.
pub fn random_hex<const BYTES: usize>() -> Result<String, RandomError> {
    let random = random::<BYTES>()?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Generates a 256-bit bearer token, with a prefix for secret scanners.
pub fn token_secret() -> Result<String, RandomError> {
    Ok(format!("plt_{}", random_hex::<32>()?))
}

pub fn token_id() -> Result<String, RandomError> {
    Ok(format!("token-{}", random_hex::<6>()?))
}

pub fn credential_id() -> Result<String, RandomError> {
    random_hex::<8>()
}

/// Returns a cryptographically secure random number.
pub fn random_u64() -> Result<u64, RandomError> {
    getrandom::u64().map_err(|error| RandomError(error.to_string()))
}

/// Generates the 256-bit secret of a join token.
pub fn join_secret() -> Result<String, RandomError> {
    random_hex::<32>()
}
