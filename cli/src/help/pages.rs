//! The embedded pages of docs/, split into sections.

use super::ranking::Document;
use cli_output::failure::Failure;

macro_rules! pages {
    ($($name:literal = $weight:expr,)*) => {
        &[$(($name, $weight, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/", $name))),)*]
    };
}

/// Search weight of the pages for users who train and serve models. Boosted, because those users ask most questions.
const USERS: f64 = 1.25;
const OTHERS: f64 = 1.0;
/// Search weight of the benchmark pages. Reduced, because they mention every feature without explaining how to use it.
const FIGURES: f64 = 0.5;

/// Each page's name, search weight and content. A test checks that every page in docs/ is listed.
pub const PAGES: &[(&str, f64, &str)] = pages! {
    "adoption.md" = OTHERS,
    "batch-prediction.md" = OTHERS,
    "concepts.md" = OTHERS,
    "console.md" = OTHERS,
    "costs.md" = USERS,
    "csv.md" = OTHERS,
    "deletion.md" = OTHERS,
    "demo.md" = OTHERS,
    "finance.md" = OTHERS,
    "getting-started.md" = USERS,
    "helm.md" = OTHERS,
    "install.md" = OTHERS,
    "llm.md" = USERS,
    "maintain.md" = OTHERS,
    "recovery.md" = OTHERS,
    "monitoring.md" = OTHERS,
    "nodes.md" = OTHERS,
    "reservations.md" = OTHERS,
    "notifications.md" = OTHERS,
    "performance.md" = FIGURES,
    "pipelines.md" = USERS,
    "production.md" = OTHERS,
    "python.md" = USERS,
    "run.md" = USERS,
    "tracking.md" = USERS,
    "data.md" = USERS,
    "workspaces.md" = USERS,
    "checkpoints.md" = USERS,
    "distributed.md" = USERS,
    "scheduling.md" = OTHERS,
    "users.md" = OTHERS,
    "settings.md" = OTHERS,
    "security.md" = OTHERS,
    "serve.md" = USERS,
    "services.md" = USERS,
    "sign-on.md" = OTHERS,
    "kubernetes.md" = OTHERS,
    "provisioning.md" = OTHERS,
    "slurm.md" = OTHERS,
    "storage.md" = OTHERS,
    "support.md" = OTHERS,
    "troubleshooting.md" = USERS,
    "upgrade.md" = OTHERS,
};

/// A Markdown heading and the text up to the next heading.
pub struct Section {
    page: &'static str,
    weight: f64,
    /// Heading level; 1 is the page title.
    level: usize,
    pub title: &'static str,
    lines: Vec<&'static str>,
}

impl Section {
    /// Returns the section's link target, such as `run.md#ask-for-gpus`.
    pub fn address(&self) -> String {
        let title = self.title.to_lowercase().replace(' ', "-");
        let anchor = title.replace(
            |character: char| !character.is_alphanumeric() && character != '-',
            "",
        );
        format!("{}#{anchor}", self.page)
    }

    pub fn text(&self) -> Document<'static> {
        let has_words =
            |line: &&str| line.contains(char::is_alphanumeric) && !line.starts_with("```");
        Document {
            title: self.title,
            context: self.page.trim_end_matches(".md"),
            lines: self.lines.iter().copied().filter(has_words).collect(),
            weight: self.weight,
        }
    }
}

pub fn sections() -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    for (page, weight, content) in PAGES {
        let mut is_code = false;
        for line in content.lines() {
            is_code ^= line.starts_with("```");
            let title = line.trim_start_matches('#');
            let level = line.len() - title.len();
            if level > 0 && !is_code {
                sections.push(Section {
                    page,
                    weight: *weight,
                    level,
                    title: title.trim(),
                    lines: Vec::new(),
                });
            } else if let Some(section) = sections.last_mut() {
                section.lines.push(line);
            }
        }
    }
    sections
}

/// Returns the Markdown of a page, or of a section and its subsections.
pub fn read(address: &str) -> Result<String, Failure> {
    let address = address.trim_start_matches("docs/").to_lowercase();
    let page = address.split('#').next().unwrap_or_default();
    let sections: Vec<Section> = sections()
        .into_iter()
        .filter(|section| section.page == page)
        .collect();
    let Some(first) = sections
        .iter()
        .position(|section| address == page || section.address() == address)
    else {
        let known: Vec<String> = match sections.is_empty() {
            true => PAGES.iter().map(|(name, ..)| (*name).to_owned()).collect(),
            false => sections.iter().map(Section::address).collect(),
        };
        return Err(
            Failure::not_found(format!("{address} not found in the docs"))
                .allowed(known.join(", ")),
        );
    };
    let subsections = sections[first + 1..]
        .iter()
        .take_while(|section| section.level > sections[first].level);
    let markdown = |section: &Section| {
        format!(
            "{} {}\n{}\n",
            "#".repeat(section.level),
            section.title,
            section.lines.join("\n")
        )
    };
    Ok(std::iter::once(&sections[first])
        .chain(subsections)
        .map(markdown)
        .collect())
}
