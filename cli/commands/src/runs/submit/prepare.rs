//! From flags, `platform.toml` and the folder to the spec that is submitted.

use super::args::RunArgs;
use super::misplaced_flags::Misplaced;
use super::{command, project_file};
use cli_output::failure::{Failure, not_text, on_path};
use cli_project::dependencies::{self, Declared};
use cli_project::pack::{self, Listing};
use cli_project::{git, launcher};
use platform_proto::http::RunSpec;
use std::path::{Path, PathBuf};

/// A spec, and what of the folder goes with it.
#[derive(Debug)]
pub struct Prepared {
    /// The flags.
    pub args: RunArgs,
    /// Without the address of the package: it is not packed yet.
    pub spec: RunSpec,
    /// The script, where it is.
    pub script: Option<PathBuf>,
    /// What is packed.
    pub listing: Listing,
    /// Flags that may not be meant for the script.
    pub misplaced: Misplaced,
}

/// Finds everything that can be wrong without a server. `is_separated`: a `--` on the command line says that all
/// flags behind it are the script's.
pub fn prepare(mut args: RunArgs, is_separated: bool) -> Result<Prepared, Failure> {
    let folder = canonical(&args.folder)?;
    let resolved = resolve(&mut args, &folder)?;
    command::check_input(&resolved)?;
    let misplaced = match is_separated {
        true => Misplaced::default(),
        false => Misplaced::among(&args.command, &resolved),
    };
    misplaced.check()?;
    let mut spec = spec(&args, &folder, &resolved)?;
    spec.launch.git = git::revision(&folder).map(Box::new);
    let mut listing = pack::list(
        &folder,
        args.max_upload_bytes.unwrap_or(pack::DEFAULT_LIMIT_BYTES),
    )?;
    let packed = |path: &Path| -> Result<(), Failure> {
        if listing.contains(path) {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "{} is ignored by git or .platformignore, so it is not packed",
            path.display()
        ))
        .hint(format!("echo '!{}' >> .platformignore", path.display())))
    };
    if let Some(script) = &resolved.script {
        packed(script)?;
    }
    let misread = command::misread(&folder, &resolved);
    if let Some(requirements) = &spec.requirements_path {
        packed(Path::new(requirements))?;
    } else if !args.no_requirements {
        let found = Declared::of(&folder, resolved.script.as_deref());
        let has_image = spec.image.is_some();
        if !has_image {
            listing.warnings.extend(found.warnings);
        }
        match found.read {
            Some((file, text)) if !has_image => {
                let place = dependencies::place(&file);
                listing.add(&place, text);
                spec.requirements_path = Some(place);
            }
            Some((file, _)) => listing.warnings.push(format!(
                "packages that {file} names are not installed on an image: --no-requirements says that it has them"
            )),
            None => {}
        }
    }
    listing.warnings.extend(misread);
    Ok(Prepared {
        args,
        spec,
        script: resolved.script.map(|script| folder.join(script)),
        listing,
        misplaced,
    })
}

/// What the flags say to run, and whether that is a pipeline.
pub fn resolve(args: &mut RunArgs, folder: &Path) -> Result<command::Resolved, Failure> {
    if args.command.is_empty() {
        args.command.push(command::only_script(folder)?);
    }
    args.pipeline.take_name(&mut args.command);
    let resolved = command::resolve(folder, &args.command)?;
    args.pipeline.find(folder, &resolved.command)?;
    Ok(resolved)
}

/// The folder, by its real path.
pub fn canonical(folder: &Path) -> Result<PathBuf, Failure> {
    let real = folder.canonicalize().map_err(on_path("open", folder))?;
    if real.is_dir() {
        Ok(real)
    } else {
        Err(Failure::usage(format!(
            "{} is not a folder",
            folder.display()
        )))
    }
}

/// The spec: flags over platform.toml.
pub fn spec(
    args: &RunArgs,
    folder: &Path,
    resolved: &command::Resolved,
) -> Result<RunSpec, Failure> {
    let flags = args;
    let mut args = project_file::complete(flags.clone(), folder)?;
    if args.pipeline.function.is_some() && !args.dev {
        // Its own run only waits for its steps. Devices that platform.toml names are those of a training script.
        args = RunArgs {
            gpus: flags.gpus.or(flags.gpu_share_milli.is_none().then_some(0)),
            gpu_share_milli: flags.gpu_share_milli,
            gpu_memory_mib: flags.gpu_memory_mib,
            gpu_model: flags.gpu_model.clone(),
            cpu_milli: flags.cpu_milli,
            memory_mib: flags.memory_mib,
            nodes: Some(1),
            saving: flags.saving.clone(),
            ..args
        };
    }
    let requirements_path = match (args.no_requirements, &args.requirements) {
        (true, _) => None,
        (false, Some(named)) => Some(requirements(folder, named)?),
        (false, None) if folder.join("requirements.txt").exists() => {
            Some(requirements(folder, "requirements.txt")?)
        }
        (false, None) => None,
    };
    let launcher = args.launcher.take();
    let mut spec = args.spec(folder, resolved, requirements_path);
    match launcher.map(|name| launcher::wrap(&name, &spec.command)) {
        Some(Ok(command)) => spec.command = command,
        Some(Err(failure)) if flags.launcher.is_some() => return Err(failure),
        // The launcher in platform.toml is for the project's Python scripts, not for its other commands.
        Some(Err(_)) | None => {}
    }
    Ok(spec)
}

/// A requirements file is within the folder, and is text: a wheel or an archive named so would fail on
/// the node, minutes later.
fn requirements(folder: &Path, named: &str) -> Result<String, Failure> {
    let path = folder.join(named);
    let real = path.canonicalize().map_err(|_| {
        Failure::usage(format!("{named} is not in the folder {}", folder.display()))
            .hint("--no-requirements installs nothing")
    })?;
    let relative = real.strip_prefix(folder).map_err(|_| {
        Failure::usage(format!(
            "{named} lies outside the folder {}",
            folder.display()
        ))
        .allowed("a file within the folder")
    })?;
    let bytes = std::fs::read(&real).map_err(on_path("read", &real))?;
    let read = agent_host::text::decode_requirements(&bytes).map_err(not_text(named));
    read.map_err(|failure| failure.allowed("one requirement a line"))?;
    Ok(relative.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepare(args: RunArgs) -> Result<Prepared, Failure> {
        super::prepare(args, false)
    }

    fn typed(folder: &Path, flags: RunArgs) -> RunArgs {
        RunArgs {
            command: vec!["train.py".to_owned()],
            folder: folder.to_path_buf(),
            ..flags
        }
    }

    fn folder(toml: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("train.py"), "").unwrap();
        std::fs::write(folder.path().join("platform.toml"), toml).unwrap();
        folder
    }

    #[test]
    fn flags_win_over_the_file_and_tags_are_joined() {
        let folder = folder("gpus = 4\npool = 'big,small'\n[tags]\nteam = 'nlp'\nproject = 'x'\n");
        let flags = RunArgs {
            gpu_share_milli: Some(500),
            tags: vec![("project".to_owned(), "y".to_owned())],
            ..RunArgs::default()
        };
        let spec = prepare(typed(folder.path(), flags)).unwrap().spec;
        assert_eq!(
            (spec.gpus, spec.gpu_share_milli, spec.pool.as_deref()),
            (None, Some(500), Some("big"))
        );
        assert_eq!(spec.fallback_pools, ["small"]);
        assert_eq!(
            spec.tags,
            [
                ("team".to_owned(), "nlp".to_owned()),
                ("project".to_owned(), "y".to_owned())
            ]
            .into()
        );
    }

    #[test]
    fn requirements_are_used_where_they_are_and_refused_where_they_are_no_text() {
        let folder = folder("");
        assert_eq!(
            prepare(typed(folder.path(), RunArgs::default()))
                .unwrap()
                .spec
                .requirements_path,
            None
        );
        std::fs::write(folder.path().join("requirements.txt"), "numpy\n").unwrap();
        assert_eq!(
            prepare(typed(folder.path(), RunArgs::default()))
                .unwrap()
                .spec
                .requirements_path
                .as_deref(),
            Some("requirements.txt")
        );
        // As `pip freeze > requirements.txt` writes it in Windows PowerShell.
        let utf_16 = b"\xff\xfen\0u\0m\0p\0y\0\n\0";
        std::fs::write(folder.path().join("requirements.txt"), utf_16).unwrap();
        assert!(prepare(typed(folder.path(), RunArgs::default())).is_ok());
        let latin_1 = b"numpy # f\xfcr alle\n";
        std::fs::write(folder.path().join("requirements.txt"), latin_1).unwrap();
        assert!(prepare(typed(folder.path(), RunArgs::default())).is_ok());
        std::fs::write(folder.path().join("requirements.txt"), b"PK\x03\x04\0").unwrap();
        insta::assert_snapshot!(prepare(typed(folder.path(), RunArgs::default())).unwrap_err(), @r"
        requirements.txt: line 1 has zero bytes: it is a binary file, or text in two encodings
          allowed: one requirement a line
          hint: save it as UTF-8
        ");
        let none = RunArgs {
            no_requirements: true,
            ..typed(folder.path(), RunArgs::default())
        };
        assert_eq!(prepare(none).unwrap().spec.requirements_path, None);
        let outside = RunArgs {
            requirements: Some("../x.txt".to_owned()),
            ..RunArgs::default()
        };
        assert_eq!(
            prepare(typed(folder.path(), outside)).unwrap_err().exit,
            cli_output::failure::exit::USAGE
        );
    }

    #[test]
    fn what_a_project_declares_is_packed_as_requirements_but_for_an_image() {
        let folder = folder("");
        let project = "[project]\nname = 'a'\ndependencies = ['six']\n";
        std::fs::write(folder.path().join("pyproject.toml"), project).unwrap();
        let path = ".requirements-of-pyproject.toml.txt";
        let made = prepare(typed(folder.path(), RunArgs::default())).unwrap();
        assert_eq!(made.spec.requirements_path.as_deref(), Some(path));
        assert!(made.listing.contains(Path::new(path)));
        let image = RunArgs {
            image: Some("own:1".to_owned()),
            ..RunArgs::default()
        };
        let made = prepare(typed(folder.path(), image)).unwrap();
        assert_eq!(made.spec.requirements_path, None);
        assert!(made.listing.warnings[0].contains("pyproject.toml"));
        std::fs::write(folder.path().join("requirements.txt"), "six").unwrap();
        let made = prepare(typed(folder.path(), RunArgs::default())).unwrap();
        let path = made.spec.requirements_path;
        assert_eq!(path.as_deref(), Some("requirements.txt"));
    }

    #[test]
    fn a_script_that_is_ignored_is_not_silently_left_behind() {
        let folder = folder("");
        std::fs::write(folder.path().join(".gitignore"), "train.py\n").unwrap();
        insta::assert_snapshot!(prepare(typed(folder.path(), RunArgs::default())).unwrap_err(), @r"
        train.py is ignored by git or .platformignore, so it is not packed
          hint: echo '!train.py' >> .platformignore
        ");
    }
}
