//! How this node is known at registries: by what `docker login` wrote down, or the helper that it names.

use super::storage::is_on_hub;
use bollard::auth::DockerCredentials;
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use platform_spec::runs::images::ImageName;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

/// As `docker login` and its helpers call Docker Hub, whatever an image's name says
/// (<https://docs.docker.com/reference/cli/docker/login/>).
const HUB: &str = "https://index.docker.io/v1/";
/// A helper answers at once.
const WITHIN: Duration = Duration::from_secs(10);

/// Where `docker login` writes: `DOCKER_CONFIG`, or `.docker` at home.
pub fn file() -> Option<PathBuf> {
    let folder = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let home = || Some(std::env::home_dir()?.join(".docker"));
    Some(folder.or_else(home)?.join("config.json"))
}

/// Name and password for the registry of an image; none where nobody logged in.
pub(crate) async fn of(image: &str, file: Option<PathBuf>) -> Option<DockerCredentials> {
    let name = ImageName::parse(image)?;
    let registry = name.registry().filter(|_| !is_on_hub(&name));
    let registry = registry.unwrap_or(HUB).to_owned();
    let file = File::open(file?).ok()?;
    let asked = tokio::task::spawn_blocking(move || {
        let found = get_credential_from_reader(file, &registry);
        (registry, found)
    });
    let (registry, found) = tokio::time::timeout(WITHIN, asked).await.ok()?.ok()?;
    let known = DockerCredentials {
        serveraddress: Some(registry.clone()),
        ..DockerCredentials::default()
    };
    match found {
        Ok(DockerCredential::UsernamePassword(username, password)) => Some(DockerCredentials {
            username: Some(username),
            password: Some(password),
            ..known
        }),
        Ok(DockerCredential::IdentityToken(token)) => Some(DockerCredentials {
            identitytoken: Some(token),
            ..known
        }),
        Err(CredentialRetrievalError::NoCredentialConfigured) => None,
        // A helper says so by its end (<https://github.com/docker/docker-credential-helpers>).
        Err(CredentialRetrievalError::HelperFailure { stdout, .. })
            if stdout.starts_with("credentials not found") =>
        {
            None
        }
        Err(error) => {
            tracing::warn!(registry, %error, "what docker login wrote cannot be used");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[tokio::test]
    async fn whoever_logged_in_at_docker_hub_is_known_there_by_any_name_of_its_images() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("config.json");
        // "ada:secret" and "bob:other", as `docker login` writes them.
        let text = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "YWRhOnNlY3JldA=="},
            "r.example:5000": {"auth": "Ym9iOm90aGVy"}
        }}"#;
        fs::write(&file, text).unwrap();
        for (image, user, server) in [
            ("team/private", "ada", HUB),
            ("docker.io/team/private:1", "ada", HUB),
            ("index.docker.io/team/private", "ada", HUB),
            ("r.example:5000/private", "bob", "r.example:5000"),
        ] {
            let known = of(image, Some(file.clone())).await.unwrap();
            assert_eq!(known.username.as_deref(), Some(user), "{image}");
            assert_eq!(known.serveraddress.as_deref(), Some(server), "{image}");
        }
        assert!(of("ghcr.io/private", Some(file)).await.is_none());
    }
}
