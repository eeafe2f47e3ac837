//! Reads registry credentials from Docker's config file or a credential helper.

use super::storage::is_on_docker_hub;
use bollard::auth::DockerCredentials;
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use platform_spec::runs::images::ImageName;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

/// Docker Hub's key in the credential store (<https://docs.docker.com/reference/cli/docker/login/>).
const DOCKER_HUB_URL: &str = "https://index.docker.io/v1/";
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the path of Docker's config file, in `DOCKER_CONFIG` or `~/.docker`.
pub fn file() -> Option<PathBuf> {
    let folder = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let home = || Some(std::env::home_dir()?.join(".docker"));
    Some(folder.or_else(home)?.join("config.json"))
}

/// Returns the credentials for an image's registry, if any.
pub(crate) async fn for_image(image: &str, file: Option<PathBuf>) -> Option<DockerCredentials> {
    let name = ImageName::parse(image)?;
    let registry = name.registry().filter(|_| !is_on_docker_hub(&name));
    let registry = registry.unwrap_or(DOCKER_HUB_URL).to_owned();
    let file = File::open(file?).ok()?;
    let lookup = tokio::task::spawn_blocking(move || {
        let found = get_credential_from_reader(file, &registry);
        (registry, found)
    });
    let (registry, found) = tokio::time::timeout(HELPER_TIMEOUT, lookup)
        .await
        .ok()?
        .ok()?;
    let credentials = DockerCredentials {
        serveraddress: Some(registry.clone()),
        ..DockerCredentials::default()
    };
    match found {
        Ok(DockerCredential::UsernamePassword(username, password)) => Some(DockerCredentials {
            username: Some(username),
            password: Some(password),
            ..credentials
        }),
        Ok(DockerCredential::IdentityToken(token)) => Some(DockerCredentials {
            identitytoken: Some(token),
            ..credentials
        }),
        Err(CredentialRetrievalError::NoCredentialConfigured) => None,
        // Continue without a warning if the credential helper failed only because it has no credentials
        // (<https://github.com/docker/docker-credential-helpers>).
        Err(CredentialRetrievalError::HelperFailure { stdout, .. })
            if stdout.starts_with("credentials not found") =>
        {
            None
        }
        Err(error) => {
            tracing::warn!(registry, %error, "failed to read registry credentials");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[tokio::test]
    async fn docker_hub_credentials_apply_to_all_hub_aliases() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("config.json");
        // "ada:secret" and "bob:other", as `docker login` writes them.
        let text = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "YWRhOnNlY3JldA=="},
            "r.example:5000": {"auth": "Ym9iOm90aGVy"}
        }}"#;
        fs::write(&file, text).unwrap();
        for (image, user, server) in [
            ("team/private", "ada", DOCKER_HUB_URL),
            ("docker.io/team/private:1", "ada", DOCKER_HUB_URL),
            ("index.docker.io/team/private", "ada", DOCKER_HUB_URL),
            ("r.example:5000/private", "bob", "r.example:5000"),
        ] {
            let credentials = for_image(image, Some(file.clone())).await.unwrap();
            assert_eq!(credentials.username.as_deref(), Some(user), "{image}");
            assert_eq!(
                credentials.serveraddress.as_deref(),
                Some(server),
                "{image}"
            );
        }
        assert!(for_image("ghcr.io/private", Some(file)).await.is_none());
    }
}
