//! Folders of the node that its containers see: those that the node's settings name, and no others.

use rustix::fs::StatVfsMountFlags;
use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// What is the system's own, here or in a container, and what the platform puts there.
const RESERVED: [&str; 18] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/opt/platform",
    "/platform",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/var/lib",
    "/var/run",
    "/var/tmp",
];

/// One such folder, at the same path inside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind {
    /// Where it is.
    pub folder: PathBuf,
    /// Whether containers may write there.
    pub is_writable: bool,
}

impl FromStr for Bind {
    type Err = String;

    /// Of `/data` or `/scratch:rw`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (folder, is_writable) = match text.strip_suffix(":rw") {
            Some(folder) => (folder, true),
            None => (text.strip_suffix(":ro").unwrap_or(text), false),
        };
        let folder = Path::new(folder);
        let mut parts = folder.components();
        let is_plain = parts.next() == Some(Component::RootDir)
            && parts.all(|part| matches!(part, Component::Normal(_)));
        if !is_plain {
            return Err("it is not a whole path".to_owned());
        }
        check_reserved(folder)?;
        Ok(Self {
            // Without a slash at its end.
            folder: folder.components().collect(),
            is_writable,
        })
    }
}

impl fmt::Display for Bind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let writable = if self.is_writable { ":rw" } else { "" };
        write!(formatter, "{}{writable}", self.folder.display())
    }
}

fn check_reserved(folder: &Path) -> Result<(), String> {
    let mut reserved = RESERVED.iter();
    match reserved.find(|reserved| overlap(folder, Path::new(reserved))) {
        Some(reserved) => Err(format!("{reserved} is the system's own")),
        None => Ok(()),
    }
}

/// Folders that containers see, and those that they never may.
#[derive(Debug, Clone, Default)]
pub struct Binds {
    /// At the same paths inside.
    pub shown: Vec<Bind>,
    /// Tokens lie there, and what is other people's.
    pub private: Vec<PathBuf>,
}

impl Binds {
    /// Looks whether containers may see these on the machine as it is now.
    ///
    /// # Errors
    ///
    /// Which they may not, and why.
    pub fn check(&self) -> Result<(), String> {
        self.check_with(&[], Path::new("/"))
    }

    /// The same by an engine's own folders, where they are known, and the file systems as its process sees them: a service
    /// has mounts of its own, and none of those obeys programs that make others root.
    pub fn check_with(&self, engine: &[PathBuf], root: &Path) -> Result<(), String> {
        let is_root = rustix::process::geteuid().is_root();
        let is_nosuid = |folder: &Path| {
            let mount = rustix::fs::statvfs(root.join(folder.strip_prefix("/").unwrap_or(folder)));
            mount.is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::NOSUID))
        };
        self.judge(engine, |folder| !is_root || is_nosuid(folder))
    }

    fn judge(&self, engine: &[PathBuf], is_harmless: impl Fn(&Path) -> bool) -> Result<(), String> {
        let folders: Vec<PathBuf> = self.shown.iter().map(|bind| real(&bind.folder)).collect();
        for (index, (bind, folder)) in self.shown.iter().zip(&folders).enumerate() {
            let refused = |why: String| format!("containers cannot be shown {bind}: {why}");
            check_reserved(folder).map_err(refused)?;
            let mut private = self.private.iter().chain(engine);
            if let Some(own) = private.find(|own| overlap(folder, &real(own))) {
                let own = own.display();
                return Err(refused(format!(
                    "{own} is there, which holds what is other people's"
                )));
            }
            // Whoever may write into a folder says what lies beneath it.
            let mut others = self.shown.iter().zip(&folders).enumerate();
            let clash = others.find(|(number, (other, above))| {
                *number != index
                    && (folder == *above || (other.is_writable && folder.starts_with(above)))
            });
            if let Some((_, (other, _))) = clash {
                return Err(refused(format!(
                    "it lies in {other}, which is given as well"
                )));
            }
            if bind.is_writable && !is_harmless(folder) {
                return Err(refused(
                    "they are root there, and could leave programs that make others root: mount it with nosuid"
                        .to_owned(),
                ));
            }
        }
        Ok(())
    }
}

/// Where symbolic links lead.
fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_named_whole_and_none_of_the_systems_own() {
        for (text, shown) in [
            ("/data", "/data"),
            ("/data/:ro", "/data"),
            ("/scratch:rw", "/scratch:rw"),
            ("/var/data", "/var/data"),
            ("/home/shared", "/home/shared"),
        ] {
            let bind: Bind = text.parse().unwrap();
            assert_eq!(bind.to_string(), shown);
        }
        for wrong in [
            "",
            "data",
            "/data/../etc",
            "/",
            "/var",
            "/var/run/docker.sock",
            "/usr/share/data",
            "/opt",
            "/platform:rw",
        ] {
            assert!(wrong.parse::<Bind>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_containers_are_shown_is_looked_at_on_the_machine_as_it_is() {
        // Temporary folders are reserved, so only the links are there. Other paths need not exist, except
        // for the targets of links.
        let links = tempfile::tempdir().unwrap();
        let folder = |name: &str| match name {
            "settings" | "led-there" => links.path().join(name),
            "scratch" => real(Path::new("/var/cache")),
            "scratch/deep" => real(Path::new("/var/cache")).join("deep"),
            _ => Path::new("/no-such-folder").join(name),
        };
        let link = |to: &Path, name: &str| std::os::unix::fs::symlink(to, folder(name)).unwrap();
        link(Path::new("/etc"), "settings");
        link(&folder("scratch"), "led-there");
        let bind = |name: &str, is_writable| Bind {
            folder: folder(name),
            is_writable,
        };
        let judge = |shown: &[Bind], is_harmless: bool| {
            let binds = Binds {
                shown: shown.to_vec(),
                private: vec![folder("own")],
            };
            binds.judge(&[folder("images")], |_| is_harmless)
        };
        let (data, scratch) = (|| bind("data", false), || bind("scratch", true));
        assert_eq!(judge(&[data(), bind("data/deep", false)], false), Ok(()));
        assert_eq!(judge(&[data(), scratch()], true), Ok(()));
        let refused = |shown: &[Bind], is_harmless, why: &str| {
            let said = judge(shown, is_harmless).unwrap_err();
            assert!(said.contains(why), "{said}");
        };
        refused(&[scratch()], false, "nosuid");
        refused(&[bind("settings", false)], true, "/etc is the system's own");
        refused(&[bind("own", false)], true, "other people's");
        refused(&[bind("images", false)], true, "other people's");
        refused(&[data(), data()], true, "given as well");
        for beneath in ["scratch/deep", "led-there"] {
            refused(&[bind(beneath, false), scratch()], true, "given as well");
        }
    }
}
