//! Locates the daemon's image and container storage.
//!
//! New installations of Docker 29 and later store both in containerd, outside Docker's data folder, and assign digests
//! to local builds (<https://docs.docker.com/engine/storage/containerd/>).

use agent_telemetry::host::is_disk_full;
use bollard::models::{ImageInspect, SystemInfo};
use platform_spec::runs::images::ImageName;
use std::fs;
use std::path::{Path, PathBuf};

/// Config file of a Docker-managed containerd, located next to its socket.
const MANAGED_CONFIG: &str = "containerd.toml";
/// Default paths of a system containerd (<https://github.com/containerd/containerd/blob/main/docs/ops.md>).
const SYSTEM_CONFIG: &str = "/etc/containerd/config.toml";
const DEFAULT_ROOT: &str = "/var/lib/containerd";
const DOCKER_HUB: &str = "docker.io";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ImageStore {
    /// Folders that hold images and writable container layers.
    pub(crate) folders: Vec<PathBuf>,
    uses_containerd: bool,
}

impl ImageStore {
    pub(crate) fn from_info(info: &SystemInfo) -> Self {
        Self::with_settings(info, Path::new(SYSTEM_CONFIG))
    }

    fn with_settings(info: &SystemInfo, settings: &Path) -> Self {
        let mut status = info.driver_status.iter().flatten().map(Vec::as_slice);
        let uses_containerd = status.any(|pair| {
            matches!(pair, [name, value] if name == "driver-type" && value.starts_with("io.containerd."))
        });
        let own = info.docker_root_dir.iter().map(PathBuf::from);
        let mut folders: Vec<PathBuf> = own.filter(|folder| folder.is_absolute()).collect();
        if uses_containerd {
            let containerd = info.containerd.as_ref();
            let socket = containerd.and_then(|containerd| containerd.address.as_deref());
            let managed_config =
                socket.map(|socket| Path::new(socket).with_file_name(MANAGED_CONFIG));
            let managed_config = managed_config.filter(|file| file.exists());
            folders.push(containerd_root(
                managed_config.as_deref().unwrap_or(settings),
            ));
        }
        Self {
            folders,
            uses_containerd,
        }
    }

    /// Returns the first folder whose disk is nearly full.
    pub(crate) fn full_folder(&self) -> Option<&Path> {
        let mut folders = self.folders.iter().map(PathBuf::as_path);
        folders.find(|folder| is_disk_full(folder))
    }

    /// Returns whether the image was pulled from the registry in its name. If it was built or retagged locally, the
    /// registry's image of that name may belong to someone else.
    pub(crate) fn is_from_registry(&self, name: &str, image: &ImageInspect) -> bool {
        let Some(repository) = full_repository(name) else {
            return false;
        };
        let is_same_repository = |other: &str| full_repository(other).as_ref() == Some(&repository);
        if self.uses_containerd {
            // Docker before 29.2 does not report the origin. Treat an unknown origin as local.
            let identity = image.identity.as_ref();
            let mut pulled = identity
                .and_then(|one| one.pull.as_ref())
                .into_iter()
                .flatten();
            pulled.any(|from| from.repository.as_deref().is_some_and(is_same_repository))
        } else {
            let mut digests = image.repo_digests.iter().flatten();
            digests.any(|digest| is_same_repository(digest))
        }
    }
}

fn containerd_root(settings: &Path) -> PathBuf {
    let text = fs::read_to_string(settings).unwrap_or_default();
    let settings: toml::Table = text.parse().unwrap_or_default();
    let folder = settings.get("root").and_then(toml::Value::as_str);
    folder
        .filter(|folder| !folder.is_empty())
        .unwrap_or(DEFAULT_ROOT)
        .into()
}

/// Returns the fully qualified repository, such as `docker.io/library/python` for `python:3.12`.
fn full_repository(name: &str) -> Option<String> {
    let name = ImageName::parse(name)?;
    if !is_on_docker_hub(&name) {
        return Some(name.repository.to_owned());
    }
    let path = match name.registry() {
        Some(_) => name.repository.split_once('/')?.1,
        None => name.repository,
    };
    let library = if path.contains('/') { "" } else { "library/" };
    Some(format!("{DOCKER_HUB}/{library}{path}"))
}

pub(crate) fn is_on_docker_hub(name: &ImageName<'_>) -> bool {
    matches!(name.registry(), None | Some(DOCKER_HUB | "index.docker.io"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Builds the storage description from a fake `GET /info` response.
    fn store(driver_status: serde_json::Value, socket: &Path, settings: &Path) -> ImageStore {
        let info = json!({
            "DockerRootDir": "/var/lib/docker",
            "DriverStatus": driver_status,
            "Containerd": {"Address": socket},
        });
        ImageStore::with_settings(&serde_json::from_value(info).unwrap(), settings)
    }

    fn by_containerd() -> serde_json::Value {
        json!([["driver-type", "io.containerd.snapshotter.v1"]])
    }

    #[test]
    fn reads_containerd_root_from_its_config() {
        let machine = tempfile::tempdir().unwrap();
        let settings = machine.path().join("config.toml");
        let socket = machine.path().join("containerd.sock");
        let folders = |status| store(status, &socket, &settings).folders;
        let docker = PathBuf::from("/var/lib/docker");
        let old = json!([
            ["Backing Filesystem", "extfs"],
            ["Native Overlay Diff", "true"]
        ]);
        assert_eq!(folders(old), std::slice::from_ref(&docker));
        assert_eq!(
            folders(by_containerd()),
            [docker.clone(), DEFAULT_ROOT.into()]
        );
        fs::write(
            &settings,
            "version = 3\nroot = '/data/containerd'\n[plugins]\n",
        )
        .unwrap();
        assert_eq!(
            folders(by_containerd()),
            [docker.clone(), "/data/containerd".into()]
        );
        // The config of a Docker-managed containerd takes precedence.
        let own = "root = '/var/lib/docker/containerd/daemon'\n";
        fs::write(machine.path().join(MANAGED_CONFIG), own).unwrap();
        assert_eq!(
            folders(by_containerd()),
            [docker, "/var/lib/docker/containerd/daemon".into()]
        );
    }

    #[test]
    fn built_or_retagged_image_is_not_from_registry() {
        let nowhere = Path::new("/nowhere/containerd.sock");
        let new = store(by_containerd(), nowhere, nowhere);
        let old = store(json!([]), nowhere, nowhere);
        let digest = format!("sha256:{}", "0f".repeat(32));
        let image = |digests: &[&str], pulled_from: Option<&[&str]>| -> ImageInspect {
            let digests = digests.iter().map(|name| format!("{name}@{digest}"));
            let pulled = pulled_from.map(|from| {
                let from = from.iter().map(|from| json!({"Repository": from}));
                json!({"Pull": from.collect::<Vec<_>>()})
            });
            let image = json!({"RepoDigests": digests.collect::<Vec<_>>(), "Identity": pulled});
            serde_json::from_value(image).unwrap()
        };
        let (train, hub) = ("team/train", "docker.io/team/train");
        for (store, name, image, expected) in [
            // With containerd, local builds have digests too.
            (&new, "team/train:latest", image(&[train], None), false),
            (&new, "team/train:latest", image(&[train], Some(&[])), false),
            (
                &new,
                "team/train:latest",
                image(&[train], Some(&[hub])),
                true,
            ),
            (
                &new,
                "docker.io/team/train",
                image(&[train], Some(&[hub])),
                true,
            ),
            (&old, "team/train:latest", image(&[], None), false),
            (&old, "team/train:latest", image(&[train], None), true),
            // Retagged locally with `docker tag`.
            (
                &new,
                "team/train",
                image(&[train, "python"], Some(&["docker.io/library/python"])),
                false,
            ),
            (&old, "team/train", image(&["python"], None), false),
            (&old, "python", image(&["python"], None), true),
            (
                &new,
                "python:latest",
                image(&["python"], Some(&["docker.io/library/python"])),
                true,
            ),
            (
                &old,
                "r.example:5000/train",
                image(&["r.example:5000/train"], None),
                true,
            ),
        ] {
            let found = store.is_from_registry(name, &image);
            assert_eq!(found, expected, "{name} of {image:?}");
        }
    }
}
