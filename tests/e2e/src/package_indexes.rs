//! Python package indexes in local folders.

use std::path::Path;
use std::process::Command;

/// Creates two indexes for dependency confusion tests. The internal one has `acme-core`. The external one has a newer
/// third-party `acme-core`, and `app`, which depends on it.
const TWO_INDEXES: &str = r#"
import pathlib, sys, zipfile
def publish(index, name, version, requires=""):
    folder = pathlib.Path(index, name.replace("_", "-"))
    folder.mkdir(parents=True)
    wheel = f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(folder / wheel, "w") as packed:
        about = f"{name}-{version}.dist-info/"
        packed.writestr(f"{name}.py", f"VERSION = {version}")
        packed.writestr(about + "METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{requires}")
        packed.writestr(about + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        packed.writestr(about + "RECORD", "")
    (folder / "index.html").write_text(f"<a href='{wheel}'>{wheel}</a>")
publish("inside", "acme_core", 1)
publish("outside", "acme_core", 99)
publish("outside", "app", 1, "Requires-Dist: Acme.Core\n")
"#;

/// Creates the internal and external index under `folder` and returns their URLs.
pub fn two_indexes(folder: &Path) -> [String; 2] {
    let mut python = Command::new("python3");
    python.args(["-c", TWO_INDEXES]).current_dir(folder);
    assert!(python.status().unwrap().success());
    ["inside", "outside"].map(|index| format!("file://{}/{index}", folder.display()))
}
