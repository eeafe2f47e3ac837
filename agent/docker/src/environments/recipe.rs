//! Build inputs of an environment image. The same base and requirements give the same image name on every node.

use super::sources::{NOBODY, Sources, add};
use crate::labels::LABEL_SBOM;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::python::indexes;
use agent_runtime::python::requirements::{CONSTRAINTS, Requirements};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io;
use tar::Builder;

const INSTALL_SCRIPT: &str = include_str!("install.py");
/// Labels that identify the agent and environment of an intermediate image.
const LABEL_INSTALLER: &str = "platform.installer";
const LABEL_INSTALLS: &str = "platform.installs";
const SBOM_PATH: &str = "/opt/platform/environment/bill-of-materials.cdx.json";
const CA_BUNDLE_FILE: &str = "certificates.pem";

/// pip variables passed to the installer. Those not listed name host paths or change how requirements resolve.
const PIP_VARIABLES: [&str; 10] = [
    "PIP_DEFAULT_TIMEOUT",
    "PIP_EXTRA_INDEX_URL",
    "PIP_FIND_LINKS",
    "PIP_INDEX_URL",
    "PIP_NO_INDEX",
    "PIP_ONLY_BINARY",
    "PIP_PREFER_BINARY",
    "PIP_PROXY",
    "PIP_RETRIES",
    "PIP_TRUSTED_HOST",
];
const PROXY_VARIABLES: [&str; 8] = [
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
    "https_proxy",
    "http_proxy",
    "no_proxy",
    "ALL_PROXY",
    "all_proxy",
];
/// Selects the agent's environment variables that the installer needs to reach the package index.
pub(super) fn variables(
    environment: impl Iterator<Item = (String, String)>,
) -> BTreeMap<String, String> {
    environment
        .filter(|(name, _)| {
            PIP_VARIABLES.contains(&name.as_str()) || PROXY_VARIABLES.contains(&name.as_str())
        })
        .map(|(name, value)| {
            if name != "PIP_FIND_LINKS" {
                return (name, value);
            }
            // Keep only URLs, because host paths do not exist in the container.
            let links = value.split_whitespace().filter(|link| link.contains("://"));
            (name, links.collect::<Vec<_>>().join(" "))
        })
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// A base image and the packages to install on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Recipe {
    base: String,
    requirements: String,
    /// Files in the run's folder that the requirements reference.
    pub(super) sources: Option<Sources>,
    /// Further files for the installer, by name: the policy's package indexes, and constraints.
    files: Vec<(&'static str, String)>,
}

impl Recipe {
    /// Creates a recipe. `base` must be an image id, because tags are mutable.
    pub(super) fn new(
        base: &str,
        requirements: &Requirements,
        attempt: &Attempt,
    ) -> Result<Self, LaunchFailure> {
        let sources = Sources::collect(requirements, attempt)?;
        let mut lines: Vec<String> = match &sources {
            Some(sources) => vec![format!("-r {}", sources.list)],
            None => {
                let lines = requirements.text.lines().map(str::trim);
                lines.map(str::to_owned).collect()
            }
        };
        lines.extend(requirements.extras.iter().map(|one| (*one).to_owned()));
        let mut files = indexes::files(&attempt.assignment.workload.package_indexes);
        if !requirements.constraints.is_empty() {
            lines.push(format!("-c {CONSTRAINTS}"));
            files.push((CONSTRAINTS, requirements.constraints.join("\n")));
        }
        Ok(Self {
            base: base.to_owned(),
            requirements: lines.iter().map(|line| format!("{line}\n")).collect(),
            sources,
            files,
        })
    }

    /// Hashes all build inputs to form the image tag.
    pub(super) fn digest(&self) -> String {
        let dockerfile = self.dockerfile("");
        let mut hasher = Sha256::new();
        let files = self.files.iter().map(|(_, content)| content.as_str());
        for part in [dockerfile.as_str(), INSTALL_SCRIPT, &self.requirements]
            .into_iter()
            .chain(files)
        {
            hasher.update((part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        if let Some(sources) = &self.sources {
            hasher.update(sources.digest);
        }
        hex::encode(&hasher.finalize()[..16])
    }

    pub(super) fn installer_labels(&self, agent: &str) -> [(String, String); 2] {
        [
            (LABEL_INSTALLER.to_owned(), agent.to_owned()),
            (LABEL_INSTALLS.to_owned(), self.digest()),
        ]
    }

    /// Returns a Dockerfile that copies just the environment from `installed`, whose metadata may hold credentials.
    fn dockerfile(&self, installed: &str) -> String {
        let base = &self.base;
        format!(
            "FROM {base}\n\
             COPY --from={installed} --chown=0:0 /opt/platform/environment /opt/platform/environment\n\
             ENV VIRTUAL_ENV=/opt/platform/environment \
             PATH=/opt/platform/environment/bin:${{PATH:-/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin}}\n\
             USER {NOBODY}:{NOBODY}\n"
        )
    }

    /// Packs the Docker build context. `installed` is the id of the intermediate image.
    pub(super) fn context(&self, installed: &str) -> io::Result<Vec<u8>> {
        let mut archive = Builder::new(Vec::new());
        let dockerfile = self.dockerfile(installed);
        add(&mut archive, "Dockerfile", dockerfile.as_bytes())?;
        archive.into_inner()
    }

    pub(super) fn installer(
        &self,
        mut variables: BTreeMap<String, String>,
        certificates: Option<&[u8]>,
    ) -> io::Result<(Vec<u8>, BTreeMap<String, String>)> {
        let mut archive = Builder::new(Vec::new());
        // Create the folder in the archive, so that the installer owns it.
        add(&mut archive, "environment/", b"")?;
        add(&mut archive, "install.py", INSTALL_SCRIPT.as_bytes())?;
        add(
            &mut archive,
            "requirements.txt",
            self.requirements.as_bytes(),
        )?;
        for (name, content) in &self.files {
            add(&mut archive, name, content.as_bytes())?;
        }
        if let Some(certificates) = certificates {
            add(&mut archive, CA_BUNDLE_FILE, certificates)?;
            let path = format!("/opt/platform/{CA_BUNDLE_FILE}");
            variables.insert("PIP_CERT".to_owned(), path);
        }
        Ok((archive.into_inner()?, variables))
    }

    pub(super) fn labels(&self, base: &str, base_digest: &str) -> BTreeMap<String, String> {
        let digest = self.digest();
        [
            ("org.opencontainers.image.title", "Python environment"),
            ("org.opencontainers.image.version", &digest),
            ("org.opencontainers.image.base.name", base),
            ("org.opencontainers.image.base.digest", base_digest),
            (LABEL_SBOM, SBOM_PATH),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::tests::attempt;
    use agent_runtime::python::references::References;

    fn requirements(text: &str) -> Requirements {
        Requirements {
            file: None,
            text: text.to_owned(),
            references: References::default(),
            extras: &[],
            constraints: Vec::new(),
        }
    }

    fn new(base: &str, requirements: &Requirements) -> Recipe {
        let folder = tempfile::tempdir().unwrap();
        let attempt = attempt(folder.path(), 1, "a:1", &["true"]);
        Recipe::new(base, requirements, &attempt).unwrap()
    }

    fn recipe(base: &str, text: &str) -> Recipe {
        new(base, &requirements(text))
    }

    fn string_map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn digest_depends_only_on_base_image_and_requirements() {
        let one = recipe("sha256:aa", "numpy\n").digest();
        assert_eq!(one.len(), 32);
        assert_eq!(one, recipe("sha256:aa", "numpy\r\n").digest());
        assert_ne!(one, recipe("sha256:bb", "numpy\n").digest());
        assert_ne!(one, recipe("sha256:aa", "numpy==2\n").digest());
        let notebook = Requirements {
            extras: &["nbclient"],
            ..requirements("numpy\n")
        };
        assert_ne!(one, new("sha256:aa", &notebook).digest());
    }

    fn recipe_with_files(files: &[(&str, &str)]) -> Result<Recipe, LaunchFailure> {
        let folder = tempfile::tempdir().unwrap();
        let mut attempt = attempt(folder.path(), 1, "a:1", &["true"]);
        attempt.assignment.workload.requirements_path = "requirements.txt".to_owned();
        for (path, text) in files {
            let path = attempt.work().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let requirements = Requirements::load(&attempt)?.unwrap();
        Recipe::new("sha256:aa", &requirements, &attempt)
    }

    #[test]
    fn digest_covers_referenced_files_but_not_python_sources() {
        let digest = |files: &[(&str, &str)]| recipe_with_files(files).unwrap().digest();
        let list = ("requirements.txt", "-r base.txt\n.\n");
        let project = ("pyproject.toml", "[project]\nname = 'own'\n");
        let one = digest(&[list, project, ("base.txt", "numpy"), ("own.py", "1")]);
        let same = digest(&[list, project, ("base.txt", "numpy"), ("own.py", "2")]);
        assert_eq!(one, same);
        let other = digest(&[list, project, ("base.txt", "scipy"), ("own.py", "1")]);
        assert_ne!(one, other);
        // Editing a source file that is compiled into the image must change the digest.
        let compiled = |code| digest(&[list, project, ("base.txt", "numpy"), ("own.pyx", code)]);
        assert_ne!(compiled("1"), compiled("2"));
    }

    #[test]
    fn installer_gets_files_named_in_requirements_at_same_paths_as_the_run() {
        let made = recipe_with_files(&[
            ("more/requirements.txt", ""),
            ("requirements.txt", "-c pins.txt\n-e lib\n"),
            ("pins.txt", "numpy<2\n"),
            ("lib/setup.py", "setup()"),
            ("train.py", "never"),
        ]);
        let made = made.unwrap();
        assert_eq!(made.requirements, "-r /platform/work/requirements.txt\n");
        let sources = made.sources.unwrap();
        assert_eq!(sources.arguments, ["/platform/work", "/platform/work/lib"]);
        let found = files(&sources.archive);
        let paths: Vec<&str> = found.keys().map(String::as_str).collect();
        let expected = [
            "platform/",
            "platform/work/",
            "platform/work/lib/",
            "platform/work/lib/setup.py",
            "platform/work/pins.txt",
            "platform/work/requirements.txt",
        ];
        assert_eq!(paths, expected);
        assert_eq!(
            found["platform/work/pins.txt"],
            (65534, "numpy<2\n".to_owned())
        );
    }

    #[test]
    fn rejects_requirements_outside_run_folder() {
        for line in [
            "/srv/own.whl",
            "own @ file:///srv/own.whl",
            "-r ../base.txt",
        ] {
            let failure = recipe_with_files(&[("requirements.txt", line)]).unwrap_err();
            assert!(!failure.node_fault, "{failure}");
            assert!(
                failure.message.contains("outside the run's folder"),
                "{failure}"
            );
        }
    }

    #[test]
    fn installer_gets_only_package_index_and_proxy_variables() {
        let environment = string_map(&[
            (
                "PIP_INDEX_URL",
                "https://ana:secret@packages.example/simple",
            ),
            (
                "PIP_FIND_LINKS",
                "/srv/wheels https://packages.example/links",
            ),
            ("PIP_CACHE_DIR", "/srv/cache"),
            ("PIP_EXTRA_INDEX_URL", ""),
            ("HTTPS_PROXY", "http://proxy.example:3128"),
            ("PLATFORM_TOKEN", "secret"),
        ]);
        let passed = variables(environment.into_iter());
        let expected = string_map(&[
            (
                "PIP_INDEX_URL",
                "https://ana:secret@packages.example/simple",
            ),
            ("PIP_FIND_LINKS", "https://packages.example/links"),
            ("HTTPS_PROXY", "http://proxy.example:3128"),
        ]);
        assert_eq!(passed, expected);
        assert!(variables(string_map(&[("PIP_FIND_LINKS", "/srv/wheels")]).into_iter()).is_empty());
    }

    #[test]
    fn installer_is_unprivileged_and_settings_stay_out_of_image() {
        let settings = string_map(&[(
            "PIP_INDEX_URL",
            "https://ana:secret@packages.example/simple",
        )]);
        let made = recipe("sha256:aa", "numpy\n");
        let (archive, variables) = made.installer(settings, Some(b"PEM")).unwrap();
        let names: Vec<&str> = variables.keys().map(String::as_str).collect();
        assert_eq!(names, ["PIP_CERT", "PIP_INDEX_URL"]);
        assert_eq!(variables["PIP_CERT"], "/opt/platform/certificates.pem");
        let found = files(&archive);
        let paths: Vec<&str> = found.keys().map(String::as_str).collect();
        assert_eq!(
            paths,
            [
                "certificates.pem",
                "environment/",
                "install.py",
                "requirements.txt"
            ]
        );
        assert_eq!(found["requirements.txt"], (65534, "numpy\n".to_owned()));

        let image = files(&made.context("sha256:bb").unwrap());
        let expected = "FROM sha256:aa\n\
            COPY --from=sha256:bb --chown=0:0 /opt/platform/environment /opt/platform/environment\n\
            ENV VIRTUAL_ENV=/opt/platform/environment PATH=/opt/platform/environment/bin:\
            ${PATH:-/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin}\n\
            USER 65534:65534\n";
        assert_eq!(image.len(), 1);
        assert_eq!(image["Dockerfile"].1, expected);
    }

    #[test]
    fn package_restricted_to_an_index_is_installed_only_from_there() {
        let folder = tempfile::tempdir().unwrap();
        let [inside, outside] = platform_e2e::two_indexes(folder.path());
        let text = format!("--index-url {outside}\napp\n");
        let mut attempt = attempt(folder.path(), 1, "a:1", &["true"]);
        let mut digests = Vec::new();
        for (bound, version) in [(false, "99\n"), (true, "1\n")] {
            if bound {
                let index = ("acme-*".to_owned(), inside.clone());
                attempt.assignment.workload.package_indexes = [index].into();
            }
            let made = Recipe::new("sha256:aa", &requirements(&text), &attempt).unwrap();
            digests.push(made.digest());
            // Run the installer as the container would.
            let root = tempfile::tempdir().unwrap();
            let (archive, _) = made.installer(BTreeMap::new(), None).unwrap();
            let mut archive = tar::Archive::new(archive.as_slice());
            archive.unpack(root.path()).unwrap();
            let run = |program: &str, arguments: &[&str]| {
                let mut program = std::process::Command::new(program);
                program.args(arguments).current_dir(root.path());
                program.output().unwrap()
            };
            let installed = run("python3", &["install.py"]);
            assert!(installed.status.success(), "{installed:?}");
            let code = "import acme_core; print(acme_core.VERSION)";
            let printed = run("environment/bin/python", &["-c", code]).stdout;
            assert_eq!(String::from_utf8(printed).unwrap(), version);
        }
        assert_ne!(digests[0], digests[1]);
    }

    /// Emulates Python 3.15, where a missing metadata field raises an error.
    const LIST_PACKAGES: &str = r#"
import sys
import importlib.metadata._adapters as adapters
lenient = adapters.Message.__getitem__
def strict(self, name):
    if lenient(self, name) is None:
        raise KeyError(name)
    return lenient(self, name)
adapters.Message.__getitem__ = strict
installer = {"__name__": "installer"}
exec(sys.argv[1], installer)
for one in installer["bill_of_materials"]([sys.argv[2]])["components"]:
    print(one["name"], one["version"], *(licence["license"]["name"] for licence in one["licenses"]))
"#;

    #[test]
    fn sbom_tolerates_missing_fields_and_skips_broken_packages() {
        let folder = tempfile::tempdir().unwrap();
        let packages = [
            (
                "own-1.dist-info",
                Some("Name: own\nVersion: 1\nLicense: MIT\n"),
            ),
            ("bare-2.dist-info", Some("Name: bare\nVersion: 2\n")),
            ("odd-3.dist-info", Some("Name: odd\n")),
            ("torn-4.dist-info", None),
        ];
        for (name, metadata) in packages {
            let package = folder.path().join(name);
            std::fs::create_dir(&package).unwrap();
            if let Some(metadata) = metadata {
                std::fs::write(package.join("METADATA"), metadata).unwrap();
            }
        }
        let mut python = std::process::Command::new("python3");
        python
            .args(["-c", LIST_PACKAGES, INSTALL_SCRIPT])
            .arg(folder.path());
        let output = python.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{printed}");
        assert_eq!(output.stdout, b"bare 2\nown 1 MIT\n");
    }

    /// Returns the owner and content of each archive entry.
    fn files(archive: &[u8]) -> BTreeMap<String, (u64, String)> {
        let mut found = BTreeMap::new();
        for entry in tar::Archive::new(archive).entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().display().to_string();
            let owner = entry.header().uid().unwrap();
            let mut text = String::new();
            io::Read::read_to_string(&mut entry, &mut text).unwrap();
            found.insert(path, (owner, text));
        }
        found
    }
}
