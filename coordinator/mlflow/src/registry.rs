//! Registered models and their versions, joined with the descriptions, tags and aliases that only MLflow has.

use crate::entities::{Tags, ms, pairs, without_nothing};
use crate::error::Failure;
use coordinator_api::server::{App, Call};
use coordinator_api::tracking::changes::Resource;
use coordinator_tracking::search::{Cell, Entity, Field};
use coordinator_tracking::{Document, RegisteredModel, TrackingError, Which};
use platform_spec::tracking::ModelVersion;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};

pub const KIND: &str = "model";

/// Tag of models that are no models but prompts.
const IS_PROMPT: &str = "mlflow.prompt.is_prompt";

/// What is kept beside a model.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Content {
    /// The user who owns it. Absent: whoever registered its first version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    pub tags: Tags,
    /// Versions by their alias.
    #[serde(default)]
    pub aliases: BTreeMap<String, u64>,
    /// The highest version that there ever was.
    #[serde(default)]
    pub last_version: u64,
    #[serde(default)]
    pub created_us: u64,
    #[serde(default)]
    pub changed_us: u64,
}

/// A registered model.
pub struct Model {
    /// Name.
    pub name: String,
    /// The tenant that it belongs to.
    pub tenant: String,
    /// What is kept beside it.
    pub content: Content,
    /// Oldest first.
    pub versions: Vec<Version>,
}

impl Model {
    /// Its owner.
    pub async fn resource(&self, call: &Call) -> Result<Resource, Failure> {
        let user = match (&self.content.owner, self.versions.first()) {
            (Some(owner), _) => owner.clone(),
            (None, Some(first)) => first.resource(call, self).await?.user,
            (None, None) => String::new(),
        };
        Ok(Resource::new(
            format!("model {:?}", self.name),
            &user,
            &self.tenant,
        ))
    }

    /// Versions that are the last of their stage.
    pub fn latest(&self) -> Vec<&Version> {
        let mut latest: BTreeMap<&str, &Version> = BTreeMap::new();
        for version in &self.versions {
            latest.insert(version.stage(), version);
        }
        latest.into_values().collect()
    }

    pub fn json(&self) -> Value {
        let latest = self.latest().into_iter();
        let aliases = self.content.aliases.iter();
        let aliases = aliases
            .map(|(alias, version)| json!({ "alias": alias, "version": version.to_string() }));
        let first = self.versions.first().map(Version::created_us);
        let created_us = match self.content.created_us {
            0 => first.unwrap_or_default(),
            known => known,
        };
        without_nothing(json!({
            "name": self.name,
            "creation_timestamp": ms(created_us),
            "last_updated_timestamp": ms(self.changed_us()),
            "description": (!self.content.description.is_empty()).then_some(&self.content.description),
            "tags": pairs(&self.content.tags),
            "aliases": aliases.collect::<Vec<_>>(),
            "latest_versions": latest.map(|version| version.json(self)).collect::<Vec<_>>(),
        }))
    }

    fn changed_us(&self) -> u64 {
        let newest = self.versions.last().map(Version::created_us);
        self.content.changed_us.max(newest.unwrap_or_default())
    }
}

impl Entity for Model {
    fn cell(&self, field: &Field) -> Option<Cell<'_>> {
        match field {
            Field::Attribute("name") => Some(Cell::text(&self.name)),
            Field::Attribute("created") => Some(Cell::Number(ms(self.content.created_us) as f64)),
            Field::Attribute("changed") => Some(Cell::Number(ms(self.changed_us()) as f64)),
            Field::Tag(name) => match self.content.tags.get(name) {
                // Clients ask for it with every search.
                None if name == IS_PROMPT => Some(Cell::text("false")),
                tag => tag.map(Cell::text),
            },
            _ => None,
        }
    }
}

pub fn content(document: Option<Document>) -> Result<Content, TrackingError> {
    document.map_or_else(|| Ok(Content::default()), |document| document.read())
}

/// The tenant of a model that the caller may see.
pub async fn tenant_of(call: &Call, name: &str) -> Result<String, Failure> {
    let owner = call.app.tracking.model_owner(name).await?;
    let may_see = |owner: &String| call.identity.may_see_named(owner);
    owner
        .filter(may_see)
        .ok_or_else(|| Failure::unknown("registered model", name))
}

/// A model that the caller may see, with its versions.
pub async fn find(call: &Call, name: &str) -> Result<Model, Failure> {
    let tracking = &call.app.tracking;
    let tenant = tenant_of(call, name).await?;
    let kept = tracking.documents(KIND, Which::One(name)).await?;
    let known = tracking.model(name).await?;
    Ok(Model {
        name: name.to_owned(),
        tenant,
        content: content(kept.into_iter().next())?,
        versions: of_model(&call.app, name, known).await?,
    })
}

/// All models that the caller may see, by name.
pub async fn all(call: &Call) -> Result<Vec<Model>, Failure> {
    let tracking = &call.app.tracking;
    let mut names = tracking.model_names().await?;
    names.retain(|(_, tenant)| call.identity.may_see_named(tenant));
    let ids: Vec<&str> = names.iter().map(|(name, _)| name.as_str()).collect();
    let kept = tracking.documents(KIND, Which::Each(&ids)).await?;
    let mut kept: HashMap<String, Document> =
        kept.into_iter().map(|one| (one.id.clone(), one)).collect();
    let known = tracking.models().await?.into_iter();
    let mut known: HashMap<String, RegisteredModel> =
        known.map(|model| (model.name.clone(), model)).collect();
    let mut models = Vec::with_capacity(names.len());
    for (name, tenant) in names {
        models.push(Model {
            tenant,
            content: content(kept.remove(&name))?,
            versions: of_model(&call.app, &name, known.remove(&name)).await?,
            name,
        });
    }
    Ok(models)
}

pub const VERSION_KIND: &str = "model-version";

pub const STAGES: [&str; 4] = ["None", "Staging", "Production", "Archived"];

/// What is kept beside a version.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VersionContent {
    /// The user who registered it. Absent: the owner of its run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(default)]
    pub source: String,
    /// The logged model that it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model_id: Option<String>,
    /// A run elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_link: Option<String>,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    pub tags: Tags,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
    #[serde(default)]
    pub changed_us: u64,
}

/// A version of a model.
#[derive(Clone)]
pub struct Version {
    pub known: ModelVersion,
    pub content: VersionContent,
}

impl Version {
    /// Its owner.
    pub async fn resource(&self, call: &Call, model: &Model) -> Result<Resource, Failure> {
        let user = match &self.content.owner {
            Some(owner) => owner.clone(),
            None => {
                let run = call.app.tracking.summary(&self.known.run).await?;
                let run = run.map(|run| call.run_resource(&run));
                let run = run.filter(|run| run.users_tenant == model.tenant);
                run.map(|run| run.user).unwrap_or_default()
            }
        };
        Ok(Resource::new(
            subject(&model.name, self.known.version),
            &user,
            &model.tenant,
        ))
    }

    /// When it was registered.
    pub fn created_us(&self) -> u64 {
        self.known.created_us
    }

    /// `None`, `Staging`, `Production` or `Archived`.
    pub fn stage(&self) -> &str {
        self.content.stage.as_deref().unwrap_or(STAGES[0])
    }

    pub fn source(&self) -> String {
        match self.content.source.as_str() {
            // One that the platform's SDK has registered.
            "" => format!("platform:/{}/{}", self.known.name, self.known.version),
            source => source.to_owned(),
        }
    }

    /// As clients read it, with the aliases that its model gives it.
    pub fn json(&self, model: &Model) -> Value {
        let aliases = model.content.aliases.iter();
        let aliases = aliases.filter(|(_, version)| **version == self.known.version);
        let content = &self.content;
        without_nothing(json!({
            "name": self.known.name,
            "version": self.known.version.to_string(),
            "creation_timestamp": ms(self.known.created_us),
            "last_updated_timestamp": ms(content.changed_us.max(self.known.created_us)),
            "current_stage": self.stage(),
            "description": (!content.description.is_empty()).then_some(&content.description),
            "source": self.source(),
            "run_id": (!self.known.run.is_empty()).then_some(&self.known.run),
            "run_link": content.run_link,
            "model_id": content.model_id,
            "status": "READY",
            "tags": pairs(&content.tags),
            "aliases": aliases.map(|(alias, _)| alias).collect::<Vec<_>>(),
        }))
    }
}

impl Entity for Version {
    fn cell(&self, field: &Field) -> Option<Cell<'_>> {
        match field {
            Field::Attribute("name") => Some(Cell::text(&self.known.name)),
            Field::Attribute("version") => Some(Cell::Number(self.known.version as f64)),
            Field::Attribute("run") => Some(Cell::text(&self.known.run)),
            Field::Attribute("source") => Some(Cell::text(self.source())),
            Field::Attribute("created") => Some(Cell::Number(ms(self.known.created_us) as f64)),
            Field::Tag(name) => self.content.tags.get(name).map(Cell::text),
            _ => None,
        }
    }
}

/// Versions of a model with what is kept beside them.
pub async fn of_model(
    app: &App,
    name: &str,
    known: Option<RegisteredModel>,
) -> Result<Vec<Version>, Failure> {
    let kept = app
        .tracking
        .documents(VERSION_KIND, Which::Of(name))
        .await?;
    let mut kept: HashMap<String, Document> =
        kept.into_iter().map(|one| (one.id.clone(), one)).collect();
    let versions = known.map_or_else(Vec::new, |known| known.versions);
    let mut found = Vec::with_capacity(versions.len());
    for known in versions {
        let document = kept.remove(&format!("{name}/{}", known.version));
        let content = document.map(|document| document.read()).transpose()?;
        found.push(Version {
            known,
            content: content.unwrap_or_default(),
        });
    }
    Ok(found)
}

/// A model with one of its versions.
pub async fn find_version(
    call: &Call,
    name: &str,
    version: u64,
) -> Result<(Model, Version), Failure> {
    let model = find(call, name).await?;
    let place = model
        .versions
        .iter()
        .position(|one| one.known.version == version);
    let place = place
        .ok_or_else(|| Failure::missing(format!("model {name:?} has no version {version}")))?;
    let version = model.versions[place].clone();
    Ok((model, version))
}

/// A version as the audit log names it.
pub fn subject(name: &str, version: u64) -> String {
    format!("{name}/v{version}")
}
