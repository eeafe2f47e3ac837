//! Random secrets and ids, and the hash under which a secret is stored.

/// No randomness could be had from the kernel.
#[derive(Debug, thiserror::Error)]
#[error("failed to get random bytes from the OS: {0}")]
pub struct RandomError(String);

impl From<RandomError> for std::io::Error {
    fn from(error: RandomError) -> Self {
        Self::other(error)
    }
}

/// The hash under which a secret is kept. A random token of 256 bits needs no salt and no slow hash.
pub fn hash_secret(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_hex().to_string()
}

/// So many bytes that nobody can guess.
pub fn random<const BYTES: usize>() -> Result<[u8; BYTES], RandomError> {
    let mut random = [0; BYTES];
    getrandom::fill(&mut random).map_err(|error| RandomError(error.to_string()))?;
    Ok(random)
}

/// The same as hexadecimal digits, two for each.
pub fn random_hex<const BYTES: usize>() -> Result<String, RandomError> {
    let random = random::<BYTES>()?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// A fresh bearer token: 256 random bits, with a prefix that secret scanners can know.
pub fn token_secret() -> Result<String, RandomError> {
    Ok(format!("plt_{}", random_hex::<32>()?))
}

/// A fresh id of a token.
pub fn token_id() -> Result<String, RandomError> {
    Ok(format!("token-{}", random_hex::<6>()?))
}

/// A fresh id of a credential.
pub fn credential_id() -> Result<String, RandomError> {
    random_hex::<8>()
}

/// A number that nobody can guess.
pub fn random_u64() -> Result<u64, RandomError> {
    getrandom::u64().map_err(|error| RandomError(error.to_string()))
}

/// The secret of a fresh join token: 256 random bits.
pub fn join_secret() -> Result<String, RandomError> {
    random_hex::<32>()
}
