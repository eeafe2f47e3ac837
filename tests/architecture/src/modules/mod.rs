//! Loads the modules of a library or binary, and resolves each path to the module that defines its item.
//!
//! Resolution follows re-exports, aliases and globs. It does not infer types, so a method call is not a reference to
//! the file that contains the `impl`.

#[cfg(test)]
mod tests;

use crate::repository::{folder_of, relative_to};
use crate::syntax::Syntax;
use std::collections::BTreeMap;

type ModuleId = usize;
type Reader<'a> = &'a dyn Fn(&str) -> Option<String>;
/// The name lookups in progress, tracked to stop infinite recursion on mutual glob imports and on `use a::a`.
type Stack<'a> = Vec<(ModuleId, &'a str, Namespace)>;

const ROOT: ModuleId = 0;

/// The modules of a library or binary, without test code.
pub struct ModuleTree(Vec<Module>);

/// A file or an inline module.
#[derive(Default)]
pub struct Module {
    pub file: String,
    pub path: Vec<String>,
    /// Definitions, imports and paths in the module.
    pub syntax: Syntax,
    is_public: bool,
    parent: Option<ModuleId>,
    children: BTreeMap<String, ModuleId>,
}

/// A use of an item of the same library or binary.
pub struct Reference<'a> {
    /// The module that uses the item.
    pub from: &'a Module,
    /// The module that defines the item.
    pub to: &'a Module,
    /// The item's name at its definition.
    pub item: &'a str,
}

enum Target<'a> {
    Module(ModuleId),
    Item(ModuleId, &'a str),
    External,
}

/// The namespace in which a name is looked up. Needed because a module and a function may share a name.
#[derive(Clone, Copy, PartialEq)]
enum Namespace {
    Modules,
    Items,
}

impl ModuleTree {
    /// Loads a crate root and all modules that it declares. Panics on a missing or malformed file.
    pub fn load(root: &str, read: Reader<'_>) -> Self {
        let mut tree = Self(Vec::new());
        tree.add(parse_first(&[root.to_owned()], read), folder_of(root), read);
        tree
    }

    /// Adds a module and its descendants, whose files are in `folder`.
    fn add(&mut self, mut module: Module, folder: &str, read: Reader<'_>) -> ModuleId {
        let id = self.0.len();
        let children = std::mem::take(&mut module.syntax.children);
        self.0.push(module);
        for child in children {
            let file = self.0[id].file.clone();
            let mut folder = format!("{folder}/{}", child.name);
            let mut module = match (child.inline, child.path_attribute) {
                (Some(syntax), _) => Module {
                    file,
                    syntax,
                    ..Module::default()
                },
                (None, Some(path)) => {
                    let file = relative_to(&file, &path);
                    folder = folder_of(&file).to_owned();
                    parse_first(&[file], read)
                }
                (None, None) => {
                    parse_first(&[format!("{folder}.rs"), format!("{folder}/mod.rs")], read)
                }
            };
            module.path = self.0[id].path.clone();
            module.path.push(child.name.clone());
            module.is_public = child.is_public;
            module.parent = Some(id);
            let added = self.add(module, &folder, read);
            self.0[id].children.insert(child.name, added);
        }
        id
    }

    /// Returns all modules, the root first.
    pub fn modules(&self) -> &[Module] {
        &self.0
    }

    /// Returns every use of the crate's own items, except where a module re-exports an item of its descendants.
    pub fn references(&self) -> Vec<Reference<'_>> {
        let mut references = Vec::new();
        for (id, from) in self.0.iter().enumerate() {
            let imports = from.syntax.imports.iter();
            let imports = imports.map(|import| (&import.path, import.is_public));
            let inline = from.syntax.paths.iter().map(|path| (path, false));
            for (path, is_export) in imports.chain(inline) {
                let target = self.resolve(id, path, Namespace::Items, &mut Stack::new());
                if let Some(Target::Item(to, item)) = target
                    && !(is_export && self.contains(id, to))
                {
                    let to = &self.0[to];
                    references.push(Reference { from, to, item });
                }
            }
        }
        references
    }

    fn contains(&self, ancestor: ModuleId, module: ModuleId) -> bool {
        self.0[module].path.starts_with(&self.0[ancestor].path)
    }

    /// Resolves a path, stopping at the first segment that is not a module. `namespace` applies to the last segment.
    fn resolve<'a>(
        &'a self,
        from: ModuleId,
        path: &'a [String],
        namespace: Namespace,
        stack: &mut Stack<'a>,
    ) -> Option<Target<'a>> {
        let mut current = from;
        for (index, name) in path.iter().enumerate() {
            let namespace = match index + 1 == path.len() {
                _ if name.starts_with(char::is_uppercase) => Namespace::Items,
                true => namespace,
                false => Namespace::Modules,
            };
            current = match name.as_str() {
                "crate" => ROOT,
                "self" => current,
                "super" => self.0[current].parent?,
                _ => match self.look_up(current, name, namespace, from, stack) {
                    Some(Target::Module(module)) => module,
                    Some(target) => return Some(target),
                    None if index == 0 => return Some(Target::External),
                    None if namespace == Namespace::Modules => return None,
                    // The code compiles, so an unresolved name that is not a module must come from a macro.
                    None => {
                        let module = self.look_up(current, name, Namespace::Modules, from, stack);
                        return module.is_none().then_some(Target::Item(current, name));
                    }
                },
            };
        }
        Some(Target::Module(current))
    }

    /// Looks up a name in module `id`, considering only names that are visible from module `viewer`.
    fn look_up<'a>(
        &'a self,
        id: ModuleId,
        name: &'a str,
        namespace: Namespace,
        viewer: ModuleId,
        stack: &mut Stack<'a>,
    ) -> Option<Target<'a>> {
        let Module {
            syntax, children, ..
        } = &self.0[id];
        let sees_private = self.contains(id, viewer);
        let defined = match namespace {
            Namespace::Modules => children
                .get(name)
                .map(|&child| (Target::Module(child), self.0[child].is_public)),
            Namespace::Items => syntax
                .items
                .get(name)
                .map(|&is_public| (Target::Item(id, name), is_public)),
        };
        if let Some((target, _)) = defined.filter(|(_, is_public)| *is_public || sees_private) {
            return Some(target);
        }
        if stack.contains(&(id, name, namespace)) {
            return None;
        }
        stack.push((id, name, namespace));
        let imports = |name: &'a str| {
            let all = syntax.imports.iter();
            all.filter(move |import| import.name == name && (import.is_public || sees_private))
        };
        let named =
            imports(name).find_map(|import| self.resolve(id, &import.path, namespace, stack));
        // A glob import provides only the names that are visible to both this module and `viewer`.
        let viewer = if sees_private { id } else { viewer };
        let found = named.or_else(|| {
            imports("*").find_map(|glob| {
                match self.resolve(id, &glob.path, Namespace::Modules, stack)? {
                    Target::Module(source) => self.look_up(source, name, namespace, viewer, stack),
                    _ => None,
                }
            })
        });
        stack.pop();
        let is_generated = syntax.macro_arguments.contains(name)
            && syntax.imports.iter().all(|import| import.name != name);
        found.or(is_generated.then_some(Target::Item(id, name)))
    }
}

/// Parses the first of these files that exists.
fn parse_first(candidates: &[String], read: Reader<'_>) -> Module {
    let found = candidates.iter().find_map(|file| Some((file, read(file)?)));
    let (file, text) = found.unwrap_or_else(|| panic!("cannot read any of {candidates:?}"));
    let syntax = Syntax::parse(&text).unwrap_or_else(|error| panic!("{file}: {error}"));
    Module {
        file: file.clone(),
        syntax,
        ..Module::default()
    }
}
