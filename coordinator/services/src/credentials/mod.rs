//! Keys, tokens and certificates, and the encryption of stored secrets.

pub mod encryption;
pub mod keys;
pub mod maintenance;
pub mod member;
pub mod run_tokens;
pub mod secrets;
pub mod sso;
pub mod token_uses;
